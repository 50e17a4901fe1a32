"""One host as its handlers see it: libvirt, the records of VMs, the storage, and locks.

A server's lock is taken before a disk's. A disk that a VM has changes only under that server's lock.
"""

from __future__ import annotations

import errno
import os
import time
import uuid
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from typing import Any, Final

import trio

from scheduler.drivers.hypervisor import Gone, HypervisorError, NextSr, Refused, TryAgain, Unreachable, WrongState
from scheduler.drivers.stalls import Stall
from scheduler.libvirt.agent.access import shared_group
from scheduler.libvirt.agent.backup_worker import BackupWorker
from scheduler.libvirt.agent.connection import Domain, Libvirt
from scheduler.libvirt.agent.files import read_record, write_record
from scheduler.libvirt.agent.identity import Identity
from scheduler.libvirt.agent.import_feeds import Feeds
from scheduler.libvirt.agent.machine import MIB, Machine, boot_id, default_uri, read_machine
from scheduler.libvirt.agent.runs import Runs
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.agent.storage.base import Running, Storage
from scheduler.libvirt.agent.storage.watch import Watch
from scheduler.libvirt.agent.vms import Vms
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.libvirt.definitions import Definition
from scheduler.libvirt.locks import Locks
from scheduler.libvirt.model import OVERHEAD_MIB, Disk, Guest, Slot, Vm, device_name, disk_prefix
from scheduler.libvirt.report_changes import Reporter
from scheduler.libvirt.wire import Access, KeptConnections

GIVE_WAY_S: Final = 3.0


