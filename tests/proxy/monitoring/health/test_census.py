"""What operators are told about fragments, compared with what real devices hold and serve."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from proxy.monitoring.health import census as census_module
from proxy.monitoring.health.asking import ask_statistics, states_of
from proxy.monitoring.health.bodies import BodyCounts, Census
from proxy.monitoring.health.body_loss import UNKNOWN, loss_texts, removal_warnings
from proxy.monitoring.health.census import CensusTaker
from proxy.monitoring.health.verdict import HealthVerdict, Level, judge
from proxy.monitoring.health.watch import HealthWatch
from proxy.store.bodies.fragments import remove_fragments
from proxy.store.bodies.presence import is_gone
from proxy.store.model import PutObjectRequest, Unavailable
from proxy.store.policies.policy import StoragePolicy
from proxy.store.streams import BytesBody
from ring.builder.new_ring import build_ring
from ring.layouts import Layout
from ringstead.node.maintenance import Permission, may_stop
from storage_node.fragments import PROTOCOL_OF_FRAGMENTS
from storage_node.wire.operations import FoundDigests, GetDigests, Status
from tests.support.bodies import ACCOUNT, BUCKET, CODED, MIB, all_fragments, get, make_bucket, put, some_bytes
from tests.support.fragment_daemons import daemon_node, wipe
from tests.support.small_cluster import SmallCluster, ring_devices, small_cluster

DATA = some_bytes(MIB)
INSISTED = StoragePolicy("thin", Layout(5, 1), zone_safe=False)


async def fill(small: SmallCluster, policy: StoragePolicy = CODED, count: int = 2) -> None:
    await small.until_connected(connected=True, nodes=list(small.nodes.values()))
    await small.store.policies.create(policy)
    await make_bucket(small, policy)
    for number in range(count):
        await put(small, b"o%d" % number, DATA)


async def states(small: SmallCluster):
    return states_of(small.cluster, await ask_statistics(small.cluster))


async def verdict(small: SmallCluster) -> HealthVerdict:
    return judge(small.cluster.rings, await states(small), census=await CensusTaker(small.store).take())


async def permission(small: SmallCluster, device: int) -> Permission:
    """With replicators that see nothing to do."""
    census = await CensusTaker(small.store).take(thorough=True)
    return may_stop(small.nodes[device].ring_device.node, small.cluster.rings, await states(small), {}, census)


async def drop(small: SmallCluster, *devices: int, name: bytes = b"o0") -> None:
    """Take one object's fragments from these devices, and leave all else."""
    own = [one for one in all_fragments(small) if one.record_key.endswith(name)]
    await remove_fragments(one for one in own if one.replica.device.id in devices)


def silence(small: SmallCluster, monkeypatch: pytest.MonkeyPatch, *devices: int) -> None:
    """These devices stay connected, and requests for their digests time out."""
    for number in devices:
        client = small.cluster.replicas[number].client

        def submit(operation, on_answer, *others, real=client.submit) -> None:
            if isinstance(operation, GetDigests):
                on_answer(FoundDigests(Status.UNREACHABLE))
            else:
                real(operation, on_answer, *others)

        monkeypatch.setattr(client, "submit", submit)


@pytest.mark.parametrize("left", [0, 3])
async def test_the_auditor_finds_a_record_whose_body_is_gone(left: int) -> None:
    """It looks again when a device is replaced. The verdict names the loss until the object is deleted."""
    async with small_cluster(local=False) as small, daemon_node(small) as node:
        await fill(small)

        async def audited() -> HealthVerdict:
            await node.notice(small)
            await node.auditor.bodies.poll()
            counts = BodyCounts.of_daemons({"auditor": {"statistics": node.auditor.statistics()._asdict()}})
            return judge(small.cluster.rings, await states(small), census=Census(spreads, (CODED,), counts=counts))

        spreads = (await CensusTaker(small.store).take()).spreads
        assert not (await audited()).lost
        await drop(small, *range(left, 6))
        last = next(one for one in reversed(small.nodes.values()) if one not in small.primaries(b"/AUTH_test/coded/o0"))
        await wipe(small, last)
        found = await audited()
        assert found.lost
        assert found.text.startswith("1 object is lost")
        assert "every object" not in found.layouts[0].text
        async with daemon_node(small) as restarted:
            with trio.CancelScope() as before_the_walk:
                before_the_walk.cancel()
                await restarted.auditor.bodies.poll()
            assert restarted.auditor.statistics().lost_bodies == 1
        await small.store.delete_object(ACCOUNT, BUCKET, b"o0")
        assert not (await audited()).lost


