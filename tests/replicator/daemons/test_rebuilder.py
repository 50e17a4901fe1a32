"""The rebuilder, and the auditor's repair of fragments, over real devices."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import pytest
import trio

from proxy.store.bodies import group_repair, survey
from proxy.store.bodies.fragments import Fragment, find_fragments, remove_fragments
from proxy.store.bodies.rewriting import carry_out
from proxy.store.model import Unavailable
from proxy.store.policies.body import UNIT_BYTES
from proxy.store.policies.repair_plan import Copy, RepairPlan
from replicator.daemons.rebuilder import RebuildMeter
from ring.builder.new_ring import build_ring
from ring.layouts import BODY_WEIGHT_KEY, Layout, left_without_a_zone
from ring.moves import MoveOrders
from ring.ring import Ring
from storage_node.fragments import fragment_key
from storage_node.wire.client import DeviceClient, PutBlobHeader
from storage_node.wire.operations import GetDigests, ListEntries, Space, Status
from tests.support.bodies import MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.fragment_daemons import AT_ONCE, DaemonNode, all_at_home, daemon_node, places, settings, wipe
from tests.support.small_cluster import Node, SmallCluster, ring_devices, small_cluster


async def fill(small: SmallCluster, count: int = 4, size_bytes: int = MIB + 77) -> dict[bytes, bytes]:
    await make_bucket(small)
    objects = {b"o%d" % number: some_bytes(size_bytes, number) for number in range(count)}
    for name, data in objects.items():
        await put(small, name, data)
    return objects


async def assert_readable(small: SmallCluster, objects: dict[bytes, bytes]) -> None:
    for name, data in objects.items():
        assert await get(small, name) == data


async def test_a_wiped_zone_is_rebuilt_from_k_fragments():
    """Both lost fragments of a body come from one read of K others, keep its timestamp, and can stand in for others."""
    async with small_cluster(local=False) as small:
        objects = await fill(small)
        before = places(small), {(one.body.id, one.timestamp) for one in all_fragments(small)}
        fragment_bytes = all_fragments(small)[0].body.fragment_bytes
        await wipe(small, small.nodes[0], small.nodes[3])
        async with daemon_node(small) as node:
            await node.rebuilder.run_round()
            figures = node.rebuilder.statistics()
            await node.replicator.run_round()
        assert (figures.rebuilt, figures.moved, figures.degraded, figures.backlog) == (8, 0, 0, 0)
        assert (figures.read_bytes, figures.written_bytes) == (4 * 4 * fragment_bytes, 8 * fragment_bytes)
        assert all_at_home(small)
        assert (places(small), {(one.body.id, one.timestamp) for one in all_fragments(small)}) == before
        await small.stop(small.nodes[1], small.nodes[4])
        await assert_readable(small, objects)


def ring_with(devices, epoch: int = 2) -> Ring:
    return build_ring(devices, part_power=6, replicas=3, seed=5, epoch=epoch)


def homes_of(small: SmallCluster, body_id: bytes) -> list[Node]:
    return [small.nodes[device.id] for device in small.cluster.groups.home(int.from_bytes(body_id[:2], "big"))]


async def store_copy(small: SmallCluster, source: Fragment, device: int) -> None:
    """Put a second copy of a fragment on a device."""
    hash_, key = source.body.fragment_hash(source.number), fragment_key(source.record_key)
    opened = small.nodes[source.replica.device.id].device.open_read(hash_, key)
    write = await small.cluster.replicas[device].client.open_write()
    await write.send(opened.read(0, source.body.fragment_bytes))
    opened.close()
    assert (
        await write.commit(PutBlobHeader(hash_, key, source.timestamp, source.body.pack()))
    ).status == Status.APPLIED


def questions_of(node: DaemonNode, monkeypatch) -> list:
    """All that a node asks the devices' processes from now on."""
    asked, submit = [], DeviceClient.submit
    ours = [replica.client for replica in node.cluster.replicas.values()]

    def noting(client, operation, *arguments, **options):
        if client in ours and isinstance(operation, (GetDigests, ListEntries)):
            asked.append(operation)
        submit(client, operation, *arguments, **options)

    monkeypatch.setattr(DeviceClient, "submit", noting)
    return asked


