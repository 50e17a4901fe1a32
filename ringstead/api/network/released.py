"""The statuses with which release 0.2 refused the fields that it did not have.

Problem: that release answered 400 to `ha`, `mtu`, address pairs and the like. Now the service judges them, and its refusals
have Neutron's statuses. A client of a cluster without libvirt hosts may go by the old ones.

Idea: the request is still tried, because XCP-ng can do some of it. Only a refusal gets the old status, with its reason.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from ringstead.api.core.call import Call
from ringstead.api.core.errors import ApiError, api_error
from scheduler.errors import ServiceError
from scheduler.requests.qos_policies import CanLimitBandwidth

_REFUSALS: Final = (403, 404, 409)


@asynccontextmanager
async def released_status(call: Call, *new_values: object, status: int = 400) -> AsyncIterator[None]:
    """Give a refusal in the block this status, if one of these values is given and the cluster has no libvirt hosts."""
    try:
        yield
    except (ApiError, ServiceError) as error:
        known = api_error(error)
        if any(new_values) and known and known.status in _REFUSALS and not await call.ask(CanLimitBandwidth()):
            raise ApiError(status, str(error)) from None
        raise
