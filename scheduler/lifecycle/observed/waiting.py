"""The servers that should run and do not, each with the reason. Pure.

Problem: after a power cut, storage can come up hours after the hosts. A task that waited for it would keep the server from
being stopped, deleted or restarted on another host.

Idea: such a server gets no task yet, and its record stays active. Servers with a higher start order wait for it, but only
for a while: one dead NAS must not keep all others off.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from typing import Final

from scheduler.drivers.hypervisor import PoolInventory
from scheduler.drivers.stalls import Stall, StallReason
from scheduler.records.types import Restart, ServerRecord, ServerState

ORDER_S_MAX: Final = 180.0
"""How long after its host's boot a server waits for earlier ones that cannot start."""
_FOR_EARLIER: Final = Stall(
    StallReason.START_ORDER,
    f"a server with a lower start order waits for its storage or host; this one starts in {ORDER_S_MAX:.0f} s at most",
)


def stalls_in(
    inventory: PoolInventory,
    servers: Mapping[str, ServerRecord],
    returning: Collection[str],
    up_for_s: Mapping[str, float],
) -> dict[str, Stall]:
    """Return why each waiting server waits, by server id.

    `returning` are off and are to start again. `up_for_s` has the hosts that have just booted.
    """
    away = {host.uuid for host in inventory.hosts if not host.live}
    found, first = {}, math.inf
    vms = [(servers[vm.server_id], vm) for vm in inventory.vms if vm.home and vm.server_id in servers]
    for server, vm in vms:
        if server.state is not ServerState.ACTIVE:
            continue
        if vm.stall is not None and (vm.stall.is_paused or server.id in returning):
            found[server.id] = vm.stall
        lacks_storage = server.id in found and found[server.id].reason is StallReason.NO_STORAGE
        if lacks_storage or (server.host_id in away and server.restart is not Restart.NEVER):
            first = min(first, server.start_order)
    for server, vm in vms:
        if server.id in returning and server.start_order > first and up_for_s.get(vm.home, math.inf) < ORDER_S_MAX:
            found.setdefault(server.id, _FOR_EARLIER)
    return found
