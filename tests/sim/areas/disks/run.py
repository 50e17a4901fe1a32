"""One run: work under faults, then healing, then the checks that need a calm ring."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import trio

from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import (
    fetching,
    header,
    merges,
    node,
    peers,
    repair,
    room,
    speed,
    stamps,
    stream,
    upkeep,
)
from scheduler.libvirt.ring_disks.geometry import SECTOR_BYTES
from tests.sim.areas.disks.calm import Calm, until, within
from tests.sim.areas.disks.controller import KEY_STEPS, STEPS, Controller, Managed
from tests.sim.areas.disks.episodes import EPISODES, Episode
from tests.sim.areas.disks.faults import KINDS, Faults
from tests.sim.areas.disks.hosts import FIRST_MASTER, GEOMETRY, Ring
from tests.sim.world import Violation, World, current


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """See `Area.main`."""
    random = world.stream("shape")
    busy_s = world.choice("busy", busy_s)
    names = world.choice("hosts", random.choice(("abc", "abc", "abcd", "abcd", "abcd", "abcde")))
    drawn = list(kinds or random.sample(list(KINDS), random.choice((2, 4, 8, len(KINDS)))))
    steps = world.choice(
        "steps", {step: STEPS[step] for step in random.sample(list(STEPS), random.randint(3, len(STEPS)))}
    )
    gap_s = world.choice("fault gap", random.choice((1.0, 2.5, 6.0)))
    checksums = world.choice("checksums", random.choices(("always", "upgrade", "never"), (7, 2, 1))[0])
    grain_bytes = world.choice("grain", random.choice((512, 1024)))
    encryption = world.choice("encryption", world.stream("keys").choice(("never", "new disks", *["on request"] * 3)))
    if encryption != "never":
        steps = {**steps, **world.choice("key steps", KEY_STEPS)}
    world.note(f"seed {world.seed}: hosts {names}, checksums {checksums}, grain {grain_bytes}, encryption {encryption}")
    world.note(f"{list(steps)}, {drawn} every {gap_s} s")
    flush_bytes = world.choice("flush bytes", random.choice((8 << 10, 64 << 10, stream.FLUSH_BYTES)))
    episode = world.choice("episode", random.choice(list(EPISODES)))
    cell_bytes = SECTOR_BYTES if episode == "hard disks" or random.random() < 0.1 else speed.CELL_BYTES
    with small_limits(world, flush_bytes, random.choice((1.0, 3.0)), cell_bytes):
        async with trio.open_nursery() as nursery:
            settings = ring.RingConfig(
                repair_bytes_per_s=random.choice((0, 0, 16 << 10)),
                scrub_every_s=random.choice((0.0, 0.0, 20.0)),
                checksums=checksums == "always",
                master_id=FIRST_MASTER if checksums == "always" else "",
                encrypts=checksums == "always" and encryption == "new disks",
            )
            hosts = Ring(world, nursery, names, settings, replace(GEOMETRY, grain_bytes=grain_bytes))
            nursery.start_soon(hosts.watch_stamps)
            controller = Controller(hosts, random.choice((0.0, 0.2, 0.6)))
            with within(busy_s + heal_s, "the controller's steps have not ended"):
                async with trio.open_nursery() as busy:
                    for _ in range(random.choice((1, 1, 2))):
                        busy.start_soon(
                            controller.work, steps, world.choice("step gap", random.choice((1.0, 3.0))), busy_s
                        )
                    if checksums == "upgrade":
                        busy.start_soon(hosts.begin_checksums, random.uniform(0.1, 0.8) * busy_s)
                    if world.choice("lazy disks", hosts.origins.random.random() < 0.4) and checksums != "never":
                        hosts.origins.share = 0.8
                        busy.start_soon(controller.use_briefly, steps, busy_s)
                        busy.start_soon(_disturb_fetches, hosts, busy_s)
                        nursery.start_soon(_delete_origins, hosts)
                    if kinds is not None:
                        await Faults(hosts).run(drawn, gap_s, busy_s)
                    world.note("all heals")
            controller.repeats = 0.0
            await until(heal_s, lambda: "a stale call has not ended" * bool(controller.stale_count))
            with within(3 * heal_s, "a request of the last checks has not ended"):
                await _check_calm(Calm(controller, heal_s), episode)
                await _check_deletion(controller, controller.disks, heal_s)
            nursery.cancel_scope.cancel()


async def _disturb_fetches(hosts: Ring, until_s: float) -> None:
    """Let the origins be slow or away, and pause the fetches, at random. At the end all is well."""
    origins = hosts.origins
    random = origins.random
    while trio.current_time() < until_s:
        origins.delay_s = random.choice((0.01, 0.5, 1.5))
        await hosts.pause_fetches(is_paused=random.random() < 0.3)
        await trio.sleep(random.uniform(0.0, 4.0))
        if random.random() < 0.5:
            await origins.be_away(random.uniform(0.1, 6.0))
    await hosts.pause_fetches(is_paused=False)


async def _delete_origins(hosts: Ring) -> None:
    """Delete each origin as early as a controller could. Runs until cancelled."""
    while True:
        await trio.sleep(0.25)
        if any(each.may_go for each in hosts.origins.stored.values()):
            hosts.origins.delete_unneeded(hosts.catalog())


@contextmanager
def small_limits(
    world: World, flush_bytes: int, check_every_s: float, cell_bytes: int = speed.CELL_BYTES
) -> Iterator[None]:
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
            (fetching, "RECORD_EVERY_S", 0.5),
            (fetching, "_LISTED_PAGES", 3),
            (fetching, "_PAGES_AT_ONCE", 2),
            (fetching, "_RANGES_MAX", 2),
            (header, "_RESERVED_BYTES", 2 << 10),
            (peers, "_AGAIN_S", 1.0),  # listings cost most of a run
            (peers, "_TICK_COUNT", 3),
            (peers, "_TICK_S", 0.125),
            (repair, "_PAGES_PER_SYNC", 2),
            (room, "_MARGIN_PAGES", 1),
            (room, "_MEASURE_PAGES", 1),
            (speed, "CELL_BYTES", cell_bytes),
            (speed, "CELLS_AT_FIRST", 8),
            (speed, "_CELLS", (4, 12)),  # a disk has as few as 20 cells, so more would never be reached
            (upkeep, "CHECK_EVERY_S", check_every_s),
            (merges, "_PAGES_AT_ONCE", 3),
            (merges, "_SPARSE_SHARE", 1.2),  # or few steps would have two sparse pages
            (merges, "_URGENT_PAGES_MAX", 1),
            (merges, "_WAITING_IN_ORDER_MAX", 1),
            (upkeep, "ENTRIES_MAX", 20),
        ):
            stack.enter_context(patch.object(owner, name, value))
        yield


async def _undo_damage(calm: Calm) -> None:
    """After a scrub, every disk can be read and its copies are equal. Then forget the damage.

    Where rot may have been read, the operator gives up the snapshots, and the guest writes its disk anew.
    """
    hosts, disks = calm.ring, calm.controller.disks
    await calm.settle(equal=not hosts.damage.touched)
    if not hosts.damage.touched:
        return
    for disk in disks:
        await calm.scrub(disk)
        disk.guest.unreadable.clear()
        await disk.guest.read_all()
    reports = hosts.reports()
    unverified_count = sum(each.unverified_block_count for each in reports.values())
    # Only a block's old checksum can vouch for a copy that was away. Damage or a write to part of the block ends it.
    may_lack_checksum = hosts.damage.has_hit_checksums or hosts.geometry.grain_bytes > SECTOR_BYTES
    may_have_lost = may_lack_checksum and hosts.has_gone_on_without_a_block
    is_doubtful = unverified_count or hosts.damage.unprotected or may_have_lost
    for disk in disks:
        if not is_doubtful and (disk.guest.unreadable or reports[disk.disk.disk_id].lost):
            raise Violation(
                f"{disk.disk.disk_id} has lost {reports[disk.disk.disk_id].lost}, which one copy had intact"
            )
        if is_doubtful:
            await disk.begin_anew()
    for host in hosts.hosts.values():
        for group, copy in host.service.copies.items():
            hosts.damage.remove_unscrubbed(host.drive.copies[group], copy._stamps.values)
        if any(folder.files[stamps.NAME].damaged for folder in host.drive.copies.values()):
            host.kill()  # only a service that starts reads its stamps
            host.start()
    await calm.settle()
    hosts.damage.check(unverified_count)
    hosts.damage.forget()


async def _check_power_cut(calm: Calm) -> None:
    """Every disk and snapshot survives a power cut on all hosts."""
    for host in calm.ring.hosts.values():
        host.kill(power_too=True)
    for host in calm.ring.hosts.values():
        host.start()
    for disk in calm.controller.disks:
        await disk.find()
        await disk.take_over()
        await disk.guest.read_all()
        for snapshot in disk.snapshots:
            await disk.read(snapshot)
    await calm.settle()


async def _check_calm(calm: Calm, name: str) -> None:
    """Run one episode of the operator, between the checks that every run has."""
    hosts, world = calm.ring, calm.world
    hosts.config = replace(hosts.config, scrub_every_s=0.0)
    for host in hosts.hosts.values():
        host.service.node.config = hosts.config
    await calm.hear_all()
    await _undo_damage(calm)
    await calm.hear_all()
    random = world.stream("episode")
    disk = random.choice(calm.controller.disks)
    if hosts.config.checksums:
        await calm.wait(lambda: "" if hosts.has_checksums(disk.group) else "a disk gets no checksums")
    world.note(f"EPISODE with {disk.disk.disk_id}: {name}")
    world.counts[f"episode: {name}"] += 1
    await EPISODES[name](Episode(calm, disk, random))
    world.note("the episode is over")
    await calm.settle()
    hosts.damage.check(0)
    hosts.damage.forget()
    await _check_power_cut(calm)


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
                if each.replication is not None:  # a disk with the same id may have hidden it from an earlier recovery
                    await controller.recover(each.disk_id, each.replication)
                await controller.insist(ring.DeleteRingDisk(each.disk_id))
            await trio.sleep(10.0)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(delete_leftovers)
        await until(heal_s, left)
        nursery.cancel_scope.cancel()