async def test_a_round_over_a_healthy_cluster_asks_each_device_once(monkeypatch):
    """It lists nothing, and a device of an earlier protocol is not asked at all."""
    async with small_cluster() as small, daemon_node(small) as node:
        await fill(small)
        await node.rebuilder.run_round()
        asked = questions_of(node, monkeypatch)
        await node.rebuilder.run_round()
        assert asked == [GetDigests(Space.FRAGMENT, 0, 0, 6)] * 6
        for replica in node.cluster.replicas.values():
            replica.client.version = 3
        await node.rebuilder.run_round()
        await node.collector.sweep()
        assert len(asked) == 6


async def test_a_large_group_is_narrowed_down_by_digests(monkeypatch):
    """The one damaged body of a group is found without listing all the others."""
    monkeypatch.setattr(survey, "PAGE", 2)
    monkeypatch.setattr(Layout, "groups", property(lambda _: range(5 << 10, (5 << 10) + 1)))
    async with small_cluster() as small, daemon_node(small) as node:
        await fill(small, 12)
        await remove_fragments(all_fragments(small)[:1])
        asked = questions_of(node, monkeypatch)
        await node.rebuilder.run_round()
        assert all_at_home(small)
        assert len({question for question in asked if isinstance(question, ListEntries)}) <= 6


async def test_bodies_with_the_least_redundancy_come_first(monkeypatch):
    """Whatever their groups; a paused rebuilder only counts them."""
    order = []

    async def noting(cluster, plan, *arguments):
        order.append(plan.redundancy)
        await carry_out(cluster, plan, *arguments)

    monkeypatch.setattr(group_repair, "carry_out", noting)
    async with small_cluster() as small, daemon_node(small) as node:
        await fill(small, 7)
        for body_id, lost_count in zip(places(small), (1, 2, 1, 2, 1, 2, 3), strict=True):
            await remove_fragments((await find_fragments(small.cluster, body_id))[:lost_count])
        node.rebuilder.daemon().pause()
        await node.rebuilder.run_round()
        figures = node.rebuilder.statistics()
        assert (figures.backlog, figures.degraded, figures.critical, figures.unreadable, order) == (7, 7, 3, 1, [])
        node.rebuilder.daemon().resume()
        await node.rebuilder.run_round()
        assert order == [0, 0, 0, 1, 1, 1]
        assert (node.rebuilder.statistics().degraded, node.rebuilder.statistics().unreadable) == (1, 1)


async def test_a_device_that_is_wiped_again_is_rebuilt_again():
    """The same digests as before a repair are not taken for the old report."""
    async with small_cluster() as small, daemon_node(small) as node:
        await fill(small, 1)
        for _ in range(2):
            await remove_fragments(one for one in all_fragments(small) if one.number == 2)
            await node.rebuilder.run_round()
            assert all_at_home(small)


async def test_a_device_is_waited_for_and_then_replaced_by_a_spare():
    """When it returns, the spare's copy goes."""
    async with small_cluster(9) as small:
        objects = await fill(small, 1)
        ((body_id, before),) = places(small).items()
        away = homes_of(small, body_id)[0]
        await small.stop(away)
        async with daemon_node(small) as node:
            await node.rebuilder.run_round()
            assert (node.rebuilder.statistics().degraded, node.rebuilder.statistics().rebuilt) == (1, 0)
        async with daemon_node(small, settings(rebuilder={"delay_s": 0.0})) as node:
            await node.rebuilder.run_round()
            figures = node.rebuilder.statistics()
            assert (figures.degraded, figures.misplaced, figures.rebuilt) == (0, 1, 1)
            assert left_without_a_zone([one.replica.device for one in all_fragments(small)]) == 4
            await small.start(away)
            await node.notice(small)
            await node.rebuilder.run_round()
            assert (places(small)[body_id], node.rebuilder.statistics().backlog) == (before, 0)
        await assert_readable(small, objects)


