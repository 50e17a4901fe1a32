"""All APIs of the HTTP service as one application."""

from __future__ import annotations

from typing import Final

from starlette.routing import Router
from starlette.types import ASGIApp

from ringstead.api.compute.api import API as COMPUTE
from ringstead.api.console.app import console_routes
from ringstead.api.core.backend import Backend
from ringstead.api.identity.api import API as IDENTITY
from ringstead.api.image.api import API as IMAGE
from ringstead.api.network.api import API as NETWORK
from ringstead.api.volume.api import API as VOLUME

OPENSTACK_APIS: Final = (IDENTITY, COMPUTE, VOLUME, IMAGE, NETWORK)


def make_app(backend: Backend) -> ASGIApp:
    """The application for one cluster."""
    routes = [route for api in OPENSTACK_APIS for route in api.mounted(backend)]
    return Router([*console_routes(backend), *routes], redirect_slashes=False)
