"""kill -9 under load: of one process, of a proxy, of two of three replicas, and of everything at once.

Every answer is judged as it comes (see workload.py): a lost or stale write, a wrong byte, an error that retries don't cure
ends the test. `make test-all` kills everything three times, `make long` ten.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable

import pytest
import trio

from storage_node.device.device import Device
from tests.conftest import ClusterFactory
from tests.faults.workload import Worker, make_workers, token_of, until_acknowledged
from tests.support.cluster import TestCluster
from tests.support.http_client import HttpClient
from tests.support.sizes import FULL_SIZE

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(900)]
WRITES = 40
"""Acknowledged between two blows: the load is counted, not timed, so that it is the same on a busy machine."""
DEATHS = 10 if FULL_SIZE else 3


@pytest.fixture
def cluster(make_cluster: ClusterFactory) -> TestCluster:
    """One with the default shape for each test."""
    return make_cluster()


async def under_load(workers: list[Worker], hurt: Callable[[], object], rounds: int) -> None:
    """Run the workers and hurt the cluster again and again while they write; in the end read everything back."""
    stop = trio.Event()
    async with trio.open_nursery() as nursery:
        for worker in workers:
            nursery.start_soon(worker.run, stop)
        for _ in range(rounds):
            await until_acknowledged(workers, WRITES)
            await trio.to_thread.run_sync(hurt)
        await until_acknowledged(workers, WRITES)
        stop.set()
    for worker in workers:
        await worker.check_all()


async def test_any_one_storage_process_dies(cluster: TestCluster) -> None:
    """Each storage process in turn is killed under load: nothing acknowledged is lost or stale, retries cure all else."""
    workers = await make_workers(cluster)
    count = len(cluster.processes("storage"))
    victims = iter(range(count))

    def hurt() -> None:
        cluster.wait_ready()
        cluster.kill("storage", next(victims))

    await under_load(workers, hurt, count)
    await trio.to_thread.run_sync(cluster.wait_ready)


async def test_a_proxy_dies(cluster: TestCluster) -> None:
    """A proxy worker is killed under load, three times: clients see broken connections, and a retry cures them."""
    workers = await make_workers(cluster)
    assert len(cluster.processes("proxy")) == 2
    await under_load(workers, lambda: cluster.kill("proxy", 0), 3)
    await trio.to_thread.run_sync(cluster.wait_ready)


async def test_the_proxies_die_in_a_burst(cluster: TestCluster) -> None:
    """The last small writes were acknowledged before their rows. They are listed and counted, and can be deleted."""
    token, account = await trio.to_thread.run_sync(token_of, cluster)
    client = HttpClient(cluster.port, {"X-Auth-Token": token})
    box, names = f"{account}/burst", [f"{number:03}" for number in range(WRITES)]
    proxies = cluster.processes("proxy")
    assert (await client.request("PUT", box))[0] == 201
    for name in names:
        assert (await client.request("PUT", f"{box}/{name}", b"x"))[0] == 201
    for proxy in proxies:  # a request to the supervisor could outlast the burst
        os.kill(proxy.pid, signal.SIGKILL)
    await client.aclose()
    await trio.to_thread.run_sync(cluster.kill_all)
    await trio.to_thread.run_sync(cluster.start)
    client = HttpClient(cluster.port, {"X-Auth-Token": token})
    _, headers, content = await client.request("GET", box)
    assert content.decode().split() == names
    assert headers["x-container-object-count"] == headers["x-container-bytes-used"] == str(WRITES)
    for name in names:
        assert (await client.request("DELETE", f"{box}/{name}"))[0] == 204
    assert (await client.request("DELETE", box))[0] == 204
    await client.aclose()


async def test_two_of_three_replicas_are_gone(cluster: TestCluster) -> None:
    """With two of a name's three devices hanging or dead, writes land on handoffs, say so, and are read back."""
    token, account = await trio.to_thread.run_sync(token_of, cluster)
    client = HttpClient(cluster.port, {"X-Auth-Token": token}, timeout_s=60)
    box = f"{account}/degraded"
    assert (await client.request("PUT", box))[0] == 201
    names = [f"{box}/name{number}" for number in range(30)]
    for name in names:
        assert (await client.request("PUT", name, b"old"))[0] == 201
    for index in range(4):  # two zones: every name loses two of its three devices
        cluster.kill("storage", index, hold=True)
    degraded = 0
    for name in names:
        for _ in range(5):
            status, headers, _ = await client.request("PUT", name, b"new" + name.encode())
            if status == 201:
                break
        assert status == 201
        degraded += headers.get("x-ringstead-consistency") == "degraded"
    assert degraded == len(names)
    for name in names:
        status, _, content = await client.request("GET", name)
        assert (status, content) == (200, b"new" + name.encode())
    for index in range(4):
        cluster.release("storage", index)
    cluster.wait_ready()
    for name in names:
        status, _, content = await client.request("GET", name)
        assert (status, content) == (200, b"new" + name.encode())
    await client.aclose()


async def test_everything_dies_at_once_again_and_again(cluster: TestCluster) -> None:
    """After each kill -9 of all processes under load every acknowledged write reads back; at the end fsck is clean."""
    workers = await make_workers(cluster)
    for _ in range(DEATHS):
        async with trio.open_nursery() as nursery:
            for worker in workers:
                nursery.start_soon(worker.run, trio.Event())
            await until_acknowledged(workers, WRITES)
            await trio.to_thread.run_sync(cluster.kill_all)
            nursery.cancel_scope.cancel()
        for worker in workers:
            worker.interrupted()
        await trio.to_thread.run_sync(cluster.start)
        for worker in workers:
            await worker.check_all()
    await trio.to_thread.run_sync(cluster.stop)
    devices = sorted((cluster.data / "devices").iterdir())
    assert devices
    for folder in devices:
        device = Device.open(folder)
        assert device.check() == []
        device.close()