async def test_a_young_body_is_left_to_its_writer():
    """It is neither repaired nor counted."""
    async with small_cluster() as small, daemon_node(small, settings(rebuilder={"settle_s": 10.0})) as node:
        await fill(small, 1)
        await remove_fragments(all_fragments(small)[:1])
        await node.rebuilder.run_round()
        assert (len(all_fragments(small)), node.rebuilder.statistics().degraded) == (5, 0)


async def test_only_the_leader_repairs_until_another_node_takes_over():
    """A node that takes over does not count the group's bodies."""
    async with small_cluster() as small:
        await fill(small, 1)
        second = [homes_of(small, all_fragments(small)[0].body.id)[1].ring_device.id]
        await remove_fragments(all_fragments(small)[:1])
        async with daemon_node(small, local=second) as node:
            await node.rebuilder.run_round()
            assert (node.rebuilder.statistics().degraded, all_at_home(small)) == (0, False)
        async with daemon_node(small, settings(rebuilder={"takeover_s": 0.0}), local=second) as node:
            await node.rebuilder.run_round()
            assert all_at_home(small)


@pytest.mark.medium
@pytest.mark.parametrize("only_bodies", [False, True])
async def test_a_ring_move_copies_fragments_and_waits_for_them(only_bodies):
    """Nothing is decoded or moved while the move is paused, and it is not done before the drained device is empty."""
    moved, orders = [], [MoveOrders(paused=True)]
    async with small_cluster(7) as small:
        objects = await fill(small, 6)
        old, drained = small.cluster.ring, all_fragments(small)[0].replica.device
        changed = replace(drained, meta={BODY_WEIGHT_KEY: "0"}) if only_bodies else replace(drained, weight=0.0)
        new = ring_with([changed if device.id == drained.id else device for device in ring_devices(7)])
        async with daemon_node(small, on_moved=moved.append, move_orders=lambda: orders[0]) as node:
            small.adopt(new, old)
            await node.adopt(small, new, old)
            await node.replicator.run_round()
            await node.rebuilder.run_round()
            assert node.rebuilder.statistics().misplaced > node.rebuilder.statistics().moved == 0
            orders[0] = MoveOrders()
            for _ in range(3):
                await node.replicator.run_round()
            assert not moved
            await node.rebuilder.run_round()
            await node.replicator.run_round()
            figures = node.rebuilder.statistics()
        assert (moved, figures.rebuilt, figures.read_bytes) == ([2], 0, figures.written_bytes)
        assert all_at_home(small)
        await assert_readable(small, objects)


async def test_a_replaced_device_is_not_done_before_its_fragments_are_rebuilt():
    """A dead device that the new ring lacks is not waited for."""
    moved = []
    async with small_cluster(7, in_ring=6) as small:
        await fill(small, 2)
        await small.stop(small.nodes[0])
        old, new = small.cluster.ring, ring_with(ring_devices(7)[1:])
        async with daemon_node(small, on_moved=moved.append) as node:
            small.adopt(new, old)
            await node.adopt(small, new, old)
            for _ in range(3):
                await node.replicator.run_round()
            assert not moved
            await node.rebuilder.run_round()
            await node.replicator.run_round()
        assert moved == [2]
        assert all_at_home(small)


