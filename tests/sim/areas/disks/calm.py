"""Waiting for a ring without faults to finish its work."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import trio

from scheduler.drivers.replication import COPIES
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.checked_files import file_name
from scheduler.libvirt.ring_disks.keys import needs_wrapping
from tests.sim.areas.disks.controller import Controller, Managed
from tests.sim.areas.disks.hosts import Host, Ring
from tests.sim.areas.disks.storage import ZEROS
from tests.sim.timeline import GRID_S
from tests.sim.world import Violation


class Calm:
    """The ring once the random faults have ended. Each wait raises Violation after `heal_s`."""

    def __init__(self, controller: Controller, heal_s: float) -> None:
        self.controller = controller
        self.ring = controller.ring
        self.world = controller.world
        self.heal_s = heal_s

    def members(self, disk: Managed) -> list[Host]:
        """Return the hosts that are to have that disk's copies."""
        record = self.ring.current(disk.group)[0]
        assert record is not None
        return [self.ring.hosts[name] for name in record.members]

    async def wait(self, problem: Callable[[], str]) -> None:
        """Wait until there is no problem."""
        await until(self.heal_s, problem)

    async def settle(self, *, equal: bool = True) -> None:
        """Pause the guests, and wait until the ring has nothing left to do. With `equal`, the copies must end equal."""
        disks = self.controller.disks
        for disk in disks:
            while not await disk.guest.flush():
                await disk.take_over()
        await self.wait(lambda: "".join(unsettled(self.ring, disk) for disk in disks))
        if equal:
            await self.wait(
                lambda: "".join(unsettled(self.ring, each) or difference(self.ring, each) for each in disks)
            )

    async def hear_all(self) -> None:
        """Wait until no host takes another for silent."""
        peers = [peer for host in self.ring.hosts.values() for peer in host.service.node.peers.values()]
        await self.wait(lambda: "a host counts as silent" * any(peer.is_silent for peer in peers))

    async def wait_until_clean(self, disk: Managed) -> None:
        """Settle, and wait until the disk's copies have stored their stamps."""
        await self.settle()
        copies = [host.service.copies[disk.group] for host in self.members(disk)]
        await self.wait(lambda: "a region stays dirty" * any(copy.is_dirty for copy in copies))

    async def scrub(self, disk: Managed) -> None:
        """Have a disk scrubbed from its beginning to its end."""
        await self.hear_all()  # a host that takes the holder for silent would scrub by itself, and then give that up
        await self.wait(lambda: unsettled(self.ring, disk))
        await self.controller.insist(ring.ScrubRingDisk(disk.disk.disk_id))
        await self.wait(lambda: unsettled(self.ring, disk))

    async def wait_until_safe(self) -> None:
        """Wait until each service has checked its store, and `status` then says that all copies are current."""

        def unchecked() -> str:
            drives = [host.drive for host in self.ring.hosts.values()]
            return "a store is not checked" if any(drive.is_unchecked for drive in drives) else ""

        def problem() -> str:
            reports = self.ring.reports()
            for disk in self.controller.disks:
                report = reports.get(disk.disk.disk_id)
                if report is None or len(report.current) < COPIES:
                    return f"{disk.disk.disk_id} is not safe: {report}"
            return ""

        await self.wait(unchecked)
        await trio.sleep(GRID_S)  # the check's thread tells the event loop in its next turn
        await self.wait(problem)


@contextmanager
def within(limit_s: float, problem: str) -> Iterator[None]:
    """Raise Violation with that problem if the block takes longer."""
    with trio.move_on_after(limit_s) as scope:
        yield
    if scope.cancelled_caught:
        raise Violation(f"{problem} after {limit_s} s")


async def until(limit_s: float, problem: Callable[[], str]) -> None:
    """Wait until there is no problem. Raises Violation."""
    deadline_s = trio.current_time() + limit_s
    while found := problem():
        if trio.current_time() > deadline_s:
            raise Violation(f"not healed after {limit_s} s: {found}")
        await trio.sleep(0.5)


def unsettled(hosts: Ring, disk: Managed) -> str:
    """What the ring still has to do for a disk, if anything."""
    record, current_ = hosts.current(disk.group)
    stores = [name for name, host in hosts.hosts.items() if disk.group in host.drive.copies]
    if record is None or not sorted(record.members) == sorted(record.stores) == current_ == stores:
        return f"{disk.disk.disk_id} has copies on {stores} and is current on {current_}, but its record is {record}"
    if record.layout.merges() or record.layout.spare or record.layout.lazy:
        return f"{disk.disk.disk_id} has layers that nothing needs: {record.layout}"
    if disk.is_encrypted and (not record.layout.keys or record.layout.unconverted_count):
        return f"{disk.disk.disk_id} is not encrypted: {record.layout}"
    if needs_wrapping(record.layout, hosts.config.master_id):
        return f"{disk.disk.disk_id} has a key under an earlier master key"
    writers = (host.service.node.opened.get(disk.group) for host in hosts.hosts.values())
    return f"{disk.disk.disk_id} is being repaired" * any(each and each.writer.is_working for each in writers)


def difference(hosts: Ring, disk: Managed) -> str:
    """Where the copies of a settled disk differ, or have a file too many."""
    record = hosts.current(disk.group)[0]
    assert record is not None
    needed, found = set(map(file_name, record.layout.files)), {}
    for name in record.members:
        layers = hosts.hosts[name].drive.copies[disk.group].layers
        if layers.keys() - needed:
            return f"{name} keeps {sorted(layers.keys() - needed)} of {disk.disk.disk_id}"
        found[name] = {(f, at, data) for f in layers for at, data in layers[f].cached.items() if data != ZEROS}
    differing = set.union(*found.values()) - set.intersection(*found.values())
    return f"the copies of {disk.disk.disk_id} differ in {sorted({each[:2] for each in differing})}" * bool(differing)
