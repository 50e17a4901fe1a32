"""The operator's cluster: disks that can be unmounted, copied and put back, and machines that come and go."""

from __future__ import annotations

import shutil
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import patch

import trio

from replicator.memory import Memory
from ring.layouts import Layout
from ring.moves import moving_dir
from ring.ring import Ring
from ringstead.errors import RingsteadError
from ringstead.node.planning import first_ring
from ringstead.node.record import Disk, Member, Place, Record
from ringstead.services.storage import service
from ringstead.settings.config import StorageConfig
from storage_node.device.device import Device
from storage_node.device.files.old_format import FORMAT
from storage_node.errors import DeviceError
from tests.sim.areas.operator.agent import RecordFollower
from tests.sim.cluster import PORT, RING_SEED, Keeper, Machine, SimCluster
from tests.sim.disk import SimDisk
from tests.sim.shape import Shape
from tests.sim.world import Process, World


class Hardware(NamedTuple):
    """What a cluster is built of, and the layouts that fit it."""

    classes: tuple[str, ...]
    """Of each machine's disk. Hard disks hold only bodies."""
    layouts: tuple[Layout, ...]
    """The first needs the most devices."""


HARDWARE = {
    "three disks": Hardware(("",) * 3, (Layout(2, 1), Layout(1, 2), Layout(1, 1))),
    "four disks": Hardware(("",) * 4, (Layout(2, 2), Layout(2, 1), Layout(1, 2))),
    "six disks": Hardware(("",) * 6, (Layout(4, 2), Layout(3, 2), Layout(2, 1))),
    "two classes": Hardware(("ssd",) * 3 + ("hdd",) * 2, (Layout(1, 1, "hdd"), Layout(2, 1, "ssd"), Layout(2, 2))),
}


def member(number: int, device_class: str, zone: int) -> Member:
    """A machine as the cluster's record has it. Its number is also the id of its device."""
    disk = Disk(number, f"d{number}", PORT, 100.0, device_class=device_class, bodies_only=device_class == "hdd")
    return Member(number + 1, number + 1, Place(f"10.0.0.{number + 1}", PORT - 1, 1, zone), (disk,))