@pytest.mark.parametrize("at_once", [False, True])
async def test_two_nodes_that_disagree_do_not_remove_both_copies(at_once):
    """Each has listed both copies, and means to keep another."""
    async with small_cluster(7) as small, daemon_node(small) as one, daemon_node(small, writer=3) as other:
        await fill(small, 1)
        first = all_fragments(small)[0]
        (spare,) = small.nodes.keys() - {fragment.replica.device.id for fragment in all_fragments(small)}
        await store_copy(small, first, spare)
        copies = Copy(first.replica.device.id, first.number), Copy(spare, first.number)
        views = [(node.cluster, await find_fragments(node.cluster, first.body.id)) for node in (one, other)]

        async def remove(cluster, fragments, removal) -> None:
            with suppress(Unavailable):
                plan = RepairPlan(2, 0, 1, False, False, (), (), (removal,))
                await carry_out(cluster, plan, fragments, RebuildMeter(AT_ONCE.rebuilder))

        async with trio.open_nursery() as nursery:
            for view, removal in zip(views, (copies, copies[::-1]), strict=True):
                if at_once:
                    nursery.start_soon(remove, *view, removal)
                else:
                    await remove(*view, removal)
        assert {fragment.number for fragment in all_fragments(small)} == set(range(6))
        await one.rebuilder.run_round()
        assert all_at_home(small)


@pytest.mark.parametrize("size_bytes", [MIB + 77, 3 * MIB], ids=["log", "file"])
async def test_a_surplus_copy_stays_while_the_other_is_damaged(size_bytes):
    """The auditor then repairs the home copy from it, and the surplus goes."""
    async with small_cluster(7) as small, daemon_node(small) as node:
        objects = await fill(small, 1, size_bytes)
        (first,) = (fragment for fragment in all_fragments(small) if fragment.number == 0)
        (spare,) = small.nodes.keys() - {fragment.replica.device.id for fragment in all_fragments(small)}
        await store_copy(small, first, spare)
        rot(small, first, 0)
        await node.rebuilder.run_round()
        assert len(all_fragments(small)) == 7
        await node.auditor.audit_suspects(node.peers.by_id[first.replica.device.id])
        assert node.auditor.statistics().mended == 1
        async with daemon_node(small, writer=3) as again:
            await again.rebuilder.run_round()
        assert all_at_home(small)
        await assert_readable(small, objects)


def rot(small: SmallCluster, fragment: Fragment, stripe: int) -> None:
    """Change a byte of one unit on the disk."""
    node = small.nodes[fragment.replica.device.id]
    opened = node.device.open_read(fragment.body.fragment_hash(fragment.number), fragment_key(fragment.record_key))
    sample = bytes(opened.read(stripe * UNIT_BYTES, stripe * UNIT_BYTES + 64))
    opened.close()
    for path in [*(node.path / "log").iterdir(), *(node.path / "blobs").rglob("*")]:
        where = path.read_bytes().find(sample) if path.is_file() else -1
        if where >= 0:
            with path.open("r+b") as file:
                file.seek(where)
                file.write(bytes((sample[0] ^ 1,)))


async def scrub_all(node: DaemonNode) -> tuple[int, int]:
    """How many things a pass over all devices has found rotten, and has mended."""
    for peer in node.peers.local:
        await node.auditor.scrub(peer)
    return node.auditor.statistics().rotten, node.auditor.statistics().mended


@pytest.mark.parametrize("local", [None, [0]])
async def test_damage_in_every_fragment_is_repaired_if_each_stripe_has_enough(local):
    """Sound units of damaged fragments are used, also those of other machines."""
    async with small_cluster() as small:
        objects = await fill(small, 1, 3 * MIB)
        for fragment in all_fragments(small):
            rot(small, fragment, fragment.number % 3)
        async with daemon_node(small, local=local) as node:
            assert await scrub_all(node) == ((1, 1) if local else (6, 6))
        async with daemon_node(small) as node:
            assert await scrub_all(node) == ((5, 5) if local else (0, 0))
        assert all_at_home(small)
        await assert_readable(small, objects)


