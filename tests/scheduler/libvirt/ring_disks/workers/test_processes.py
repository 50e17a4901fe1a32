"""Workers as real processes, under guests that check every block."""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from random import Random

import pytest
import trio

from bench.disks.hosts import MIB, SERVER, WAIT_S, all_current, three_hosts
from ringstead_common.trio_waiting import polls
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.calls import ring
from scheduler.libvirt.pausing import DiskAccess
from scheduler.libvirt.ring_disks.workers.calls import ListProcesses
from scheduler.libvirt.ring_disks.workers.policy import DEATHS_MAX
from tests.scheduler.libvirt.ring_disks.checking_guest import (
    BLOCK_COUNT,
    DISK_BYTES,
    Guest,
    check_between,
    offset_of,
    read_versions,
)
from tests.scheduler.libvirt.ring_disks.test_faults import eventually, persist
from tests.support.sizes import FULL_SIZE

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

BUSY_REQUESTS = 30
QUIET_REST_S = 5.0
"""A guest that rests so long between requests is below a tenth of BUSY_REQUESTS."""


@asynccontextmanager
async def lending_hosts(tmp_path, lenders="abc", quiet_s=600.0):
    """Three started hosts with TLS and encryption, and a nursery for guests. Their logs are kept in `tmp_path`."""
    with tempfile.TemporaryDirectory(prefix="rs-", dir="/tmp") as folder, three_hosts(Path(folder), tls=True) as hosts:
        try:
            for host in hosts.all:
                host.set(ring_busy_requests=BUSY_REQUESTS if host.name in lenders else 0, ring_quiet_s=quiet_s)
            await hosts.start(encrypts=True)
            async with trio.open_nursery() as guests:
                yield *hosts.all, guests
                guests.cancel_scope.cancel()
        finally:
            for host in hosts.all:
                shutil.copy(host.log, tmp_path / f"{host.name}.log")
        assert not [host.name for host in hosts.all if "Traceback" in host.log.read_text()]


async def start_guest(host, nursery, disk_id="disk"):
    """Create a disk that tracks its changes since the snapshot `DISK-old`, and start a guest on it."""
    await host.create(disk_id, DISK_BYTES)
    await host.call(ring.TrackRingDisk(await host.find(disk_id)))
    await host.snapshot(f"{disk_id}-old", disk_id)
    export = await host.call(ring.ExportRingDisk(disk_id, SERVER))
    guest = Guest(export, [0] * BLOCK_COUNT, count(1), Random(1), lambda: None)
    nursery.start_soon(guest.run)
    return guest


async def until_workers(host, worker_count):
    """Wait until so many workers of a host have a disk, and return them."""
    async for _ in polls(WAIT_S, 0.05):
        workers = await host.workers()
        if len(workers) == worker_count:
            return workers
    raise AssertionError(f"host {host.name} has not come to {worker_count} workers")


async def progress(guest):
    """Wait for more flushes than can have been in flight."""
    wanted = guest.flush_count + 10
    await eventually(lambda: guest.flush_count >= wanted, "the guest goes on")


async def check_content(host, guest):
    """Stop a guest, and check that the disk has all that was acknowledged to it."""
    guest.scope.cancel()
    async with host.open() as disk:
        check_between(guest.written, await read_versions(disk), guest.sent, "at the end")


