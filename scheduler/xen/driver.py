"""One Xen pool behind the hypervisor's interface: who does what.

Each verb belongs to one subject, and each subject is a file: `building`, `servers`, `snapshots`, `volumes`,
`attachments`, `migration`, over `disks`, `transfer` and the look-ups of `context`. What is left for here is the
inventory, hosts, and life and end of the connection.

Capacity: memory is what `host.compute_free_memory` says, since only the pool knows what its guests can be squeezed
to; it is asked anew when events changed a host or a VM, at most once a second, and always when a fresh inventory is
wanted. In between, the last answer is corrected by the VMs that came and went. SR sizes come with the events.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from dataclasses import replace

import trio

from scheduler.drivers.access import AccessVerbs
from scheduler.drivers.capabilities import BackupVerbs, ConsoleVerbs, DisownVerbs, MarkVerbs
from scheduler.drivers.changes import ChangeVerbs
from scheduler.drivers.checks import CheckVerbs
from scheduler.drivers.hypervisor import (
    Adoption,
    AttachedDisk,
    DiskFacts,
    DiskSpec,
    Hypervisor,
    HypervisorError,
    ImageFormat,
    Migration,
    MigrationTicket,
    PoolInventory,
    PowerAction,
    Progress,
    ServerSpec,
    VmFacts,
    WrongState,
)
from scheduler.drivers.metrics import MetricVerbs
from scheduler.xen.api.session import PoolSession
from scheduler.xen.api.settings import PoolSettings
from scheduler.xen.api.tasks import nothing
from scheduler.xen.checks.verbs import Checks
from scheduler.xen.networking.pool import XenNetworking
from scheduler.xen.pool.access import Access
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import InventoryCache, host_facts, inventory, promised_bytes, text
from scheduler.xen.pool.follower import Follower
from scheduler.xen.verbs.adoptions import Adoptions
from scheduler.xen.verbs.arrivals import Arrivals
from scheduler.xen.verbs.attachments import Attachments
from scheduler.xen.verbs.backups import Backups
from scheduler.xen.verbs.building import Building
from scheduler.xen.verbs.changes import Changes
from scheduler.xen.verbs.consoles import Consoles
from scheduler.xen.verbs.disks import Disks
from scheduler.xen.verbs.disowning import Disowning
from scheduler.xen.verbs.metrics import Metrics
from scheduler.xen.verbs.migration import Migrations
from scheduler.xen.verbs.servers import Servers
from scheduler.xen.verbs.snapshots import Snapshots
from scheduler.xen.verbs.task_marks import TaskMarks
from scheduler.xen.verbs.traffic import Traffic
from scheduler.xen.verbs.transfer import Transfers
from scheduler.xen.verbs.volumes import Volumes

MEMORY_EVERY_S = 1.0
"""How often, at most, hosts are asked for their memory while VMs come and go."""
PROBE_AGE_S_MAX = 15.0


class XenPool:
    """A `Hypervisor` over XenAPI."""

    def __init__(self, settings: PoolSettings, cluster: str) -> None:
        """Prepare the driver.

        `cluster` is the id that everything made is tagged with. Does no I/O but reading the CA file.
        """
        self._session = PoolSession(settings)
        self._follower = Follower(self._session)
        self._context = context = Context(self._session, self._follower, cluster)
        transfers = Transfers(context)
        disks = Disks(context, transfers)
        self._attachments = Attachments(context)
        self._arrivals = Arrivals(context)
        self._migrations = Migrations(context, self._arrivals)
        traffic = Traffic(context)
        self.networking = XenNetworking(context, traffic)
        self._servers = Servers(context, disks, self._arrivals, traffic)
        self._building = Building(context, self._servers, disks, self._attachments)
        self._snapshots = Snapshots(context, self._servers, disks, self._attachments)
        self._volumes = Volumes(context, disks, transfers)
        self._adoptions = Adoptions(context)
        self.disowning: DisownVerbs = Disowning(context)
        self.backups: BackupVerbs = Backups(context, disks, self._volumes)
        self.consoles: ConsoleVerbs = Consoles(context, self._servers)
        self.changes: ChangeVerbs = Changes(context, disks, self._attachments, transfers)
        self.metrics: MetricVerbs = Metrics(context)
        self.task_marks: MarkVerbs = TaskMarks(context)
        self.checks: CheckVerbs = Checks(context, traffic, XenPool)
        self._usable: dict[str, int] = {}
        """By host: the free memory that it last reported, and what its VMs took at that time."""
        self.access: AccessVerbs = Access(self._session, self._follower)
        self._free_at = -math.inf
        self._free_of = -1
        self._cache = InventoryCache()
        self._last_contents: tuple[object, str, PoolInventory] | None = None

    def __repr__(self) -> str:
        return f"XenPool({self.name!r})"

    @property
    def name(self) -> str:
        return self._session.settings.name

    @property
    def trouble(self) -> HypervisorError | None:
        """What keeps the pool from being followed, if anything does."""
        return self._follower.trouble

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        await self._follower.run(task_status=task_status)

    async def close(self) -> None:
        await self._session.close()

    async def inventory(self, *, fresh: bool = False) -> PoolInventory:
        self._follower.check_master()
        current = self._follower.is_current and not fresh
        cache = self._context.see(self._follower.cache) if current else await self._context.now()
        if await self._arrivals.complete(cache):
            cache = await self._context.now()
        await self._context.sign_moved(cache)
        await self._follower.probe_all(max_age_s=0.0 if fresh else PROBE_AGE_S_MAX)
        promised = promised_bytes(cache)
        await self._ask_memory(cache, promised, fresh)
        hosts = tuple(
            host_facts(
                cache,
                ref,
                host,
                free_bytes=max(0, self._usable.get(ref, 0) - promised[ref]),
                live=self._follower.is_live(ref, host),
                problem=self._follower.problem_of(ref),
            )
            for ref, host in cache.table("host").items()
        )
        return replace(self._contents(cache), hosts=hosts)

    def _contents(self, cache: PoolCache) -> PoolInventory:
        """The inventory without hosts, computed once for each token. A cache that is read anew has new tables."""
        pools, last = cache.table("pool"), self._last_contents
        if last is None or last[0] is not pools or last[1] != cache.token:
            contents = inventory(cache, self._context.cluster, (), self._cache)
            last = self._last_contents = pools, cache.token, contents
        return last[2]

    async def _ask_memory(self, cache: PoolCache, promised: Counter[str], fresh: bool) -> None:
        changes = self._follower.changes
        stale = changes != self._free_of and trio.current_time() - self._free_at > MEMORY_EVERY_S
        if not (fresh or stale):
            return
        found: dict[str, int] = {}

        async def ask(ref: str) -> None:
            try:
                found[ref] = int(await self._context.call("host.compute_free_memory", ref)) + promised[ref]
            except (HypervisorError, ValueError):
                return  # it keeps its last value, or has no room without one, and is asked again

        async with trio.open_nursery() as nursery:
            for ref in cache.table("host"):
                nursery.start_soon(ask, ref)
        if any(self._usable.get(ref, value) != value for ref, value in found.items()):
            # A VM that started or stopped during the call is in one of the two numbers only.
            after = promised_bytes(await self._context.now())
            found = {
                ref: value for ref, value in found.items() if after[ref] == promised[ref] or ref not in self._usable
            }
        self._usable = self._usable | found
        self._free_at = trio.current_time()
        self._free_of = changes if found.keys() >= cache.table("host").keys() else -1

    async def set_host_enabled(self, host: str, enabled: bool) -> None:
        ref, record = self._context.by_uuid(await self._follower.now(), "host", host)
        if (record.get("enabled") is True) is not enabled:
            method = "host.enable" if enabled else "host.disable"
            await self._context.settle(
                "host",
                ref,
                lambda: self._context.task(method, ref),
                lambda now: (now.get("enabled") is True) is enabled,
            )

    async def declare_dead(self, host: str) -> None:
        """See `Hypervisor.declare_dead`. It must be silent both to us and to the pool's master."""
        context = self._context
        ref, record = context.by_uuid(await self._follower.now(), "host", host)
        if await self._follower.answers(record):
            raise WrongState(f"pool {self.name}: host {text(record, 'name_label')} answers; it is not dead")
        if await self._master_reaches(ref):
            raise WrongState(f"pool {self.name}: the master reaches host {text(record, 'name_label')}; it is not dead")
        await context.settle("host", ref, lambda: context.task("host.declare_dead", ref), lambda _record: False)

    async def _master_reaches(self, host: str) -> bool:
        """Whether a call that the master has to pass on to the host is answered."""
        try:
            await self._context.call("host.get_servertime", host, timeout_s=10)
        except HypervisorError:
            return False
        return True

    async def find_server(self, server_id: str) -> VmFacts | None:
        return await self._servers.find(server_id)

    async def create_server(self, spec: ServerSpec, host: str, progress: Progress = nothing) -> VmFacts:
        return await self._building.create(spec, host, progress)

    async def power(self, server_id: str, action: PowerAction, host: str = "") -> VmFacts:
        return await self._servers.power(server_id, action, host)

    async def destroy_server(self, server_id: str) -> None:
        await self._servers.destroy(server_id)

    async def adopt_server(self, adoption: Adoption) -> VmFacts:
        return await self._adoptions.adopt_server(adoption)

    async def adopt_disk(self, uuid: str, disk_id: str) -> None:
        await self._adoptions.adopt_disk(uuid, disk_id)

    async def set_name(self, server_id: str, name: str) -> None:
        await self._servers.set_name(server_id, name)

    async def console_url(self, server_id: str) -> str:
        return await self._servers.console_url(server_id)

    async def snapshot_server(self, server_id: str, snapshot_id: str, name: str) -> None:
        await self._snapshots.create(server_id, snapshot_id, name)

    async def revert_server(self, server_id: str, snapshot_id: str) -> None:
        await self._snapshots.revert(server_id, snapshot_id)

    async def delete_server_snapshot(self, snapshot_id: str) -> None:
        await self._snapshots.delete(snapshot_id)

    async def prepare_receive(self, host: str, network: str = "") -> MigrationTicket:
        return await self._migrations.prepare_receive(host, network)

    async def migrate(self, server_id: str, migration: Migration, progress: Progress = nothing) -> tuple[str, ...]:
        return await self._migrations.migrate(server_id, migration, progress)

    async def create_disk(self, spec: DiskSpec, progress: Progress = nothing) -> DiskFacts:
        return await self._volumes.create(spec, progress)

    async def resize_disk(self, disk_id: str, size_bytes: int) -> DiskFacts:
        return await self._volumes.resize(disk_id, size_bytes)

    async def snapshot_disk(self, disk_id: str, snapshot_id: str, name: str) -> DiskFacts:
        return await self._volumes.snapshot(disk_id, snapshot_id, name)

    async def delete_disk(self, disk_id: str) -> None:
        await self._volumes.delete(disk_id)

    async def attach_disk(self, server_id: str, disk_id: str, *, read_only: bool = False) -> AttachedDisk:
        return await self._attachments.attach(server_id, disk_id, read_only=read_only)

    async def detach_disk(self, server_id: str, disk_id: str) -> None:
        await self._attachments.detach(server_id, disk_id)

    def export_disk(self, disk_id: str, image_format: ImageFormat) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        return self._volumes.export(disk_id, image_format)

    async def remove_vm(self, uuid: str) -> None:
        await self._servers.remove_by_uuid(uuid)

    async def remove_disk(self, uuid: str) -> None:
        await self._volumes.remove_by_uuid(uuid)


def _is_a_hypervisor(pool: XenPool) -> Hypervisor:
    return pool  # mypy holds the driver to the interface here