class OperatedCluster(SimCluster):
    """Its rings change only when the operator says so."""

    changes_rings = True

    def __init__(self, world: World, shape: Shape) -> None:
        self.hardware = next(one for one in HARDWARE.values() if len(one.classes) == shape.machines)
        members = tuple(member(number, name, number % 3 + 1) for number, name in enumerate(self.hardware.classes))
        self.first_record = Record(3, members=members, next_number=len(members) + 1, next_device_id=len(members))
        self.has_record = trio.Event()
        """Set where `ringstead node` manages the rings. The nodes' agents run from then on."""
        self.creates_devices = world.choice("creates_devices", world.stream("settings").random() < 0.6)
        """As in clusters of earlier releases: an empty folder becomes a device without a command."""
        super().__init__(world, shape)

    def first_ring(self) -> Ring:
        """See SimCluster."""
        return first_ring(self.first_record, self.shape.part_power, RING_SEED)

    def make_keeper(self, process: Process) -> Keeper:
        """See SimCluster."""
        return _Keeper(self, process)

    def open_device(self, process: Process, disk: SimDisk) -> Device:
        """The storage service decides what becomes of an empty folder."""
        machine, open_it = process.machine, super().open_device
        devices = SimpleNamespace(
            create=partial(Device.create, disk=disk, random_bytes=process.random_bytes),
            open=lambda *_, **_options: open_it(process, disk),
        )
        config = StorageConfig(
            node=machine.address.partition(":")[0],
            devices_dir=machine.path,
            ring_file=machine.ring_file,
            cluster_key_file=machine.path / "cluster.key",
            create_devices=self.creates_devices,
        )
        try:
            # The real `first_format` would ask the other nodes over real sockets.
            with patch.multiple(service, Device=devices, first_format=lambda _: FORMAT):
                return service.open_device(config, machine.device_name)
        except RingsteadError as error:
            if isinstance(error.__cause__, OSError | DeviceError | None):
                raise DeviceError(str(error).replace(str(self.folder), "")) from error
            raise

    # ---------------------------------------------------------------------------------------------------------- machines

    def join(self) -> Machine:
        """Start a new machine with an empty device. No ring has it yet."""
        known, machine = self.machines[0], self.add_machine(len(self._by_address))
        _copy_rings(known.ring_file, machine.ring_file)
        self.make_device(machine)
        self.start_all(machine)
        return machine

    async def retire(self, machine: Machine) -> None:
        """Switch a machine off for good."""
        self.machines.remove(machine)
        await self.power_off(machine, "all")
        del self.keepers[machine.number]

    async def restart_with(self, machines: Collection[Machine], change: Callable[[Machine], None]) -> None:
        """Stop these machines, change their disks, and start them again."""
        for machine in machines:
            await self.power_off(machine, "all")
        await trio.sleep(1.0)
        for machine in machines:
            change(machine)
            machine.disk.forget_all()
            self.power_on(machine)

    # ------------------------------------------------------------------------------------------------------------- disks

    def unmount(self, machine: Machine) -> None:
        """Leave an empty mount point."""
        machine.device_path.rename(machine.path / "unmounted")
        machine.device_path.mkdir()

    def mount(self, machine: Machine) -> None:
        """The disk hides whatever was written to its mount point."""
        shutil.rmtree(machine.device_path)
        (machine.path / "unmounted").rename(machine.device_path)

    def swap_disk(self, machine: Machine) -> None:
        """Put an empty disk in the place of the machine's. Unless the service makes the device, run `device replace`."""
        shutil.rmtree(machine.device_path)
        machine.device_path.mkdir()
        if not self.creates_devices:
            self.make_device(machine, replacement=True)

    def back_up(self, machine: Machine) -> None:
        """Take a snapshot of a device's directory."""
        _snapshot(machine.device_path, machine.path / "backup")

    def restore(self, machine: Machine) -> None:
        """Put the snapshot in the place of the device's directory."""
        shutil.rmtree(machine.device_path)
        (machine.path / "backup").rename(machine.device_path)


class CopiedCluster(OperatedCluster):
    """A snapshot of all machines of a cluster, with a network of its own. `boot` opens it."""

    is_copy = True

    def __init__(self, original: OperatedCluster) -> None:
        super().__init__(original.world, original.shape)
        original.patches.callback(self.remove)
        self.ring = original.ring
        for machine in self.machines:
            shutil.rmtree(machine.path)
        self.machines.clear()
        for source in original.machines:
            machine = self.add_machine(source.number)
            machine.name = f"copy of {source}"
            machine.disk.boot = source.disk.boot + 1
            _copy_rings(source.ring_file, machine.ring_file)
            _snapshot(source.device_path, machine.device_path)

    async def close(self) -> None:
        """Stop all of it."""
        for machine in self.machines:
            await self.power_off(machine, "all")


class _Keeper(Keeper):
    """It remembers devices across restarts, as a node does: else nobody would notice a restored one."""

    def __init__(self, cluster: OperatedCluster, process: Process) -> None:
        super().__init__(cluster, process, Memory(process.machine.path / "memory.json"))
        self._agent = RecordFollower(self, process.machine.ring_file)
        self._has_record = cluster.has_record

    def tasks(self) -> list[Callable[[], Awaitable[None]]]:
        return [*super().tasks(), self._follow_record]

    async def _follow_record(self) -> None:
        await self._has_record.wait()
        await self._agent.follow()


def _copy_rings(source: Path, target: Path) -> None:
    shutil.copy(source, target)
    if moving_dir(source).exists():
        shutil.copytree(moving_dir(source), moving_dir(target))


def _snapshot(source: Path, target: Path) -> None:
    """No other task runs meanwhile, so this is the state of one instant."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("recent"))