class Host:
    def __init__(self, settings: AgentSettings, access: Access) -> None:
        """Read the host's folder, and create it at the first start. Raises Unreadable, OSError."""
        self.settings = settings
        self.access = access
        self.kept = KeptConnections()
        """To the other agents, while this one relays the network plan."""
        self.name = settings.name
        settings.folder.mkdir(parents=True, exist_ok=True)
        self.group = shared_group(settings.folder)
        """See `scheduler.libvirt.agent.access`."""
        if self.group is not None:
            os.umask(0o007)
        self.vms = Vms(settings.folder / "vms", settings.load_master_keys)
        self._identity_file = settings.folder / "host.json"
        self.identity = read_record(self._identity_file, Identity) or Identity(str(uuid.uuid4()))
        if self.identity.boot != (boot := boot_id() + (settings.boot_file.read_text() if settings.boot_file else "")):
            self.set_identity(boot=boot, booted_s=max(time.time(), self.identity.booted_s + 1))
        self.uuid = self.identity.uuid
        self.runs = Runs(self.vms, self.identity.boot, self.changed)
        self.libvirt = Libvirt(settings.libvirt_uri or default_uri(), settings.name, self.changed, self.runs)
        self.storages: dict[str, Storage] = {}
        """By uuid."""
        self.guests: dict[str, Guest] = {}
        """By server id: see `scheduler.libvirt.agent.servers.guests`."""
        self.stalls: dict[str, Stall | None] = {}
        """By server id: the guests that have trouble with a disk, with the reason once they are paused for it."""
        self.definitions: dict[str, Definition] = {}
        """By id, with their secrets."""
        self.watch = Watch(self.changed)
        self.locks = Locks()
        self.imports = Feeds()
        self.backup_worker = BackupWorker(self.name, settings.folder, access, settings.backup_worker)
        self.readers: Counter[tuple[str, str]] = Counter()
        """By SR and disk id: how many exports and copies read a disk."""
        self.unreleased: set[str] = set()
        """Ids of the servers whose guests may still be frozen or paused for a snapshot."""
        self._giving_way: dict[str, trio.CancelScope] = {}
        self.generation = uuid.uuid4().hex
        self.share_generation = uuid.uuid4().hex
        """Like `generation`, but it outlasts changes of the ring's disks outside this host's share."""
        self.reporter = Reporter(uuid.uuid4().hex)
        self.next_change = trio.Event()
        self._machine: tuple[Any, Machine] | None = None

    def set_identity(self, **changes: Any) -> None:
        """Change fields of the host's identity, and save it. This blocks the thread."""
        identity = replace(self.identity, **changes)
        write_record(self._identity_file, identity)
        self.identity = identity

    def changed(self) -> None:
        """Wake whoever waits for a change of the report."""
        self.share_generation = uuid.uuid4().hex
        self.list_changed()

    def list_changed(self) -> None:
        """Announce a change like `changed`, for disks on the ring outside this host's share."""
        self.generation = uuid.uuid4().hex
        self.next_change.set()
        self.next_change = trio.Event()

    async def machine(self) -> Machine:
        """Return what the machine offers, read once for each connection to libvirt. Raises Unreachable, Refused."""
        connection = self.libvirt.connection
        if self._machine is None or self._machine[0] is not connection:
            self._machine = connection, await self.libvirt.call(read_machine, connection, self.settings.hypervisor)
        return self._machine[1]

    async def bridges(self) -> tuple[str, ...]:
        """What NICs may be on. Xen cannot open a tap, so it has no project networks.

        SWITCHED stays while the network agent is down. Guests' traffic goes on, and the host must not leave the other
        hosts' tunnels and leases at each upgrade.
        """
        has_agent = self.settings.network_socket is not None and self.identity.has_network_agent
        return (*self.settings.bridges, *([SWITCHED] if has_agent and not (await self.machine()).is_xen else []))

    async def overhead_bytes(self) -> int:
        """What each VM takes here beyond its own memory."""
        return OVERHEAD_MIB[(await self.machine()).hypervisor] * MIB

    def require_self(self, asked: tuple[str, str] | None) -> None:
        """Raise Unreachable if a call is meant for a host with another uuid and another name.

        A rename or a reinstall changes only one.
        """
        if asked is not None and asked[0] != self.uuid and asked[1] != self.name:
            raise Unreachable(f"host {self.name} answers at the address of host {asked[1]}")

    def error_of(self, error: OSError) -> HypervisorError:
        text = f"host {self.name}: {f'{error.filename}: ' if error.filename else ''}{error.strerror or error}"
        return (NextSr if error.errno in (errno.ENOSPC, errno.EDQUOT) else Refused)(text)

    # ------------------------------------------------------------------------------------------------------------- VMs

    @asynccontextmanager
    async def locked_vm(self, server_id: str) -> AsyncIterator[Vm]:
        """A finished VM whose home this is, under its lock. Raises Gone, WrongState, and TryAgain while it moves."""
        self._refuse_if_moving(self.vms.get(server_id))
        async with self.locks[server_id]:
            vm = self.vms.get(server_id)
            self._refuse_if_moving(vm)
            if vm.unfinished:
                raise WrongState(f"the VM of server {vm.name} is not finished")
            yield vm

    @contextmanager
    def giving_way(self, server_id: str) -> Iterator[None]:
        """Let `interrupt` end the block, which is long work under a server's lock. It then raises TryAgain."""
        with trio.CancelScope() as scope:
            self._giving_way[server_id] = scope
            try:
                yield
            finally:
                self._giving_way.pop(server_id, None)
        if scope.cancelled_caught:
            raise TryAgain(f"another operation interrupted the work on server {server_id}")

    def interrupt(self, server_id: str) -> None:
        """Cancel the server's interruptible work after GIVE_WAY_S.

        Call it before waiting for its lock to switch or delete it. Work that is about to end may still do so.
        """
        if (scope := self._giving_way.get(server_id)) is not None:
            scope.deadline = min(scope.deadline, trio.current_time() + GIVE_WAY_S)

    @staticmethod
    def _refuse_if_moving(vm: Vm) -> None:
        if vm.move is not None:
            raise TryAgain(f"server {vm.name} is being moved")

    async def domain(self, vm: Vm) -> Domain | None:
        """Return the VM's domain while it runs or is paused, or else None."""
        return await self.libvirt.domain(vm.uuid)

    async def is_suspended(self, vm: Vm) -> bool:
        """Whether it has saved memory, with which its disks must stay in step."""
        return await trio.Path(self.vms.files(vm.server_id).memory).exists()

    async def require_halted(self, vm: Vm) -> None:
        """Raise WrongState if the VM runs, is paused or is suspended."""
        if await self.domain(vm) is not None or await self.is_suspended(vm):
            raise WrongState(f"server {vm.name} must be stopped for this")

    # ----------------------------------------------------------------------------------------------------------- disks

    def storage(self, sr: str) -> Storage:
        """Return the storage with that uuid. Raises NextSr if this host does not reach it, or it hangs."""
        if sr not in self.storages:
            raise NextSr(f"host {self.name} does not reach storage {sr}")
        if self.watch.hangs(sr):
            raise NextSr(f"storage {self.storages[sr].name} does not answer host {self.name}")
        return self.storages[sr]

    async def disk(self, sr: str, disk_id: str) -> Disk:
        """Return a disk's record from its storage. Raises Gone, NextSr."""
        if (disk := await self.storage(sr).find(disk_id)) is None:
            raise Gone(f"storage {self.storage(sr).name} has no disk {disk_id}")
        return disk

    def require_holder(self, disk: Disk) -> None:
        """Raise TryAgain if another host holds the disk, and so may be writing to it."""
        if disk.holder not in ("", self.uuid):
            raise TryAgain(f"disk {disk.name} is in use on another host")

    @asynccontextmanager
    async def locked_disk(self, sr: str, disk_id: str) -> AsyncIterator[Disk]:
        """A disk that no other host holds, under its own lock and that of the server that has it. Raises Gone, TryAgain."""
        while True:
            server_id = (await self.disk(sr, disk_id)).attached_to
            if (vm := self.vms.find(server_id)) is not None:
                self._refuse_if_moving(vm)
            async with self.locks[server_id or f"{disk_id} is not attached to a server"], self.locks[disk_id]:
                disk = await self.disk(sr, disk_id)
                if disk.attached_to == server_id:
                    self.require_holder(disk)
                    if (vm := self.vms.find(server_id)) is not None:
                        self._refuse_if_moving(vm)
                    yield disk
                    return

    @asynccontextmanager
    async def locked_with_original(self, sr: str, disk_id: str) -> AsyncIterator[Disk]:
        """Lock a disk like `locked_disk`, and yield its record.

        For a snapshot, its disk is locked too, because the two share data.
        """
        disk = await self.disk(sr, disk_id)
        async with AsyncExitStack() as stack:
            if not disk.snapshot_of:
                yield await stack.enter_async_context(self.locked_disk(sr, disk_id))
                return
            try:
                await stack.enter_async_context(self.locked_disk(sr, disk.snapshot_of))
            except Gone:
                if (vm := self.vms.find(disk.server_id)) is not None:
                    await stack.enter_async_context(self.locked_vm(vm.server_id))
                await stack.enter_async_context(self.locks[disk.snapshot_of])
            await stack.enter_async_context(self.locks[disk_id])
            yield await self.disk(sr, disk_id)

    def is_writable(self, disk: Disk) -> bool:
        """Whether a VM of this host has the disk for writing."""
        vm = self.vms.find(disk.attached_to)
        return vm is not None and Slot(0, disk.disk_id, disk.sr) in (replace(slot, position=0) for slot in vm.slots)

    async def writing(self, disk: Disk) -> Running | None:
        """The domain that writes to this disk."""
        return await self.running(disk) if self.is_writable(disk) else None

    async def running(self, disk: Disk) -> Running | None:
        """The domain that has this disk open as a disk. None for a CD, which is never written."""
        vm = self.vms.find(disk.attached_to)
        slot = None if vm is None else vm.slot_of(disk.disk_id)
        if vm is None or slot is None or slot in vm.cds or (domain := await self.domain(vm)) is None:
            return None
        machine = await self.machine()
        return Running(
            self.libvirt, domain, device_name(slot.position, disk_prefix(machine.hypervisor)), machine.is_xen
        )
