"""A 4+2 bucket on six devices loses a whole zone, with its data, while clients upload; later it loses another.

Every answer is judged as it comes (see workload.py). Redundancy is read from the devices' directories.
"""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path

import pytest
import trio

from proxy.store.entry import object_info
from storage_node.device.files.disk import RealDisk
from storage_node.device.files.identity import read_filling
from storage_node.fragments import BODY_ID_BYTES
from storage_node.wire.operations import SMALL_BYTES_MAX, Space
from tests.conftest import ClusterFactory
from tests.faults.devices import contents
from tests.faults.workload import Worker, make_workers, until_acknowledged
from tests.support.cluster import TestCluster
from tests.support.live_files import remove_at_once
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(900)]
WRITES = 60
WIDTH = 6


def folders(cluster: TestCluster) -> list[Path]:
    """The devices' directories, zone after zone."""
    return [cluster.data / "devices" / one.name.removeprefix("storage-") for one in cluster.processes("storage")]


def destroy(cluster: TestCluster, zone: range) -> None:
    """kill -9 of these storage processes, and the loss of their disks."""
    for index in zone:
        cluster.kill("storage", index, hold=True)
    for index in zone:
        remove_at_once(folders(cluster)[index])


def replace(cluster: TestCluster, zone: range) -> None:
    """Start them again, on empty disks."""
    for index in zone:
        cluster.ringstead("device", "replace", folders(cluster)[index].name)
        cluster.release("storage", index)


def is_filled(folder: Path) -> bool:
    """Until then a new disk's word that an object does not exist counts for nothing."""
    return not read_filling(RealDisk(), str(folder))


def fragments(cluster: TestCluster) -> dict[bytes, set[tuple[Path, int]]]:
    """By body: the directory and the index of each fragment."""
    found = defaultdict(set)
    for folder in folders(cluster):
        for _, hash_, _ in contents(folder, (Space.FRAGMENT,)):
            found[hash_[:BODY_ID_BYTES]].add((folder, hash_[-1]))
    return dict(found)


def lacking(cluster: TestCluster, container: str) -> list[bytes]:
    """The objects without three equal records, and the large ones without six different fragments on six devices."""
    bodies, records = fragments(cluster), defaultdict(list)
    for folder in folders(cluster):
        for (_, _, key), entry in contents(folder, (Space.OBJECT,)).items():
            if key.startswith(container.removeprefix("/v1").encode()):
                records[key].append(entry)

    def is_whole(entries: list) -> bool:
        if entries != entries[:1] * 3:
            return False
        if entries[0].deleted or (info := object_info(entries[0])).size_bytes <= SMALL_BYTES_MAX:
            return True
        held = bodies.get(info.storage.body.id, ()) if info.storage.body else ()
        return len({folder for folder, _ in held}) == len({index for _, index in held}) == WIDTH

    assert records
    return [key for key, entries in records.items() if not is_whole(entries)]


async def read_everything(workers: list[Worker]) -> None:
    async with trio.open_nursery() as nursery:
        for worker in workers:
            nursery.start_soon(worker.check_all)


async def test_a_zone_is_wiped_during_uploads(make_cluster: ClusterFactory) -> None:
    """No acknowledged byte is lost, writes go on, redundancy returns by itself, and deletion leaves no fragment."""
    cluster = make_cluster()
    assert [folder.name[:2] for folder in folders(cluster)] == ["z1", "z1", "z2", "z2", "z3", "z3"]
    first_zone, second_zone = range(2), range(2, 4)
    cluster.ringstead("storage-policy", "create", "coded", "--ec", "4+2")
    workers = await make_workers(cluster, "coded")
    container = workers[0].container

    stop = trio.Event()
    async with trio.open_nursery() as nursery:
        for worker in workers:
            nursery.start_soon(worker.run, stop)
        await until_acknowledged(workers, 2 * WRITES)
        assert await trio.to_thread.run_sync(fragments, cluster)
        await trio.to_thread.run_sync(destroy, cluster, first_zone)
        await until_acknowledged(workers, WRITES)
        stop.set()
    await read_everything(workers)

    replace(cluster, first_zone)
    until(lambda: not lacking(cluster, container), lambda: (lacking(cluster, container), cluster.logs()), poll_s=0.5)
    until(lambda: all(map(is_filled, folders(cluster))), cluster.logs)
    destroy(cluster, second_zone)
    await read_everything(workers)

    replace(cluster, second_zone)
    for worker in workers:
        for name in worker.names:
            await worker.delete(name)
    until(lambda: not fragments(cluster), lambda: (fragments(cluster), cluster.logs()), poll_s=0.5)
