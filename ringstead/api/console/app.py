"""All pages of the console as one application."""

from __future__ import annotations

from typing import Final

from starlette.responses import RedirectResponse
from starlette.routing import BaseRoute, Route

from ringstead.api.console.cloud.screens import screen_routes
from ringstead.api.console.databases.parts import mark_parts
from ringstead.api.console.frame.routes import Routes
from ringstead.api.console.frame.site import ConsoleApp
from ringstead.api.console.frame.view import ROOT, url
from ringstead.api.core.backend import Backend
from ringstead.api.core.discovery import routes_beside

ROUTES: Final = tuple(route for table in routes_beside(__name__, Routes) for route in table)


def console_routes(backend: Backend) -> list[BaseRoute]:
    """The console, and the addresses that lead there."""
    home = RedirectResponse(url("/"), 302)
    return [
        Route("/", home, methods=["GET"]),
        Route(ROOT, home, methods=["GET"]),
        *screen_routes(backend),
        Route(ROOT + "/{rest:path}", ConsoleApp(backend, ROUTES, mark_parts)),
    ]