async def test_a_body_is_not_gone_while_its_fragments_may_be_on_a_device_that_is_down() -> None:
    """Three fragments of 4+2 answer, and the fourth is away."""
    async with small_cluster(local=False) as small:
        await fill(small, count=1)
        away = next(one for one in small.nodes.values() if one not in small.primaries(b"/AUTH_test/coded/o0"))
        await drop(small, *[number for number, one in small.nodes.items() if one is not away][:2])
        body_id = all_fragments(small)[0].body.id
        await small.stop(away)
        assert await is_gone(small.cluster, b"/AUTH_test/coded/o0", body_id) is None


async def test_the_verdict_follows_the_devices_that_are_down() -> None:
    """From all fragments, over a zone that is down, to objects that really can't be read."""
    async with small_cluster(local=False) as small:
        await fill(small)
        well = await verdict(small)
        assert (well.level, str(well)) == (Level.WELL, "all data has 3 copies or all its fragments")
        assert well.layouts[0].room.size_bytes == pytest.approx(2 * well.room.size_bytes, rel=0.05)
        await small.stop(small.nodes[0], small.nodes[3])
        fewer = await verdict(small)
        assert str(fewer) == "2 of 3 copies, 4 of 6 fragments in coded (4+2): do not stop z2 or z3"
        assert fewer.layouts[0].text == (
            "some objects have 4 of 6 fragments, none to spare; new large objects are stored replicated"
        )
        assert fewer.readable
        assert await get(small, b"o0") == DATA
        assert (await put(small, b"new", DATA)).storage.body is None
        await small.stop(small.nodes[1])
        failing = await verdict(small)
        assert (failing.level, failing.readable, failing.lost) == (Level.FAILING, False, False)
        assert failing.text.startswith("objects of coded (4+2) can't be read")
        with pytest.raises(Unavailable):
            await get(small, b"o0")


async def test_a_wiped_device_forbids_a_stop_until_it_is_rebuilt() -> None:
    """No daemon has noticed yet, and the records alone would allow it."""
    async with small_cluster(local=False) as small:
        await fill(small, INSISTED)
        assert (await permission(small, 3)).reason.endswith("2 of 3 copies, or 5 of 6 fragments in 5+1")
        await wipe(small, small.nodes[0])
        assert may_stop("127.0.0.4", small.cluster.rings, await states(small), {}).may_stop
        refused = await permission(small, 3)
        assert not refused.may_stop
        assert "objects of thin (5+1) can't be read" in refused.reason
        assert (await permission(small, 0)).may_stop
        async with daemon_node(small) as node:
            await node.notice(small)
            await node.rebuilder.run_round()
        assert (await permission(small, 3)).may_stop