async def check_tracking(host, guest):
    """Check that the changes since the first snapshot are known, and are those of the stopped guest."""
    await host.snapshot("new")
    written, sent = (
        {offset_of(block) // BLOCK_BYTES for block, version in enumerate(versions) if version}
        for versions in (guest.written, guest.sent)
    )
    assert written
    assert written <= set(await host.call(ring.RingChanges("disk-old", "new"))) <= sent


def open_sets(pid):
    """Return the sets of which a process has data files open."""
    targets = []
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            targets.append(descriptor.readlink())
    return {target.parent.name for target in targets if target.suffix == ".data"}


def written_bytes(pid):
    """Return by thread what the kernel has counted as written to files by a process."""
    found = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = dict(line.split(": ") for line in (thread / "io").read_text().splitlines())
            found[int(thread.name)] = int(fields["wchar"])
    return found


def has_gone(pid):
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    return True


async def test_two_busy_disks_share_no_process_or_thread(tmp_path):
    """On each host the kernel shows two processes, each with one disk's files. The service does nothing for either."""
    async with lending_hosts(tmp_path) as (a, b, c, nursery):
        guests = [await start_guest(a, nursery, name) for name in ("disk", "second")]
        groups = {disk.replication.group for disk in (await a.call(ring.ListRingDisks())).disks}
        for host in (a, b, c):
            await until_workers(host, 2)
        for host in (a, b, c):
            service_before, *workers_before = await host.call(ListProcesses())
            before = {each.pid: written_bytes(each.pid) for each in workers_before}
            async for _ in polls(WAIT_S, 0.05):
                service, *workers = await host.call(ListProcesses())
                if all(each.group in each.sets and each.sets[each.group].as_copy > 500 for each in workers):
                    break
            for guest in guests:
                await progress(guest)

            assert {each.group for each in workers} == groups
            assert len({host.pid, *(each.pid for each in workers)}) == 3
            assert (service.sets, service.guest_requests) == ({}, service_before.guest_requests)
            assert open_sets(host.pid) == set()
            threads = []
            for worker in workers:
                work = worker.sets[worker.group]
                assert worker.sets.keys() == open_sets(worker.pid) == {worker.group}
                assert work.as_copy > 500
                assert (work.as_writer > 0, worker.guest_requests > 0) == (host is a, host is a)
                now = written_bytes(worker.pid)
                threads.append({each for each in now if now[each] > before[worker.pid].get(each, 0)})
                print(f"host {host.name}, pid {worker.pid}, writing threads {threads[-1]}: {work}")
            assert all(threads)
            assert threads[0].isdisjoint(threads[1])
        assert [guest.connection_count for guest in guests] == [1, 1]


async def test_a_disk_moves_both_ways_under_its_guest(tmp_path):
    """The guest keeps its connection, and its changed blocks stay known."""
    async with lending_hosts(tmp_path, quiet_s=2.0) as (a, b, c, nursery):
        guest = await start_guest(a, nursery)
        (worker,), *_ = lent = [await until_workers(host, 1) for host in (a, b, c)]

        outdated = replace(await a.find(), name="another")
        with pytest.raises(HypervisorError):  # a revert needs the service, so the disk returns at full speed
            await a.call(ring.RevertRingDisk(outdated, await a.find("disk-old")))
        await eventually(lambda: has_gone(worker.pid), "the worker has gone")
        await progress(guest)

        guest.rest_s = QUIET_REST_S
        for host in (a, b, c):
            await until_workers(host, 0)
        await eventually(lambda: all(has_gone(each.pid) for (each,) in lent), "the workers have gone")
        guest.rest_s = 0.0
        await progress(guest)

        assert guest.connection_count == 1
        await check_content(a, guest)
        await check_tracking(a, guest)
        await a.until(all_current)


async def test_a_lent_disk_is_stopped_grown_taken_over_and_deleted(tmp_path):
    """An orderly stop of the service ends its worker in order too."""
    async with lending_hosts(tmp_path, lenders="ab") as (a, b, c, nursery):
        guest = await start_guest(a, nursery)
        (first,) = await until_workers(a, 1)
        await until_workers(b, 1)
        os.kill(a.pid, signal.SIGTERM)
        await eventually(lambda: has_gone(a.pid), "the service has ended")
        assert has_gone(first.pid)
        a.kill()
        await a.start()
        await until_workers(a, 1)

        connection_count = guest.connection_count
        await a.call(ring.GrowRingDisk(await a.find(), DISK_BYTES + MIB))
        await a.call(ring.Reconnect("disk"))
        await eventually(lambda: guest.connection_count > connection_count, "the guest has connected again")
        await progress(guest)

        guest.is_being_replaced = True
        await b.change(holder="b")
        guest.is_replaced = True
        await eventually(lambda: guest.refusal_count, "the old guest is refused")
        await check_content(b, guest)
        await check_tracking(c, guest)
        async with b.open() as disk:
            await disk.write(0, bytes(4096))
            await b.call(ring.FailRequests(SERVER, WAIT_S))
            with pytest.raises(HypervisorError):
                await disk.write(0, bytes(4096))
        assert (await b.call(ListProcesses()))[0].guest_requests == 0

        for disk_id in ("disk-old", "new", "disk"):
            await c.call(ring.DeleteRingDisk(disk_id))
        assert await a.find() is None
        folders = [host.directory / ring.FOLDER / first.group for host in (a, b, c)]
        await eventually(lambda: not any(map(Path.exists, folders)), "the copies are removed")


async def test_a_lent_disk_has_a_snapshot_and_its_processes_are_killed(tmp_path):
    """A snapshot leaves the worker alone, and a kill loses nothing. A disk whose workers keep dying stays in the service."""
    async with lending_hosts(tmp_path, lenders="ab") as (a, b, c, nursery):
        guest = await start_guest(a, nursery)
        (of_a_copy,) = await until_workers(b, 1)
        (worker,) = await until_workers(a, 1)
        lowest = guest.flushed
        await b.snapshot("busy")
        async with c.open("busy", "") as through_another_host:
            check_between(lowest, await read_versions(through_another_host), guest.sent, "the snapshot")
        await b.call(ring.DeleteRingDisk("busy"))
        assert await a.call(ring.CheckRingDisks((("disk", SERVER),), fresh=True)) == (DiskAccess.HELD,)
        assert [each.pid for each in await a.workers()] == [worker.pid]

        os.kill(of_a_copy.pid, signal.SIGKILL)
        await progress(guest)
        assert guest.connection_count == 1

        a.kill()
        await eventually(lambda: has_gone(worker.pid), "the worker has ended with its service")
        await a.start()
        for _ in range(DEATHS_MAX if FULL_SIZE else 1):
            (worker,) = await until_workers(a, 1)
            os.kill(worker.pid, signal.SIGKILL)
            await until_workers(a, 0)
            await progress(guest)
        await persist(lambda: a.until(all_current))
        if FULL_SIZE:
            async for _ in polls(20.0, 0.5):
                assert not await a.workers()
        await check_content(a, guest)
