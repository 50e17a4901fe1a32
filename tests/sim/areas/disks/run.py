"""One run: work under faults, then healing, then the checks that need a calm ring."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import trio

from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import node, peers, repair, stream, upkeep, volume
from scheduler.libvirt.ring_disks.checked_files import file_name
from tests.sim.areas.disks.controller import STEPS, Controller, Managed
from tests.sim.areas.disks.faults import KINDS, Faults
from tests.sim.areas.disks.hosts import GEOMETRY, Ring
from tests.sim.areas.disks.model import ROT
from tests.sim.areas.disks.storage import ZEROS
from tests.sim.world import Violation, World, current


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """See `Area.main`."""
    random = world.stream("shape")
    names = world.choice("hosts", random.choice(("abc", "abcd", "abcd", "abcde")))
    drawn = list(kinds or random.sample(list(KINDS), random.choice((2, 4, 8, len(KINDS)))))
    steps = world.choice(
        "steps", {step: STEPS[step] for step in random.sample(list(STEPS), random.randint(3, len(STEPS)))}
    )
    gap_s = world.choice("fault gap", random.choice((1.0, 2.5, 6.0)))
    checksums = world.choice("checksums", random.choices(("always", "upgrade", "never"), (7, 2, 1))[0])
    world.note(f"seed {world.seed}: hosts {names}, checksums {checksums}, {list(steps)}, {drawn} every {gap_s} s")
    with small_limits(world, random.choice((8 << 10, 64 << 10, stream.FLUSH_BYTES)), random.choice((1.0, 3.0))):
        async with trio.open_nursery() as nursery:
            settings = ring.RingConfig(
                repair_bytes_per_s=random.choice((0, 0, 16 << 10)),
                scrub_every_s=random.choice((0.0, 0.0, 20.0)),
                checksums=checksums == "always",
            )
            hosts = Ring(world, nursery, names, settings)
            nursery.start_soon(hosts.watch_stamps)
            controller = Controller(hosts, random.choice((0.0, 0.2, 0.6)))
            with _within(busy_s + heal_s, "the controller's steps have not ended"):
                async with trio.open_nursery() as busy:
                    for _ in range(random.choice((1, 1, 2))):
                        busy.start_soon(controller.work, steps, random.choice((1.0, 3.0)), busy_s)
                    if checksums == "upgrade":
                        busy.start_soon(hosts.begin_checksums, random.uniform(0.1, 0.8) * busy_s)
                    if kinds is not None:
                        await Faults(hosts).run(drawn, gap_s, busy_s)
                    world.note("all heals")
            controller.repeats = 0.0
            await _until(heal_s, lambda: "a stale call has not ended" * bool(controller.stale_count))
            with _within(3 * heal_s, "a request of the last checks has not ended"):
                await _check_calm(controller, controller.disks, heal_s)
                await _check_deletion(controller, controller.disks, heal_s)
            nursery.cancel_scope.cancel()


@contextmanager
def small_limits(world: World, flush_bytes: int, check_every_s: float) -> Iterator[None]:
    """Small limits, sleeps that a frozen host prolongs, and an end of the run where the product only logs a defect."""

    async def sleep(seconds: float) -> None:
        await world.timeline.sleep(seconds)
        while (process := current.get()) is not None and process.machine.frozen_until_s > world.now_s:
            await world.timeline.sleep_until(process.machine.frozen_until_s)

    def fail(event: str, **fields: object) -> None:
        if (process := current.get()) is not None and process.alive:
            world.fail(sys.exception() or Violation(event))

    with ExitStack() as stack:
        for owner, name, value in (
            (trio, "sleep", sleep),
            (node, "log", SimpleNamespace(exception=fail, info=lambda event, **fields: None)),
            (stream, "FLUSH_BYTES", flush_bytes),
            (stream, "LOG_BYTES_MAX", 2 * flush_bytes),
            (peers, "_AGAIN_S", 1.0),  # listings cost most of a run
            (repair, "_PAGES_PER_SYNC", 2),
            (upkeep, "CHECK_EVERY_S", check_every_s),
            (volume, "BLOCK_BYTES", GEOMETRY.page_bytes),
        ):
            stack.enter_context(patch.object(owner, name, value))
        yield


@contextmanager
def _within(limit_s: float, problem: str) -> Iterator[None]:
    with trio.move_on_after(limit_s) as scope:
        yield
    if scope.cancelled_caught:
        raise Violation(f"{problem} after {limit_s} s")


async def _until(limit_s: float, problem: Callable[[], str]) -> None:
    deadline_s = trio.current_time() + limit_s
    while found := problem():
        if trio.current_time() > deadline_s:
            raise Violation(f"not healed after {limit_s} s: {found}")
        await trio.sleep(0.5)


def _unsettled(hosts: Ring, disk: Managed) -> str:
    """What the ring still has to do for a disk, if anything."""
    record, current_ = hosts.current(disk.group)
    stores = [name for name, host in hosts.hosts.items() if disk.group in host.drive.copies]
    if record is None or not sorted(record.members) == sorted(record.stores) == current_ == stores:
        return f"{disk.disk.disk_id} has copies on {stores} and is current on {current_}, but its record is {record}"
    if record.layout.merges() or record.layout.spare:
        return f"{disk.disk.disk_id} has layers that nothing needs: {record.layout}"
    writers = (host.service.node.opened.get(disk.group) for host in hosts.hosts.values())
    return f"{disk.disk.disk_id} is being repaired" * any(each and each.writer.is_working for each in writers)


def _difference(hosts: Ring, disk: Managed) -> str:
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


async def _check_calm(controller: Controller, disks: list[Managed], heal_s: float) -> None:
    """Copies end equal, a scrub removes rot, a handover compares nothing, and all of it survives a power cut."""
    hosts, random = controller.ring, controller.random
    hosts.config = replace(hosts.config, scrub_every_s=0.0)
    for host in hosts.hosts.values():
        host.service.node.config = hosts.config

    async def settle() -> None:
        for disk in disks:
            while not await disk.guest.flush():
                await disk.take_over()
        await _until(heal_s, lambda: "".join(_unsettled(hosts, each) or _difference(hosts, each) for each in disks))

    # A host that takes the holder for silent would scrub by itself, and give that up when the holder's writer goes on.
    others = [peer for host in hosts.hosts.values() for peer in host.service.node.peers.values()]
    await _until(heal_s, lambda: "a host counts as silent" * any(peer.is_silent for peer in others))
    await settle()
    disk = random.choice(disks)
    copies = [hosts.hosts[name].drive.copies[disk.group] for name in hosts.current(disk.group)[1]]
    damaged = [copy for copy in copies if any(file.bad for file in copy.layers.values())]
    for file in random.choice(damaged or copies).layers.values():
        for sector in random.sample(sorted(file.cached), min(2, len(file.cached) - 1) if file.cached else 0):
            file.cached[sector] = file.durable[sector] = ROT
    contents = [disk.content, *(snapshot.content for snapshot in disk.snapshots)]
    for content in contents:
        content.may_rot = True
    await controller.insist(ring.ScrubRingDisk(disk.disk.disk_id))
    disk.guest.resumed()
    await _until(heal_s, lambda: _unsettled(hosts, disk))
    for content in contents:
        content.may_rot = False
    await settle()

    disk.guest.resumed()
    await trio.sleep(1.0)
    before = hosts.comparisons[disk.group]
    await disk.migrate()
    await trio.sleep(1.0)
    if hosts.comparisons[disk.group] != before:
        raise Violation("a clean handover has compared blocks")
    await settle()

    for host in hosts.hosts.values():
        host.kill(power_too=True)
    for host in hosts.hosts.values():
        host.start()
    for disk in disks:
        await disk.find()
        await disk.take_over()
        await disk.guest.read_all()
        for snapshot in disk.snapshots:
            await disk.read(snapshot)
    await settle()


async def _check_deletion(controller: Controller, disks: list[Managed], heal_s: float) -> None:
    """Nothing is left, also of what failed and repeated calls have made."""
    for disk in disks:
        await disk.delete()
    hosts = controller.ring.hosts

    def left() -> str:
        found = {name: list(host.drive.copies) for name, host in hosts.items() if host.drive.copies}
        return f"copies are left: {found}" * bool(found)

    async def delete_leftovers() -> None:
        while True:
            for each in (await controller.insist(ring.ListRingDisks())).disks:
                await controller.insist(ring.DeleteRingDisk(each.disk_id))
            await trio.sleep(10.0)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(delete_leftovers)
        await _until(heal_s, left)
        nursery.cancel_scope.cancel()
