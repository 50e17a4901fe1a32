"""Disk services as real processes with TLS and encryption, which are killed, frozen, cut off, or out of space.

A kill leaves the page cache alone. Lost and torn writes are the simulator's part.
"""

from __future__ import annotations

import hashlib
import math
import os
import shutil
import signal
import subprocess
import tempfile
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count, product
from pathlib import Path
from random import Random

import pytest
import trio

from bench.disks.hosts import MIB, SERVER, WAIT_S, all_current, three_hosts
from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.replication import CopyState
from scheduler.libvirt.calls import ring
from tests.scheduler.libvirt.ring_disks.checking_guest import (
    BLOCK_COUNT,
    DISK_BYTES,
    Guest,
    check_between,
    read_versions,
)
from tests.support import namespaces
from tests.support.sizes import FULL_SIZE

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KINDS = list(product(("kill", "freeze", "cut"), ("copy", "writer", "takeover", "all")))
"""What happens, and to whom. `takeover` hits the writer's host too, and another host takes the disk meanwhile."""
WORKER_KINDS = [("kill", "copy's worker"), ("kill", "writer's worker")]
USUAL_FAULTS = [
    ("kill", "writer's worker"),
    ("freeze", "copy"),
    ("cut", "takeover"),
    ("kill", "all"),
    ("freeze", "takeover"),
]
CALM_FAULTS = WORKER_KINDS + [(action, "copy") for action in ("kill", "freeze", "cut")] * 2
"""The long run begins with these. Later a disk seldom has three current copies, and only then is the pause bounded."""
PAUSE_S_MAX = 5.0
BUSY_REQUESTS = 30
"""So low that the guest gets workers on all hosts whenever its copies are current."""
WORKER_S_MAX = 20.0
SNAPSHOTS_PER_KEY = 10
KEYS_MIN = 5
NAMED_LAYERS, UNMERGED_LAYERS_MAX = 2, 3
"""Those of the disk and its last snapshot, and how many more may wait. A host merges one layer a second at best."""
FULL = "its file system is full"


@pytest.fixture
def folder(tmp_path):
    """With a short path, for sockets. The services' logs are kept in `tmp_path`."""
    if reason := namespaces.missing():
        pytest.skip(reason)
    with tempfile.TemporaryDirectory(prefix="rs-", dir="/tmp") as made:
        yield Path(made)
        logs = [shutil.copy(log, tmp_path / f"{log.parent.name}.log") for log in Path(made).glob("*/service.log")]
    assert not [log for log in logs if "Traceback" in log.read_text()]


def digest_of(file):
    """Return a digest of a file without its last zeros. A copy that stores its stamps extends its files with holes."""
    return hashlib.sha256(file.read_bytes().rstrip(b"\0")).hexdigest()


async def eventually(condition, what):
    with trio.move_on_after(WAIT_S):
        while not condition():
            await trio.sleep(0.02)
    assert condition(), f"waited in vain until {what}"


async def persist(attempt):
    """Repeat a call while faults keep it from succeeding."""
    deadline_s = trio.current_time() + WAIT_S
    while True:
        try:
            return await attempt()
        except (HypervisorError, OSError):
            if trio.current_time() > deadline_s:
                raise
        await trio.sleep(0.1)


