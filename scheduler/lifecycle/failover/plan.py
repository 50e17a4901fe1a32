"""Which servers of lost hosts restart elsewhere, in which order, and when. Pure.

Problem: room may be short, a server may be in the middle of a task, and a target may refuse it again and again.

Idea: nothing is remembered but the tasks. Each round plans from what is there now, so a server that found no room gets it
when it appears. Servers are placed in their start order. A target that failed for a server is left out for a while.

Invariant: no server takes room that one of an earlier start order could use.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ringstead_common.waiting import backoff_s
from scheduler.drivers.hypervisor import DiskFacts, PoolInventory, PowerState, VmFacts
from scheduler.records.types import Restart, ServerRecord, ServerState, TaskRecord, TaskState
from scheduler.tasks import holds
from scheduler.tasks.task_kinds import kind_of

RETRY_S_FIRST: Final = 10.0
RETRY_S_MAX: Final = 600.0


@dataclass(frozen=True)
class FailoverPlan:
    """The fate of each server of the lost hosts, by server id.

    `targets` is in the order in which the servers got their room.
    """

    targets: Mapping[str, str] = field(default_factory=dict)
    stranded: Mapping[str, str] = field(default_factory=dict)
    """Why it does not restart."""
    without_room: frozenset[str] = frozenset()
    """The stranded ones that only lack a host."""
    together: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """All members of its affinity group, if several move."""


def _vms(inventory: PoolInventory) -> dict[str, VmFacts]:
    return {vm.server_id: vm for vm in inventory.vms if vm.server_id and not vm.snapshot_id and not vm.unfinished}


def affected(
    servers: Iterable[ServerRecord], inventory: PoolInventory, lost: Collection[str], stalled: Collection[str] = ()
) -> list[ServerRecord]:
    """Return the pool's servers that are down with these hosts, or whose ids are in `stalled`.

    After an interrupted move, record and VM can name different hosts.
    """
    vms = _vms(inventory)
    return [
        server
        for server in servers
        if (vm := vms.get(server.id))
        and (vm.home in lost or server.id in stalled or (server.host_id in lost and vm.power is PowerState.HALTED))
    ]


def obstacles(servers: Iterable[ServerRecord], inventory: PoolInventory, lost: Collection[str]) -> dict[str, str]:
    """Why servers of this pool do not restart without these hosts, whatever room there is."""
    vms, disks = _vms(inventory), {disk.uuid: disk for disk in inventory.disks}
    gone = {sr.uuid for sr in inventory.srs if not sr.shared and not sr.hosts.isdisjoint(lost)}

    def obstacle(server: ServerRecord) -> str:
        own = [disks.get(each.disk) for each in vms[server.id].disks] if server.id in vms else []
        if not own:
            return "it has no finished VM"
        if not all(disk and disk.replication for disk in own):
            return "not all its disks are on the ring"
        if server.restart is Restart.NEVER:
            return "it is set to `--restart never`"
        if server.state not in (ServerState.ACTIVE, ServerState.STOPPED):
            return f"its state is {server.state.value}"
        weak = (disk.name for disk in own if disk and not _survives(disk, gone))
        return next((f"too few copies of its disk {name} are left" for name in weak), "")

    return {server.id: why for server in servers if (why := obstacle(server))}


def _survives(disk: DiskFacts, gone: Collection[str]) -> bool:
    assert disk.replication is not None
    return 2 * sum(copy.sr not in gone for copy in disk.replication.answering) > len(disk.replication.copies)


def rank(server: ServerRecord) -> tuple[bool, int]:
    """Return a server's rank in a failover.

    Lower ones get room first. Stopped servers move only so that they can be started.
    """
    return server.state is not ServerState.ACTIVE, server.start_order


def in_order(servers: Iterable[ServerRecord]) -> list[ServerRecord]:
    """Sort servers into the order in which they fail over. Within one rank the largest come first, which packs best."""
    return sorted(servers, key=lambda server: (rank(server), -server.memory_mib, server.id))


def must_end_first(task: TaskRecord) -> bool:
    """Whether an open task changes where its server is, or whether it runs. A failover goes on beside any other."""
    return kind_of(task.kind).blocks_failover(task)


def due(servers: Sequence[ServerRecord], plan: FailoverPlan, busy: Mapping[str, TaskRecord]) -> list[ServerRecord]:
    """Return the servers whose failover begins now.

    `busy` has the tasks that must end first; their servers are not in the plan.
    """
    running = [server for server in servers if server.state is ServerState.ACTIVE]
    pending = {key for key, task in busy.items() if not holds.is_held(task)}
    last = min((rank(server) for server in running if server.id in pending), default=None)
    is_short = any(server.id in plan.without_room for server in running)
    first = (server for server in (running if is_short else servers) if last is None or rank(server) <= last)
    chosen = {key for server in first if server.id in plan.targets for key in plan.together.get(server.id, [server.id])}
    return in_order(server for server in servers if server.id in chosen)


def avoided(earlier: Iterable[TaskRecord], now_s: float) -> dict[str, set[str]]:
    """Return, by server id, the target hosts that have failed too recently. `earlier` are failovers, oldest first."""
    counts, found = Counter[tuple[str, str]](), dict[str, set[str]]()
    for task in (task for task in earlier if task.state is TaskState.FAILED):
        counts[task.subject, task.data.host] += 1
        pause_s = backoff_s(counts[task.subject, task.data.host], RETRY_S_FIRST, RETRY_S_MAX)
        if abs(now_s - task.finished_s) < pause_s:
            found.setdefault(task.subject, set()).add(task.data.host)
    return found