async def test_a_fragment_that_cannot_be_derived_stays():
    """Its sound stripes can still be read."""
    async with small_cluster() as small, daemon_node(small) as node:
        objects = await fill(small, 1, 3 * MIB)
        for fragment in all_fragments(small)[:3]:
            rot(small, fragment, 1)
        assert await scrub_all(node) == (3, 0)
        assert all_at_home(small)
        assert await get(small, b"o0", 0, MIB) == objects[b"o0"][:MIB]


@pytest.mark.parametrize("group_count", [1, 1024])
async def test_several_bodies_are_rebuilt_at_once_and_the_rest_is_counted(monkeypatch, group_count):
    """No more than the limit are, whether they lie in one group or in many. What is left falls with each."""
    monkeypatch.setattr(group_repair, "BODIES_AT_ONCE", 3)
    monkeypatch.setattr(Layout, "groups", property(lambda _: range(5 << 10, (5 << 10) + group_count)))
    running, counts, left, full = set(), [], [], trio.Event()

    async def noting(cluster, plan, fragments, work):
        running.add(fragments[0].body.id)
        counts.append(len(running))
        left.append(node.rebuilder.statistics().left_bytes)
        if len(running) == 3:
            full.set()
        await full.wait()
        await carry_out(cluster, plan, fragments, work)
        running.remove(fragments[0].body.id)

    monkeypatch.setattr(group_repair, "carry_out", noting)
    async with small_cluster() as small, daemon_node(small) as node:
        await fill(small, 7, MIB)
        await remove_fragments(one for one in all_fragments(small) if one.number == 2)
        await node.rebuilder.run_round()
        assert all_at_home(small)
        assert (max(counts), left[0], node.rebuilder.statistics().left_bytes) == (3, 7 * MIB // 4, 0)
        assert left[-1] <= 3 * MIB // 4


async def test_a_damaged_source_in_the_log_is_not_used():
    """Another fragment takes its place, so the rebuilt one is right."""
    async with small_cluster() as small, daemon_node(small) as node:
        objects = await fill(small, 1, MIB)
        by_number = {one.number: one for one in all_fragments(small)}
        rot(small, by_number[1], 0)
        await remove_fragments([by_number[0]])
        await node.rebuilder.run_round()
        assert all_at_home(small)
        await assert_readable(small, objects)


async def test_a_body_that_waited_for_a_transfer_obeys_a_pause(monkeypatch):
    """Only the body that was under way is finished, and the others are still counted."""
    monkeypatch.setattr(group_repair, "TRANSFERS_AT_ONCE", 1)
    monkeypatch.setattr(group_repair, "is_short", lambda *_: False)

    async def pausing(*arguments):
        await carry_out(*arguments)
        node.rebuilder.daemon().pause()

    monkeypatch.setattr(group_repair, "carry_out", pausing)
    async with small_cluster() as small, daemon_node(small) as node:
        await fill(small, 4, MIB)
        await remove_fragments(one for one in all_fragments(small) if one.number == 2)
        await node.rebuilder.run_round()
        assert (node.rebuilder.statistics().rebuilt, node.rebuilder.statistics().backlog) == (1, 3)


async def test_the_end_of_the_wait_for_a_device_ends_a_round(monkeypatch):
    """Otherwise endangered bodies would wait for the visits under way, which can take hours."""
    async with small_cluster(9) as small:
        await small.stop(small.nodes[0])
        async with daemon_node(small) as node:
            repair = group_repair.GroupRepair(node.cluster, None, settle_s=0, delay_s=900, critical_delay_s=60)
            await repair.compare(moves_paused=False)
            now_s, values = trio.current_time(), []
            for later_s in (0, 30, 61, 800, 901):
                with monkeypatch.context() as patch:
                    patch.setattr(trio, "current_time", lambda at_s=now_s + later_s: at_s)
                    values.append(repair.connections())
            assert values[0] == values[1] != values[2] == values[3] != values[4]
