"""Neutron's statuses and types for the service's refusals. Some clients go by the type, and some by words in the message."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import wraps
from typing import Any, Final

from ringstead.api.core.call import Call
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Handler, Routes
from scheduler.errors import ServiceError
from scheduler.networks.errors import AddressTaken, MacTaken, PortInUse, SubnetExhausted
from scheduler.networks.operations.errors import (
    GatewayInUse,
    InterfacesOverlap,
    NoRouter,
    RangesOverlap,
    RevisionChanged,
    SubnetsOverlap,
)
from scheduler.records.store import NoSuchRecord
from scheduler.transactions.operations import InUse

_BY_CAUSE: Final[Mapping[type[object], tuple[int, str]]] = {
    AddressTaken: (409, "IpAddressAlreadyAllocated"),
    GatewayInUse: (409, "GatewayIpInUse"),
    InterfacesOverlap: (400, "BadRequest"),
    MacTaken: (409, "MacAddressInUse"),
    NoRouter: (404, "ExternalGatewayForFloatingIPNotFound"),
    PortInUse: (409, "PortInUse"),
    RangesOverlap: (409, "OverlappingAllocationPools"),
    RevisionChanged: (412, "RevisionNumberConstraintFailed"),
    SubnetExhausted: (409, "IpAddressGenerationFailure"),
}
_MISSING: Final = {
    "network": "NetworkNotFound",
    "port": "PortNotFound",
    "router": "RouterNotFound",
    "security group": "SecurityGroupNotFound",
    "subnet": "SubnetNotFound",
    "subnet pool": "SubnetPoolNotFound",
    "QoS policy": "QosPolicyNotFound",
}
"""By the noun in the service's message."""
_IN_USE: Final = {
    "network": "NetworkInUse",
    "port": "ServicePortInUse",
    "router": "RouterInUse",
    "security_group": "SecurityGroupInUse",
    "subnet": "SubnetInUse",
    "policy": "QosPolicyInUse",
}
"""By the path parameter of a deletion."""


def with_neutron_errors(routes: Routes) -> Routes:
    """The same routes, whose handlers refuse as Neutron does."""
    translated = Routes()
    translated.all = [replace(route, handler=_translating(route.handler)) for route in routes.all]
    return translated


def _translating(handler: Handler) -> Handler:
    @wraps(handler)
    async def handle(call: Call) -> Any:
        try:
            return await handler(call)
        except ServiceError as error:
            if (refusal := _refusal(call, error)) is None:
                raise
            raise refusal from error

    return handle


def _refusal(call: Call, error: ServiceError) -> ApiError | None:
    cause, message = error.__cause__, str(error)
    if isinstance(cause, SubnetsOverlap):
        return ApiError(400, f"the requested subnet overlaps with another subnet: {message}", "InvalidInput")
    if known := _BY_CAUSE.get(type(cause)):
        return ApiError(known[0], message, known[1])
    if isinstance(cause, NoSuchRecord):
        noun = message.removeprefix("there is no ").partition(" '")[0]
        return ApiError(404, message, _MISSING.get(noun, ""))
    if isinstance(cause, InUse) and call.request.method == "DELETE":
        return ApiError(409, message, next((_IN_USE[key] for key in call.request.path_params if key in _IN_USE), ""))
    return None
