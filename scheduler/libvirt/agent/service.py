"""The agent's process: it listens, answers calls, and runs its background work.

Guests belong to libvirt, not to this process. It can be killed at any moment, and they go on.
"""

from __future__ import annotations

import fcntl
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent import marks, ring, tpm
from scheduler.libvirt.agent.channel import Handlers, answer
from scheduler.libvirt.agent.checks import host as checks
from scheduler.libvirt.agent.disks import added_storage, backup_data, copying, imports, merging, new_drive, volumes
from scheduler.libvirt.agent.file_readers import readers
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.relay import relay_plan
from scheduler.libvirt.agent.reports import metrics, report
from scheduler.libvirt.agent.servers import (
    adoption,
    attaching,
    backups,
    building,
    changes,
    consoles,
    guests,
    hardware,
    leases,
    nics,
    ports,
    power,
    programs,
    quiescing,
    sealing,
    snapshots,
    stalls,
    takeover,
)
from scheduler.libvirt.agent.servers.moving import recovery, source, target, tunnels
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.calls.networks import RelayPlan
from scheduler.libvirt.wire import UNIX, Access, split_address

HANDLERS: Final[Handlers] = {
    **added_storage.HANDLERS,
    **adoption.HANDLERS,
    **attaching.HANDLERS,
    **backup_data.HANDLERS,
    **backups.HANDLERS,
    **building.HANDLERS,
    **changes.HANDLERS,
    **checks.HANDLERS,
    **consoles.HANDLERS,
    **hardware.HANDLERS,
    **marks.HANDLERS,
    **new_drive.HANDLERS,
    **nics.HANDLERS,
    **imports.HANDLERS,
    **ports.HANDLERS,
    **power.HANDLERS,
    **programs.HANDLERS,
    **readers.HANDLERS,
    **report.HANDLERS,
    **ring.HANDLERS,
    **metrics.HANDLERS,
    **takeover.HANDLERS,
    **volumes.HANDLERS,
    **snapshots.HANDLERS,
    **copying.HANDLERS,
    **source.HANDLERS,
    **target.HANDLERS,
    **tunnels.HANDLERS,
    RelayPlan: relay_plan,
}
PREPARATIONS: Final[tuple[Callable[[Host], Awaitable[None]], ...]] = (
    volumes.open_local_storage,
    added_storage.open_added_storage,
    ring.open_ring,
    ports.find_network_agent,
)
"""They run in this order before the first call is taken. libvirt may be down."""
BACKGROUND: Final[tuple[Callable[[Host], Awaitable[None]], ...]] = (
    quiescing.release_guests,
    merging.keep_merging,
    recovery.end_moves,
    power.drop_stale_memory,
    hardware.pin_machine_types,
    attaching.release_leftovers,
    takeover.guard_disks,
    guests.watch,
    leases.watch_leases,
    ports.send_identity,
    ports.maintain_taps,
    added_storage.maintain_added_storage,
    ring.follow_ring,
    stalls.watch_stalls,
    tpm.watch_nvram,
    sealing.keep_sealing,
    readers.keep_readers,
    lambda host: host.runs.keep(),
    lambda host: host.kept.run(),
    lambda host: host.backup_worker.run(),
)
"""Each runs for as long as the agent does, or until it returns, and raises nothing."""


async def serve(
    settings: AgentSettings, access: Access, *, task_status: trio.TaskStatus[Host] = trio.TASK_STATUS_IGNORED
) -> None:
    """Run until cancelled; started once it listens. Raises OSError and Refused if it cannot begin."""
    settings.folder.mkdir(parents=True, exist_ok=True)
    with (settings.folder / "agent.lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused(f"another agent runs in {settings.folder}") from None
        host = Host(settings, access)
        for prepare in PREPARATIONS:
            await prepare(host)
        listeners = await _listen(settings.listen, access)
        async with trio.open_nursery() as nursery:
            await nursery.start(host.libvirt.run)
            for work in BACKGROUND:
                nursery.start_soon(work, host)
            await nursery.start(trio.serve_listeners, partial(answer, host, HANDLERS), listeners)
            task_status.started(host)


async def _listen(address: str, access: Access) -> list[Any]:
    if address.startswith(UNIX):
        return [await listen_at(Path(address.removeprefix(UNIX)))]
    host, port = split_address(address)
    listeners = await trio.open_tcp_listeners(port, host=host)
    if access.server_tls is None:
        return listeners
    return [trio.SSLListener(each, access.server_tls, https_compatible=True) for each in listeners]