class FaultRun:
    """One disk, its guest, and the faults."""

    def __init__(self, hosts, random, nursery):
        self.hosts, self.holder, self._random, self._nursery = hosts, hosts.all[0], random, nursery
        self.pauses_s = defaultdict(list)
        self.snapshot_count = 0
        self.key_count = 0
        self.is_ending = False
        self._versions = count(1)
        self._acknowledged_s, self._pause_s = trio.current_time(), 0.0

    async def start_guest(self):
        """On the holder. Returns the versions that it finds."""
        found = await persist(self.read)
        export = await persist(lambda: self.holder.call(ring.ExportRingDisk("disk", SERVER)))
        self.guest = Guest(export, found, self._versions, self._random, self._acknowledged)
        self._nursery.start_soon(self.guest.run)
        return found

    async def read(self, disk_id="disk", server_id=SERVER):
        async with self.holder.open(disk_id, server_id) as client:
            return await read_versions(client)

    def _acknowledged(self):
        now_s = trio.current_time()
        self._acknowledged_s, self._pause_s = now_s, max(self._pause_s, now_s - self._acknowledged_s)

    async def progress(self):
        """Wait for more flushes than can have been in flight."""
        wanted = self.guest.flush_count + 10
        await eventually(lambda: self.guest.flush_count >= wanted, "the guest goes on")

    async def take_snapshots(self):
        """Each must have what was flushed before it, and nothing that was written after it. Two exist at most.

        Now and then the disk gets a new key, so that faults meet conversions too.
        """
        while not self.is_ending:
            name, lowest = f"snapshot-{self.snapshot_count}", self.guest.flushed
            await persist(lambda: self._snapshot_once(name))  # noqa: B023
            highest = [next(self._versions)] * BLOCK_COUNT
            await trio.sleep(self._random.uniform(0, 2))
            check_between(lowest, await persist(lambda: self.read(name, "")), highest, name)  # noqa: B023
            await self.delete(f"snapshot-{self.snapshot_count - 1}")
            await self._await_layers(NAMED_LAYERS + UNMERGED_LAYERS_MAX)
            if self.snapshot_count >= self.key_count * SNAPSHOTS_PER_KEY:
                await self._await_layers(NAMED_LAYERS)  # the last conversion is over
                await self._change_key()
            self.snapshot_count += 1
        await self.delete(f"snapshot-{self.snapshot_count - 1}")

    async def _await_layers(self, most):
        """Wait until merges have left the holder's copy with at most so many layers, or the run ends."""
        async for _ in polls(math.inf, 0.1):
            if self.is_ending or sum(file.suffix == ".data" for file in self.holder.files()) <= most:
                return

    async def _snapshot_once(self, name):
        """Look first, as an agent does: an earlier attempt may have lost only its answer."""
        if await self.holder.find(name) is None:
            await self.holder.snapshot(name)

    async def _change_key(self):
        try:
            await self.holder.call(ring.EncryptRingDisk("disk", new_key=True))
        except (HypervisorError, OSError) as error:  # as while the last conversion runs
            print("no new key:", error)
        else:
            self.key_count += 1

    async def delete(self, disk_id):
        await persist(lambda: self.holder.call(ring.DeleteRingDisk(disk_id)))

    async def fault(self, action, target, repair_s_max):
        """Cause it, and heal it. The fault of a copy first waits that long for three current copies."""
        random, old = self._random, self.guest
        other = random.choice([host for host in self.hosts.all if host is not self.holder])
        if target.endswith("worker"):
            await self._kill_worker(other if target == "copy's worker" else self.holder, target, repair_s_max)
            return
        victims = {"copy": [other], "all": self.hosts.all}.get(target, [self.holder])
        with trio.move_on_after(repair_s_max if target == "copy" else 0.0) as waiting:
            await self.holder.until(all_current)
        self._pause_s = old.longest_wait_s = 0.0
        for host in victims:
            {"kill": host.kill, "freeze": host.freeze, "cut": lambda: self.hosts.cut(host)}[action]()  # noqa: B023
        if target == "takeover":
            found = await self._take_over(other)
        is_during_repair = target == "copy" and waiting.cancelled_caught
        if target in ("copy", "takeover") and not is_during_repair:
            await self.progress()
        else:  # the guest may have to wait; a few of these outlast the hosts' patience with each other
            await trio.sleep(random.choices((0.2, 0.8, 3.5), (3, 3, 1))[0])
        async with trio.open_nursery() as nursery:
            for host in victims:
                nursery.start_soon(self._heal, action, host)
        if target == "takeover":
            refusal_count = old.refusal_count
            await eventually(lambda: old.refusal_count > refusal_count, "the old guest is refused")
            old.scope.cancel()
            check_between(old.flushed, found, old.sent, "after a takeover")
        await self.progress()
        self.pauses_s[f"{action} {target}{' during a repair' * is_during_repair}"].append(self._pause_s)
        names = "".join(host.name for host in victims)
        print(f"hit {names}, paused {self._pause_s:.1f} s, longest request {old.longest_wait_s:.1f} s")

    async def _kill_worker(self, host, target, repair_s_max):
        """Kill a host's worker, if it gets one in time. It gets none after too many deaths, or during a long repair."""
        async for _ in polls(max(WORKER_S_MAX, repair_s_max), 0.1):
            for worker in await host.workers():
                self._pause_s = 0.0
                with suppress(ProcessLookupError):
                    os.kill(worker.pid, signal.SIGKILL)
                await self.progress()
                self.pauses_s[f"kill {target}"].append(self._pause_s)
                print(f"hit {host.name}, paused {self._pause_s:.1f} s")
                return
        print("there is none")

    async def _take_over(self, host):
        self.guest.is_being_replaced = True
        await persist(lambda: host.change(holder=host.name))
        self.guest.is_replaced, self.holder = True, host
        return await self.start_guest()

    async def _heal(self, action, host):
        if action == "kill":
            await host.start()
        elif action == "freeze":
            host.freeze(is_frozen=False)
        else:
            self.hosts.cut(host, is_cut=False)

    def report(self):
        """Only the loss of one of three current copies has a bound. The other pauses include the fault's own length."""
        lines = [f"{self.snapshot_count} snapshots and {self.key_count} new keys; the longest pause of the guest:"]
        for kind, pauses_s in sorted(self.pauses_s.items()):
            bound = f"; the bound is {PAUSE_S_MAX:.0f} s" * kind.endswith("copy")
            lines.append(f"  {kind:28}{max(pauses_s):5.1f} s in {len(pauses_s)} faults{bound}")
        return "\n".join(lines)


