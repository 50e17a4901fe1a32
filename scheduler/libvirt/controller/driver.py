"""The cluster's libvirt hosts behind the hypervisor's interface. Each subject has its file in `verbs/`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final

import trio

from scheduler.backup_files.verbs import FileReaderVerbs
from scheduler.backups.host_transfers import TransferVerbs
from scheduler.drivers.capabilities import ConsoleVerbs, ProgramVerbs, RevertVerbs, SerialVerbs
from scheduler.drivers.changes import ChangeVerbs
from scheduler.drivers.checks import CheckVerbs
from scheduler.drivers.hypervisor import (
    Adoption,
    AttachedDisk,
    DiskFacts,
    DiskSpec,
    ImageFormat,
    Migration,
    MigrationTicket,
    PoolInventory,
    PowerAction,
    Progress,
    ServerSpec,
    VmFacts,
)
from scheduler.drivers.imports import ImportVerbs
from scheduler.drivers.metrics import MetricVerbs
from scheduler.drivers.notes import MemoryNotes, Notes
from scheduler.drivers.replication import RingVerbs
from scheduler.libvirt.calls.host import SetEnabled
from scheduler.libvirt.controller.hosts import Hosts, Member
from scheduler.libvirt.controller.takeover import Takeover
from scheduler.libvirt.controller.verbs.adoption import Adoptions
from scheduler.libvirt.controller.verbs.backup_transfers import BackupTransfers
from scheduler.libvirt.controller.verbs.backups import Backups
from scheduler.libvirt.controller.verbs.building import Building
from scheduler.libvirt.controller.verbs.changes import Changes
from scheduler.libvirt.controller.verbs.checks import Checks
from scheduler.libvirt.controller.verbs.consoles import Consoles, SerialPorts
from scheduler.libvirt.controller.verbs.fabric import HostFabric
from scheduler.libvirt.controller.verbs.file_readers import FileReaders
from scheduler.libvirt.controller.verbs.hardware import HardwareChanges
from scheduler.libvirt.controller.verbs.imports import Imports
from scheduler.libvirt.controller.verbs.metrics import Metrics
from scheduler.libvirt.controller.verbs.migration import Migrations
from scheduler.libvirt.controller.verbs.networking import BridgeNetworking
from scheduler.libvirt.controller.verbs.programs import Programs
from scheduler.libvirt.controller.verbs.ring import Ring
from scheduler.libvirt.controller.verbs.servers import Limits, Servers
from scheduler.libvirt.controller.verbs.snapshots import Snapshots
from scheduler.libvirt.controller.verbs.storage import Storages
from scheduler.libvirt.controller.verbs.task_marks import TaskMarks
from scheduler.libvirt.controller.verbs.volumes import Volumes
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.wire import Access

FRESH_FIGURES_MAX: Final = 1000
"""With more disks, a fresh inventory does not ask how each has grown. That would take seconds."""


class LibvirtPool:
    """A `Hypervisor` over the agents that `members` lists."""

    may_have_unnamed = False

    def __init__(
        self, name: str, cluster: str, access: Access, members: Callable[[], Sequence[Member]], notes: Notes
    ) -> None:
        """Prepare the driver. `cluster` is the id that everything made is marked with. Does no I/O."""
        self.name = name
        self.hosts = Hosts(cluster, access, members, notes)
        self._inventories = Inventories(name)
        self.volumes = Volumes(self.hosts)
        self.snapshots = Snapshots(self.hosts, self.volumes)
        self.reverts: RevertVerbs = self.snapshots
        self.storages = Storages(self.hosts)
        self.ring: RingVerbs = Ring(self.hosts)
        self.fabric = HostFabric(self.hosts)
        self._migrations = Migrations(self.hosts, self.fabric)
        self.servers = Servers(self.hosts, self._migrations, self.fabric)
        self.consoles: ConsoleVerbs = Consoles(self.hosts)
        self.serial_ports: SerialVerbs = SerialPorts(self.hosts)
        self.programs: ProgramVerbs = Programs(self.hosts)
        self.file_readers: FileReaderVerbs = FileReaders(self.hosts)
        self.networking = BridgeNetworking(self.hosts, self.fabric)
        self.task_marks = TaskMarks(self.hosts)
        self.checks: CheckVerbs = Checks(
            self.hosts, lambda owner: LibvirtPool(name, owner, access, members, MemoryNotes())
        )
        self._building = Building(self.hosts, self.volumes)
        self.changes: ChangeVerbs = Changes(self.hosts, self.volumes)
        self.virtual_hardware = HardwareChanges(self.hosts)
        self.disowning = Adoptions(self.hosts)
        self.fencing = self.failover = Takeover(self.hosts)
        self.backups = Backups(self.hosts, self.volumes)
        self.backup_transfers: TransferVerbs = BackupTransfers(self.hosts)
        self.imports: ImportVerbs = Imports(self.hosts)
        self.limits = Limits(self.hosts)
        self.metrics: MetricVerbs = Metrics(self.hosts)

    def __repr__(self) -> str:
        return f"LibvirtPool({self.name!r})"

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.hosts.kept.run)
            nursery.start_soon(self.failover.loss_detector.run)  # first, so that the start waits for no lost host
            await nursery.start(self.hosts.run)
            nursery.start_soon(self.storages.run)
            nursery.start_soon(self.fencing.run)
            nursery.start_soon(self.failover.stall_detector.run)
            task_status.started()

    async def close(self) -> None:
        """See `Hypervisor.close`. No connection outlasts `run`."""

    async def inventory(self, *, fresh: bool = False) -> PoolInventory:
        if fresh or not self.hosts.is_followed:
            await self.hosts.refresh(wants_figures=len(self.hosts.view.disks) <= FRESH_FIGURES_MAX)
            await self.hosts.read_failures()
        self.hosts.require_any()
        marks = await self.task_marks.recent(fresh=fresh)
        return self._inventories.of(self.hosts.view, marks)

    async def find_server(self, server_id: str) -> VmFacts | None:
        found = await self.hosts.find_vm(server_id)
        return None if found is None else self.hosts.view.vm_facts(found)

    async def create_server(self, spec: ServerSpec, host: str, progress: Progress = lambda done: None) -> VmFacts:
        return await self._building.create(spec, host, progress)

    async def destroy_server(self, server_id: str) -> None:
        await self.fencing.before_destroy(server_id)
        await self._building.destroy(server_id)

    async def remove_vm(self, uuid: str) -> None:
        await self._building.remove(uuid)

    async def power(self, server_id: str, action: PowerAction, host: str = "") -> VmFacts:
        is_off = await self.fencing.before_power(server_id, action, host)
        return is_off or await self.servers.power(server_id, action, host)

    async def adopt_server(self, adoption: Adoption) -> VmFacts:
        return await self.disowning.adopt_server(adoption)

    async def adopt_disk(self, uuid: str, disk_id: str) -> None:
        await self.disowning.adopt_disk(uuid, disk_id)

    async def set_name(self, server_id: str, name: str) -> None:
        await self.servers.set_name(server_id, name)

    async def console_url(self, server_id: str) -> str:
        return await self.servers.console_url(server_id)

    async def attach_disk(self, server_id: str, disk_id: str, *, read_only: bool = False) -> AttachedDisk:
        return await self.servers.attach(server_id, disk_id, read_only=read_only)

    async def detach_disk(self, server_id: str, disk_id: str) -> None:
        if not await self.fencing.detach(server_id, disk_id):
            await self.servers.detach(server_id, disk_id)

    async def snapshot_server(self, server_id: str, snapshot_id: str, name: str) -> None:
        await self.snapshots.of_server(server_id, snapshot_id, name)

    async def revert_server(self, server_id: str, snapshot_id: str) -> None:
        """See `Hypervisor.revert_server`. Its caller has no lease to check."""
        await self.snapshots.revert(server_id, snapshot_id, trio.lowlevel.checkpoint)

    async def delete_server_snapshot(self, snapshot_id: str) -> None:
        await self.snapshots.delete(snapshot_id)

    async def snapshot_disk(self, disk_id: str, snapshot_id: str, name: str) -> DiskFacts:
        return await self.snapshots.of_disk(disk_id, snapshot_id, name)

    async def create_disk(self, spec: DiskSpec, progress: Progress = lambda done: None) -> DiskFacts:
        return await self.volumes.create(spec, progress)

    async def resize_disk(self, disk_id: str, size_bytes: int) -> DiskFacts:
        return await self.volumes.resize(disk_id, size_bytes)

    async def delete_disk(self, disk_id: str) -> None:
        await self.volumes.delete(disk_id)

    async def remove_disk(self, uuid: str) -> None:
        await self.volumes.remove(uuid)

    def export_disk(self, disk_id: str, image_format: ImageFormat) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        return self.volumes.export(disk_id, image_format)

    async def prepare_receive(self, host: str, network: str = "") -> MigrationTicket:
        return await self._migrations.prepare_receive(host)

    async def migrate(
        self, server_id: str, migration: Migration, progress: Progress = lambda done: None
    ) -> tuple[str, ...]:
        return await self._migrations.migrate(server_id, migration, progress)

    async def declare_dead(self, host: str) -> None:
        """See `Hypervisor.declare_dead`. The caller must know that the host's power is off."""
        await self.fencing.declare_dead(host)

    async def set_host_enabled(self, host: str, enabled: bool) -> None:
        await self.hosts.call(host, SetEnabled(enabled))
