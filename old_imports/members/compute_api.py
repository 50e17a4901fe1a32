"""A function of 0.2.0's Compute API that chose a default."""

from __future__ import annotations

from ringstead.api.compute.creation import new_nic
from ringstead.api.core.call import Call
from ringstead.api.core.errors import ApiError
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.server_networks import usual_networks
from scheduler.networks.ports import NewNic
from scheduler.requests.networks import ListNetworks


async def usual_cards(call: Call) -> list[NewNic]:
    """If none is named: on the project's only network, else on the only shared one, else none that is managed."""
    known = [each.record for each in await call.ask(ListNetworks(call.project))]
    try:
        return [new_nic(each.id) for each in usual_networks(known, call.project)]
    except ServiceError as error:
        raise ApiError(409, str(error)) from None