async def test_a_thorough_census_finds_one_body_behind_the_first_page(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also where the group's other bodies are complete."""
    monkeypatch.setattr(census_module, "PAGE", 2)
    monkeypatch.setattr(Layout, "groups", property(lambda _: range(5 << 10, (5 << 10) + 1)))
    async with small_cluster(local=False) as small:
        await fill(small, count=5)
        last = max(all_fragments(small), key=lambda one: one.body.id)
        assert len({one.body.group for one in all_fragments(small)}) == 1
        await drop(small, 0, 1, name=last.record_key)
        assert [(await permission(small, device)).may_stop for device in (0, 2)] == [True, False]


async def test_a_removal_is_warned_of_for_one_body_behind_the_first_page(monkeypatch: pytest.MonkeyPatch) -> None:
    """A plain census does not see it. Where there is no time for more, the operator is told that."""
    monkeypatch.setattr(census_module, "PLAIN_PAGE", 2)
    monkeypatch.setattr(Layout, "groups", property(lambda _: range(5 << 10, (5 << 10) + 1)))
    async with small_cluster(local=False) as small:
        await fill(small, count=5)
        await drop(small, 0, name=max(all_fragments(small), key=lambda one: one.body.id).record_key)
        rings = small.cluster.ring, build_ring(ring_devices(4), part_power=6, replicas=3, seed=5)
        assert removal_warnings(await CensusTaker(small.store).take(), *rings) == []
        (warning,) = removal_warnings(await CensusTaker(small.store).take_for_loss(), *rings)
        assert "4+2" in warning
        hurried = await CensusTaker(small.store).take_for_loss(within_s=0)
        assert (bool(hurried.spreads), removal_warnings(hurried, *rings)) == (True, [UNKNOWN])


async def test_a_census_that_was_broken_off_gives_no_permission() -> None:
    """And the verdict does not call the cluster well."""
    async with small_cluster(local=False) as small:
        await fill(small, count=1)
        census, now = await CensusTaker(small.store).take(within_s=0), await states(small)
        assert not may_stop("127.0.0.1", small.cluster.rings, now, {}, census).may_stop
        assert judge(small.cluster.rings, now, census=census).level == Level.ATTENTION


async def test_devices_that_fall_silent_after_the_probe_give_no_permission(monkeypatch: pytest.MonkeyPatch) -> None:
    """The census is unfinished, and the watch keeps the one that it has."""
    monkeypatch.setattr("proxy.monitoring.health.watch.CENSUS_S", 0.0)
    async with small_cluster(local=False) as small:
        await fill(small, count=1)
        watch, now = HealthWatch(small.cluster, store=small.store), await states(small)
        await watch.poll()
        silence(small, monkeypatch, *small.nodes)
        census = await CensusTaker(small.store).take(now.keys(), thorough=True)
        assert not may_stop("127.0.0.1", small.cluster.rings, now, {}, census).may_stop
        assert not (await CensusTaker(small.store).take()).finished
        await watch.poll()
        assert watch.verdict.layouts[0].fragments == 6


async def test_a_census_needs_every_probed_device_that_can_hold_fragments(monkeypatch: pytest.MonkeyPatch) -> None:
    """One that has disconnected since the probe is missed, and one with an earlier protocol is not."""
    async with small_cluster(local=False) as small:
        await fill(small, count=1)
        taker = CensusTaker(small.store)
        monkeypatch.setattr(small.cluster.replicas[0].client, "version", PROTOCOL_OF_FRAGMENTS - 1)
        assert (await taker.take(range(6))).finished
        await small.stop(small.nodes[5])
        assert not (await taker.take(range(6))).finished
        assert (await taker.take(range(5))).finished


async def test_an_unfinished_census_does_not_call_a_layout_empty() -> None:
    """Both `status` and the forecast of a loss say that the fragments were not compared."""
    async with small_cluster(local=False) as small:
        await fill(small, count=1)
        census, now = await CensusTaker(small.store).take(within_s=0), await states(small)
        (layout,) = judge(small.cluster.rings, now, census=census).layouts
        assert layout.text == "its fragments could not be compared in time"
        assert loss_texts(census, small.cluster.ring, now, ()) == [f"coded (4+2): {layout.text}", UNKNOWN]


async def test_a_layout_is_not_called_complete_against_the_rebuilders_count() -> None:
    """A plain census can miss a body that a rebuilder has found."""
    async with small_cluster(local=False) as small:
        await fill(small, count=1)
        census = replace(await CensusTaker(small.store).take(), counts=BodyCounts(degraded=1))
        (layout,) = judge(small.cluster.rings, await states(small), census=census).layouts
        assert layout.text == "no missing fragments were found in a sample"


async def test_a_timeout_while_sizes_are_sampled_keeps_the_spreads(monkeypatch: pytest.MonkeyPatch) -> None:
    """The census is finished, and plans can tell that it has no sizes."""

    async def time_out(*_) -> None:
        scopes[-1].cancel()
        await trio.lowlevel.checkpoint()

    def move_on_after(seconds: float, real=trio.move_on_after) -> trio.CancelScope:
        scope = real(seconds)
        scopes.extend([scope] * (seconds == 123))
        return scope

    scopes: list[trio.CancelScope] = []
    async with small_cluster(local=False) as small:
        await fill(small, count=1)
        whole = await CensusTaker(small.store).take(sizes=True)
        monkeypatch.setattr(census_module, "_held", time_out)
        monkeypatch.setattr(trio, "move_on_after", move_on_after)
        census = await CensusTaker(small.store).take(sizes=True, within_s=123)
        assert (census.spreads, census.finished) == (whole.spreads, True)
        assert (whole.measured, census.measured) == (True, False)


async def test_a_lost_object_is_named_until_it_is_deleted() -> None:
    """It fails no probe and forbids no stop. What is left of it raises no alarm afterwards."""
    async with small_cluster(local=False) as small:
        await fill(small)
        await drop(small, 0, 1, 2)
        lost = await verdict(small)
        assert (lost.level, lost.lost, lost.readable) == (Level.FEWER_COPIES, True, True)
        assert lost.text == "some objects of coded (4+2) are lost: too few fragments are left"
        assert (await permission(small, 4)).may_stop
        await small.store.delete_object(ACCOUNT, BUCKET, b"o0")
        assert (await verdict(small)).level == Level.WELL


async def test_objects_whose_devices_are_all_down_are_not_overlooked() -> None:
    """No device that answers knows of their placement groups."""
    async with small_cluster(local=False) as small:
        await fill(small, StoragePolicy("single", Layout(1, 0), zone_safe=False), count=12)
        await small.stop(small.nodes[all_fragments(small)[0].replica.device.id])
        found = await verdict(small)
        assert (found.level, found.remedy) == (Level.FAILING, "start it")


async def test_layouts_of_one_width_are_told_apart_and_measured() -> None:
    """Each has its own fate when a zone is lost or removed."""
    async with small_cluster(local=False) as small:
        await fill(small)
        await small.store.policies.create(INSISTED)
        await make_bucket(small, INSISTED, b"thin")
        await small.store.put_object(ACCOUNT, b"thin", b"o", BytesBody(DATA), PutObjectRequest())
        census, ring = await CensusTaker(small.store).take(sizes=True), small.cluster.ring
        assert census.stored_bytes(CODED.layout) == 2 * MIB
        assert census.stored_bytes(INSISTED.layout) == pytest.approx(MIB, abs=5)
        assert census.held_by(0).fragment_count == 3
        coded, thin = loss_texts(census, ring, await states(small), {0, 3})
        assert coded == (
            "coded (4+2): objects stay readable, with at least 4 of 6 fragments and none to spare; new large objects "
            "would be stored replicated; a full rebuild needs 6 devices, and 4 would be left"
        )
        assert thin.startswith("thin (5+1): OBJECTS WOULD BE LOST, with 4 of 6 fragments left and 5 needed")
        smaller = build_ring(ring_devices(4), part_power=6, replicas=3, seed=5)
        (warning,) = removal_warnings(census, ring, smaller)
        assert "5+1" in warning


@pytest.mark.medium
async def test_sizes_are_estimated_from_a_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    """A page of 8 stands for 24 fragments."""
    monkeypatch.setattr(census_module, "PAGE", 8)
    async with small_cluster(local=False) as small:
        await fill(small, count=24)
        census = await CensusTaker(small.store).take(sizes=True)
        assert 16 <= census.held_by(0).fragment_count <= 32


async def test_the_metrics_name_each_layout() -> None:
    """A change of a device starts a new census at once, and the rebuilder's count is believed too."""
    async with small_cluster(local=False) as small:
        await fill(small, count=1)
        watch = HealthWatch(small.cluster, store=small.store)

        async def figures() -> list[float]:
            await watch.poll()
            found = {family.name: family.samples for family in watch.families()}
            names = ("fragments", "spare_fragments", "diverted", "lost")
            return [value for name in names for _, value in found[f"ringstead_layout_{name}"]]

        assert await figures() == [6, 2, 0, 0]
        counted = judge(small.cluster.rings, await states(small), census=Census(counts=BodyCounts(3, 1)))
        assert counted.text.startswith("3 bodies lack a fragment, 1 has none to spare")
        await small.stop(small.nodes[0])
        assert await figures() == [5, 1, 1, 0]
