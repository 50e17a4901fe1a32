"""When the service lends nothing, and what it does about a worker that an earlier one has left."""

import fcntl
import random
import sys
from dataclasses import replace

import pytest
import trio

from bench.disks.hosts import MIB, WAIT_S, all_current
from ringstead.services.ring_disks import _worker_settings
from ringstead.settings.cluster_key import load_wire_key, make_cluster_key
from ringstead.settings.config import ComputeConfig
from scheduler.drivers.replication import CopyState
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.settings import WorkerSettings
from scheduler.libvirt.ring_disks.workers import lender, policy, process
from scheduler.libvirt.ring_disks.workers.calls import ListProcesses
from scheduler.libvirt.wire import Access
from tests.scheduler.libvirt.ring_disks.services import services

DATA = random.Random(1).randbytes(4096)
pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("short_waits")]


@pytest.fixture(autouse=True)
def short_rounds(monkeypatch):
    monkeypatch.setattr(lender, "_ROUND_S", 0.05)
    monkeypatch.setattr(policy, "BUSY_S", 0.05)


async def restart_with(host, workers):
    await host.stop()
    host.settings = replace(host.settings, workers=workers)
    await host.start()


async def write_until(disk, condition):
    with trio.fail_after(WAIT_S):
        while not condition():
            await disk.write(0, DATA)


async def test_no_worker_starts_before_format_5_and_one_that_fails_does_no_harm(tmp_path):
    """Release 0.4 could not reach a lent copy."""
    started = tmp_path / "started"
    command = (sys.executable, "-c", f"open({str(started)!r}, 'w')")
    async with services(tmp_path, checksums=False) as (a, b, c):
        await restart_with(a, WorkerSettings(command, {}, lambda: True, 2, busy_per_s=1, quiet_s=60))
        await a.create()
        lent = a.service.lender
        async with a.open() as disk:
            await write_until(disk, lambda: any(load.busy_s > 10 * policy.BUSY_S for load in lent._loads.values()))
            assert not (a.folder / ring.FOLDER / process.FOLDER).exists()
            for host in (a, b, c):
                await host.configure(checksums=True)
            await write_until(disk, lambda: lent._setbacks)
            assert started.exists()
            assert await disk.read(0, len(DATA)) == DATA


async def test_a_worker_with_other_code_gets_no_disk(tmp_path):
    """A package may have replaced the files since the service has started."""
    make_cluster_key(key_file := tmp_path / "cluster.key")
    asked = []
    async with services(tmp_path, access=Access(load_wire_key(key_file))) as (a, _, _):
        config = ComputeConfig(host_name="a", data_dir=a.folder, cluster_key_file=key_file, ring_busy_requests=1)
        workers = _worker_settings(config)
        assert workers.has_same_code()
        await restart_with(a, replace(workers, has_same_code=lambda: bool(asked.append(True))))
        await a.create()
        async with a.open() as disk:
            await write_until(disk, lambda: a.service.lender._setbacks)
            assert asked
            (service,) = await a.call(ListProcesses())
            assert service.sets


async def test_a_hung_worker_keeps_only_its_copy_from_the_next_service(tmp_path):
    """The guest goes on with the other copies. That one is neither written nor removed, and catches up when it is free."""
    async with services(tmp_path) as (a, _, _):
        for name in ("disk", "other"):
            await a.create(name)
        async with a.open() as disk:
            await disk.write(0, DATA)
        group, _ = await a.service.node.get("disk")
        await a.stop()
        (folder := a.folder / ring.FOLDER / process.FOLDER).mkdir()
        copy = a.directory / ring.FOLDER / group.id
        before = {path: path.stat().st_mtime_ns for path in copy.iterdir()}
        with (folder / f"{group.id}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            await a.start()
            async with a.open() as disk:
                await disk.write(MIB, DATA)
                await disk.flush()
            await a.until(all_current, "other")
            await a.until(lambda found: found.copies[0].state is CopyState.FAILED)
            store = a.service.node.stores[a.sr]
            assert not await trio.to_thread.run_sync(store.remove, store.status(group.id))
            assert {path: path.stat().st_mtime_ns for path in copy.iterdir()} == before
        await a.until(all_current)
        assert not list(folder.iterdir())
