"""All APIs of the HTTP service as one application."""

from __future__ import annotations

from typing import Final

from starlette.types import ASGIApp

from ringstead.api.alarming.api import API as ALARMING
from ringstead.api.balancer.api import API as BALANCER
from ringstead.api.balancer.key_manager import API as KEY_MANAGER
from ringstead.api.baremetal.api import API as BAREMETAL
from ringstead.api.compute.api import API as COMPUTE
from ringstead.api.compute.placement import API as PLACEMENT
from ringstead.api.console.app import console_routes
from ringstead.api.core.backend import Backend
from ringstead.api.core.router import IndexedRouter
from ringstead.api.database.api import API as DATABASE
from ringstead.api.ec2.api import ec2_routes
from ringstead.api.identity.api import API as IDENTITY
from ringstead.api.image.api import API as IMAGE
from ringstead.api.network.api import API as NETWORK
from ringstead.api.orchestration.api import API as ORCHESTRATION
from ringstead.api.usage.api import API as USAGE
from ringstead.api.volume.api import API as VOLUME

OPENSTACK_APIS: Final = (
    IDENTITY,
    USAGE,
    COMPUTE,
    VOLUME,
    IMAGE,
    NETWORK,
    PLACEMENT,
    BALANCER,
    ORCHESTRATION,
    KEY_MANAGER,
    ALARMING,
    DATABASE,
    BAREMETAL,
)


def make_app(backend: Backend) -> ASGIApp:
    routes = [route for api in OPENSTACK_APIS for route in api.mounted(backend)]
    return IndexedRouter([*console_routes(backend), *routes, *ec2_routes(backend)])
