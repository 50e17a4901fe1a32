"""All pages of the console as one application."""

from __future__ import annotations

from typing import Final

from starlette.responses import RedirectResponse
from starlette.routing import BaseRoute, Route

from ringstead.api.console.admin import (
    access_keys,
    audit_log,
    bucket_users,
    event_targets,
    policies,
    projects,
    remotes,
    roles,
    usage,
    users,
)
from ringstead.api.console.buckets import pages as buckets
from ringstead.api.console.cloud import pages as cloud
from ringstead.api.console.cloud.screens import screen_routes
from ringstead.api.console.cluster import (
    devices,
    fencing,
    host,
    hosts,
    nodes,
    overview,
    ring_changes,
    server_metrics,
    services,
    storage,
    storage_policies,
    topology,
)
from ringstead.api.console.frame.site import Site
from ringstead.api.console.frame.view import ROOT, url
from ringstead.api.console.security import account, sign_in
from ringstead.api.core.backend import Backend

ROUTES: Final = (
    *sign_in.routes,
    *account.routes,
    *overview.routes,
    *topology.routes,
    *usage.routes,
    *nodes.routes,
    *devices.routes,
    *storage_policies.routes,
    *ring_changes.routes,
    *hosts.routes,
    *fencing.routes,
    *host.routes,
    *storage.routes,
    *server_metrics.routes,
    *services.routes,
    *users.routes,
    *projects.routes,
    *roles.routes,
    *access_keys.routes,
    *policies.routes,
    *bucket_users.routes,
    *audit_log.routes,
    *event_targets.routes,
    *remotes.routes,
    *buckets.routes,
    *cloud.routes,
)


def console_routes(backend: Backend) -> list[BaseRoute]:
    """The console, and the addresses that lead there."""
    home = RedirectResponse(url("/"), 302)
    return [
        Route("/", home, methods=["GET"]),
        Route(ROOT, home, methods=["GET"]),
        *screen_routes(backend),
        Route(ROOT + "/{rest:path}", Site(backend, ROUTES)),
    ]
