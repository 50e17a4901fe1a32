"""When the service lends nothing, and what it does about a worker that an earlier one has left."""

import fcntl
import random
import sys
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from bench.disks.hosts import MIB, WAIT_S, all_current
from ringstead.services.ring_disks import _worker_settings
from ringstead.settings.cluster_key import load_wire_key, make_cluster_key
from ringstead.settings.config import ComputeConfig
from ringstead.settings.wire_tls import client_context, server_context
from scheduler.drivers.replication import CopyState
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks.network import Sockets
from scheduler.libvirt.ring_disks.settings import WorkerSettings
from scheduler.libvirt.ring_disks.workers import lender, policy, process
from scheduler.libvirt.ring_disks.workers.calls import ListProcesses
from scheduler.libvirt.wire import Access
from tests.scheduler.libvirt.ring_disks.services import services
from tests.support.listed_nodes import ListedNodes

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


@asynccontextmanager
async def with_a_lent_disk(tmp_path, key_file, access):
    """Three hosts, of which the first has lent `disk` to a real worker. Yields that host and the disk's set."""
    async with services(tmp_path, access=access) as (a, _, _):
        config = ComputeConfig(host_name="a", data_dir=a.folder, cluster_key_file=key_file, ring_busy_requests=1)
        await restart_with(a, _worker_settings(config))
        await a.create()
        async with a.open() as disk:
            await write_until(disk, lambda: a.service.node.borrowers)
            yield a, next(iter(a.service.node.borrowers))


async def test_a_worker_shuts_a_revoked_node_out(tmp_path):
    """Its open connection to the lent copy ends, and it gets no new one."""
    nodes = ListedNodes(tmp_path)
    nodes.store(nodes.open.closed())
    make_cluster_key(nodes.key_file(1))
    key = load_wire_key(nodes.key_file(1))
    own, rightful, revoked = (Access(key, client_context(f), server_context(f)) for f in map(nodes.key_file, (1, 2, 3)))
    async with with_a_lent_disk(tmp_path, nodes.key_file(1), own) as (a, group):
        pipe = await Sockets(revoked, lambda sr: None).connect(a.address, group)
        assert group not in a.service.sockets.work()
        nodes.store(nodes.open.closed().without(3, is_revoked=True), [1])
        with trio.fail_after(WAIT_S), pytest.raises(OSError, match=r"closed|reset|EOF"):
            await pipe.receive_exactly(1)
        pipe.close()
        with pytest.raises(OSError):  # noqa: PT011
            await Sockets(revoked, lambda sr: None).connect(a.address, group)
        (await Sockets(rightful, lambda sr: None).connect(a.address, group)).close()


async def test_a_worker_follows_the_configuration_and_scrubs_within_the_hosts_rate(tmp_path, monkeypatch):
    make_cluster_key(key_file := tmp_path / "cluster.key")
    async with with_a_lent_disk(tmp_path, key_file, Access(load_wire_key(key_file))) as (a, group):
        node = a.service.node
        wait_for_turn = node.pace.wait_for_turn
        booked = []

        async def book(size_bytes):
            booked.append(size_bytes)
            await wait_for_turn(size_bytes)

        monkeypatch.setattr(node.pace, "wait_for_turn", book)
        await a.configure(repair_bytes_per_s=100 * MIB)
        await a.call(ring.ScrubRingDisk("disk"))
        await a.until(lambda found: found.scrubbed_s)
        assert sum(booked) >= len(DATA)
        assert (list(node.borrowers), node.opened) == ([group], {})
