"""The measured load of servers and hosts, and how full storage is. All answers come from memory and the database."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from scheduler import references
from scheduler.drivers.hypervisor import HostFacts
from scheduler.drivers.metrics import Load
from scheduler.lifecycle.metrics.history import Period, Series, Totals
from scheduler.records import store
from scheduler.records.types import HostRecord, ServerRecord, ServerState
from scheduler.service.hosts import HostDetails, ListHosts
from scheduler.service.server_details import stall_of
from scheduler.service.servers import SummarizeServers
from scheduler.service.service import Context, Request
from scheduler.service.volume_types import ListStorage, StorageDetails


@dataclass(frozen=True, slots=True)
class ServerStats:
    """`load` and `totals` are None unless it was measured just now. Only operators are told its `host`."""

    id: str
    name: str
    project: str
    host: str
    state: str
    vcpus: int
    memory_bytes: int
    load: Load | None
    totals: Totals | None


def _server_stats(context: Context, server: ServerRecord, host: str) -> ServerStats:
    load, totals = context.controller.monitor.servers.of_server(server)
    size = (server.vcpus, server.memory_mib << 20)
    stall = stall_of(server, context.controller.tools.pools.links)
    state = server.state if stall is None else ServerState.PAUSED if stall.is_paused else ServerState.STOPPED
    return ServerStats(server.id, server.name, server.project, host, state.value, *size, load, totals)


@dataclass(frozen=True)
class ListServerStats(Request[tuple[ServerStats, ...]]):
    """Of all servers, or of a project's. Operators may name a `host` by its id."""

    action: ClassVar[str] = "server.stats-list"
    project: str = ""
    host: str = ""

    async def perform(self, context: Context) -> tuple[ServerStats, ...]:
        if self.host:
            context.require_operator("list the servers of a host")
        found, operator = await SummarizeServers(self.project).perform(context), context.is_operator
        servers = [each for each in found if self.host in ("", each.record.host_id)]
        return tuple(_server_stats(context, each.record, each.host if operator else "") for each in servers)


@dataclass(frozen=True)
class ShowServerStats(Request[tuple[ServerStats, Series]]):
    """Of one server, with its history."""

    action: ClassVar[str] = "server.stats-show"
    name: str
    project: str = ""
    period: Period = Period.HOUR

    async def perform(self, context: Context) -> tuple[ServerStats, Series]:
        controller, project = context.controller, context.searched(self.project)
        server = await controller.read(lambda c: references.owned(c, ServerRecord, self.name, project))
        context.require("server", server.name, server.project)
        host = await controller.read(lambda c: store.find(c, HostRecord, server.host_id))
        stats = _server_stats(context, server, host.name if host and context.is_operator else "")
        return stats, controller.monitor.servers.series(server.id, self.period)


@dataclass(frozen=True, slots=True)
class HostStats:
    """`facts` are as its pool last reported them. `problem` says why a host that answers cannot be measured."""

    host: HostDetails
    facts: HostFacts | None
    hypervisor: str
    load: Load | None
    totals: Totals | None
    problem: str

    @property
    def memory_bytes(self) -> int:
        """All that it has."""
        return self.facts.memory_total_bytes if self.facts else 0


@dataclass(frozen=True)
class ListHostStats(Request[tuple[HostStats, ...]]):
    """Of all hosts."""

    action: ClassVar[str] = "host.stats-list"

    async def perform(self, context: Context) -> tuple[HostStats, ...]:
        monitor = context.controller.monitor
        seen = {
            facts.uuid: (facts, facts.hypervisor or pool.traits.kind)
            for pool in context.inventories()
            for facts in pool.hosts
        }

        def stats(host: HostDetails) -> HostStats:
            facts, hypervisor = seen.get(host.id, (None, ""))
            load, totals = (None, None) if host.is_down else monitor.hosts.current(host.id, host.id)
            return HostStats(host, facts, hypervisor, load, totals, monitor.problems.get(host.id, ""))

        return tuple(map(stats, await ListHosts().perform(context)))


@dataclass(frozen=True)
class ShowHostStats(Request[tuple[HostStats, Series]]):
    """Of one host, with its history."""

    action: ClassVar[str] = "host.stats-show"
    name: str
    period: Period = Period.HOUR

    async def perform(self, context: Context) -> tuple[HostStats, Series]:
        record = await context.controller.read(lambda c: store.named(c, HostRecord, self.name))
        for stats in await ListHostStats().perform(context):
            if stats.host.id == record.id:
                return stats, context.controller.monitor.hosts.series(record.id, self.period)
        raise store.NoSuchRecord(f"no pool reports host {record.name} now; see `ringstead pool list`")


@dataclass(frozen=True, slots=True)
class StorageUsage:
    """An SR as its pool last reported it.

    used_bytes       physically taken
    promised_bytes   the sizes of all its disks; on thin storage that can be more than it has
    """

    storage: StorageDetails
    type: str
    used_bytes: int
    promised_bytes: int


@dataclass(frozen=True)
class ListStorageUsage(Request[tuple[StorageUsage, ...]]):
    """Of the SRs of all pools."""

    action: ClassVar[str] = "storage.usage-list"

    async def perform(self, context: Context) -> tuple[StorageUsage, ...]:
        listed = await ListStorage().perform(context)
        seen = {sr.uuid: sr for pool in context.inventories() for sr in pool.srs}
        return tuple(
            StorageUsage(each, sr.type, sr.used_bytes, sr.virtual_bytes) for each in listed if (sr := seen.get(each.id))
        )