@pytest.mark.timeout(3600)
async def test_no_flushed_block_is_lost(folder, request):
    """Nor does an old holder write after a takeover, and after healing all copies are equal."""
    print("seed", seed := int.from_bytes(os.urandom(4), "big"))
    random = Random(seed)
    faults = (
        CALM_FAULTS + random.sample((KINDS + WORKER_KINDS) * 14, 200 - len(CALM_FAULTS)) if FULL_SIZE else USUAL_FAULTS
    )
    with three_hosts(folder, tls=True, apart=True) as hosts:
        for host in hosts.all:
            host.set(ring_busy_requests=BUSY_REQUESTS, ring_quiet_s=3.0)
        await hosts.start(encrypts=True)
        await hosts.all[0].create(size_bytes=DISK_BYTES)
        async with trio.open_nursery() as guests:
            run = FaultRun(hosts, Random(seed), guests)
            await run.start_guest()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run.take_snapshots)
                for number, fault in enumerate(faults):
                    print(f"{datetime.now(UTC):%T} fault {number}, holder {run.holder.name}:", *fault, end=", ")
                    await run.fault(*fault, WAIT_S if number < len(CALM_FAULTS) else random.choice((0.2, 3.0)))
                run.is_ending = True
            run.guest.scope.cancel()
        with request.getfixturevalue("capsys").disabled():  # asked for earlier, it would hide the progress from `-s`
            print(f"\n{len(faults)} faults, {run.report()}")
        assert run.pauses_s["kill writer's worker"]
        assert run.key_count >= KEYS_MIN or not FULL_SIZE, "merges or conversions have stalled under the faults"
        check_between(run.guest.written, await run.read(), run.guest.sent, "at the end")
        await run.holder.until(all_current)
        await eventually(lambda: all(len(host.files()) == 1 for host in hosts.all), "the layers are merged")
        files = [host.files()[0] for host in hosts.all]
        print("the copies' sizes:", [file.stat().st_size for file in files])
        assert len(set(map(digest_of, files))) == 1


@pytest.fixture
def small_store(folder):
    """Host c's storage directory is a file system of 8 MiB."""
    (directory := folder / "c/disks").mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "ringstead-test", directory], check=True)
    yield
    subprocess.run(["umount", "--lazy", directory], check=True)


async def test_a_full_copy_fails_and_catches_up(folder, small_store):
    """The guest goes on, a disk can be deleted although the store is full, and the room lets the other copy catch up."""
    data = os.urandom(5 * MIB)

    def is_full(replication):
        return (replication.copies[2].state, replication.copies[2].problem) == (CopyState.FAILED, FULL)

    with three_hosts(folder, tls=True) as hosts:
        await hosts.start()
        a, _, c = hosts.all
        for name in ("other", "disk"):
            await a.create(name)
        async with a.open("other") as other, a.open() as disk:
            for guest, offset in ((other, 0), (disk, 0), (other, len(data))):
                await guest.write(offset, data)
                await guest.flush()
                assert await guest.read(offset, len(data)) == data
            await a.until(is_full)
            await a.until(is_full, "other")
            await a.call(ring.DeleteRingDisk("other"))
            await a.until(all_current)
        await eventually(lambda: all(len(host.files()) == 1 for host in hosts.all), "the deleted disk's files are gone")
        assert c.files()[0].read_bytes() == data
