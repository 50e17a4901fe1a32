"""Where empty replacements are a majority, nothing is concluded from their answers until the operator decides."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from proxy.monitoring.health.asking import ask_statistics
from proxy.store.bodies.owners import Use, use_of
from proxy.store.model import NoSuchObject, Unavailable
from proxy.store.replicas.loss import accept_loss, lost_fillings
from proxy.store.replicas.newest import find_certainly
from proxy.store.replicas.quorum import write
from proxy.store.replicas.upload import Upload
from proxy.store.writes.part_owners import find_settled
from replicator.daemons.reclaimer import Reclaimer, ReclaimSettings
from replicator.daemons.replicator import Replicator, ReplicatorSettings
from storage_node.device.device import Device
from storage_node.timestamp import Clock
from storage_node.wire.operations import CheckProgress, DeleteObject, ForgetObject, GetObject, PutObject
from storage_node.wire.remembered import is_old_copy, is_replacement
from tests.replicator.fleet import NOW_US, Fleet, at, fleet_of, ring_of
from tests.support.bodies import ACCOUNT, BUCKET, MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.fragment_daemons import DaemonNode, daemon_node
from tests.support.small_cluster import Node, SmallCluster, small_cluster

KEY = b"/AUTH_test/coded/o"


@asynccontextmanager
async def unmounted(count: int) -> AsyncIterator[tuple[SmallCluster, DaemonNode, list[Node]]]:
    """A coded object whose record is only on `count` disks, which were replaced. Each former disk is at `.away`."""
    async with small_cluster(local=False) as small:
        await make_bucket(small)
        primaries = small.primaries(KEY)
        nodes, missed = primaries[:count], primaries[count:]
        await put(small, b"o", some_bytes(MIB, 1))
        name_hash = small.cluster.place(KEY).hash
        for node in missed:
            client = small.cluster.replicas[node.ring_device.id].client
            while (entry := (await client.call(GetObject(name_hash, KEY, False))).entry) is None:
                await trio.sleep(0.01)
            await client.call(ForgetObject(name_hash, KEY, entry.timestamp, entry.meta_timestamp))
        await small.stop(*nodes)
        for node in nodes:
            node.path.rename(node.path.with_suffix(".away"))
            Device.create(node.path, node.ring_device.name, replacement=True)
        await small.start(*nodes)
        async with daemon_node(small) as daemons:
            for _ in range(3):
                await daemons.replicator.run_round()
            yield small, daemons, nodes


@pytest.mark.medium
@pytest.mark.parametrize("count", [3, 2], ids=["all", "all but one that missed the write"])
async def test_nothing_is_freed_or_written_until_the_disks_are_back(count: int) -> None:
    """The record is not reported missing, its body stays, and the object is whole when the disks are mounted again."""
    async with unmounted(count) as (small, daemons, nodes):
        assert all(node.device.filling for node in nodes)
        assert await use_of(daemons.cluster, all_fragments(small)[0]) is Use.UNKNOWN
        for find in (find_certainly, find_settled):
            for cluster in (small.cluster, daemons.cluster):  # over the wire, and from the disks
                with pytest.raises(Unavailable):
                    await find(cluster, KEY)
        placement = small.cluster.place(KEY)
        assert not (await write(small.cluster, placement, DeleteObject(placement.hash, KEY, at(0)))).applied
        with pytest.raises(Unavailable, match="lost"):
            await Upload(small.cluster, placement).open()

        await small.stop(*nodes)
        for node in nodes:
            shutil.rmtree(node.path)
            node.path.with_suffix(".away").rename(node.path)
        await small.start(*nodes)
        assert await get(small, b"o") == some_bytes(MIB, 1)


async def test_no_write_slips_in_when_replacements_connect() -> None:
    """The partition is lost from the moment in which most of its devices count as connected."""
    async with small_cluster(local=False) as small:
        nodes, placement = small.primaries(KEY), small.cluster.place(KEY)
        await small.stop(*nodes)
        lost: list[bool] = []
        notify = small.cluster.connectivity.notify

        def poll() -> None:
            if placement.suffices(one for one in placement.primaries if one.reachable):
                lost.append(placement.lost)
            notify()

        for node in nodes:
            shutil.rmtree(node.path)
            Device.create(node.path, node.ring_device.name, replacement=True)
        small.cluster.connectivity.notify = poll
        await small.start(*nodes)
        assert set(lost) == {True}


@pytest.mark.medium
async def test_an_accepted_loss_ends_the_filling() -> None:
    """The devices are compared first. Then the object is missing, and its body is unused."""
    async with unmounted(3) as (small, daemons, nodes):
        fillings = lost_fillings(small.cluster, await ask_statistics(small.cluster))
        assert fillings.keys() == {node.ring_device.id for node in nodes}
        await accept_loss(small.cluster, fillings)
        assert all(node.device.filling for node in nodes)
        with trio.fail_after(30):
            while await use_of(daemons.cluster, all_fragments(small)[0]) is not Use.UNNAMED:
                await daemons.replicator.run_round()
                await trio.sleep(0.05)
        with pytest.raises(Unavailable, match="not recorded"):
            await accept_loss(small.cluster, fillings)
        await ask_statistics(small.cluster)
        await make_bucket(small)
        with pytest.raises(NoSuchObject):
            await small.store.head_object(ACCOUNT, BUCKET, b"o")


async def replace(fleet: Fleet, numbers: list[int]) -> None:
    await fleet.stop(*numbers)
    for number in numbers:
        shutil.rmtree(fleet.served[number].path)
        Device.create(fleet.served[number].path, fleet.served[number].name, replacement=True)
    await fleet.start(*numbers)
    await fleet.peers.remember()


async def test_handoffs_and_tombstones_stay() -> None:
    """The former disks have neither. The remaining primary's data is copied all the same."""
    async with fleet_of(4) as fleet:
        *replaced, remaining = fleet.primaries(KEY)
        (handoff,) = fleet.others(KEY)
        await replace(fleet, replaced)
        fleet.apply(remaining, DeleteObject(fleet.hash(KEY), KEY, at(1)))
        await fleet.replicator.run_round()
        await Reclaimer(fleet.peers, ReclaimSettings(age_s=0.0), now_us=lambda: NOW_US).run_pass()
        assert all(fleet.entry(number, KEY).deleted for number in replaced)
        fleet.apply(handoff, PutObject(fleet.hash(KEY), KEY, at(2), b"", b"data"))
        for _ in range(2):
            await fleet.replicator.run_round()
        assert fleet.entry(handoff, KEY) is not None


async def test_a_move_waits_for_a_lost_partition() -> None:
    """Its new primaries would say that it is empty."""
    async with fleet_of(4) as fleet:
        moved: list[int] = []
        settings = ReplicatorSettings(settle_s=0.0, move_s_min=0.0)
        replicator = Replicator(fleet.peers, Clock(7), settings, on_moved=moved.append)
        await replace(fleet, [0, 1, 2])
        fleet.peers.adopt((ring_of(3, epoch=2), fleet.ring), fleet.local_devices())
        for _ in range(3):
            await replicator.run_round()
        assert not moved


def test_a_replacement_that_is_restored_stays_one(tmp_path) -> None:
    """So does the folder under a mount point, when its disk is missing a second time."""
    Device.create(tmp_path / "other", "d")
    Device.create(tmp_path / "d", "d", replacement=True)
    other, device = Device.open(tmp_path / "other"), Device.open(tmp_path / "d")
    device.read(CheckProgress(other.statistics().progress))
    assert is_old_copy(device.filling)
    assert is_replacement(device.filling)
    other.close()
    device.close()
