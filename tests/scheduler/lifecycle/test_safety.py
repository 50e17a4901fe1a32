"""The verdict on one disk, and on all disks of the ring."""

from __future__ import annotations

from dataclasses import replace
from itertools import product

import pytest

from ringstead.api.core.rights import may
from scheduler.drivers.hypervisor import AttachedDisk, DiskFacts
from scheduler.drivers.replication import RING_SR, CopyFacts, CopyState
from scheduler.errors import ServiceError
from scheduler.pools.safety.disks import Copy, Safety, judge, worst
from scheduler.requests.hosts import ShowZone
from scheduler.requests.servers import ShowServer
from scheduler.requests.storage import ShowRingHealth
from scheduler.requests.volumes import AttachVolume, ListVolumes, SnapshotVolume
from scheduler.service.service import Caller
from tests.scheduler.ring_copies import change_disk, ring_cloud, set_copies, silence
from tests.scheduler.spanning import spanning_cloud


def copies(*states: str) -> list[Copy]:
    return [Copy(state, f"h{number}") for number, state in enumerate(states, 1)]


def test_a_disk_survives_its_host_only_if_two_current_copies_are_elsewhere():
    """For all states of three copies, and a server on each host or on none. Unknown copies never count."""
    for states in product([*(state.value for state in CopyState), "unknown"], repeat=3):
        current = {copy.host for copy in copies(*states) if copy.state == "current"}
        for host in ("h1", "h2", "h3", "h4", ""):
            found = judge(copies(*states), host=host)
            assert bool(found.survives_host) == (len(current - {host}) >= 2 if host else len(current) == 3)
            assert (found.state is Safety.SAFE) == (len(current) == 3)
            assert (found.state is Safety.STALLED) == (len(current) + states.count("unknown") < 2)


def test_a_copy_that_is_being_filled_does_not_count_and_two_members_are_not_safe():
    """And a local disk decides for a server, before a degraded one that survives."""
    assert judge([*copies("current", "away", "away"), Copy("current", "h4", incoming=True)]).state is Safety.STALLED
    degraded, local = judge(copies("current", "current"), host="h3"), judge(None, shared=False)
    assert (degraded.state, degraded.survives_host) == (Safety.DEGRADED, True)
    assert worst([judge(None), degraded, local]) is local


async def test_local_shared_and_ring_disks_are_judged(autojump_clock):
    """A server's volumes count for it, a snapshot is no further disk, and a cloud without the ring has no health."""
    async with ring_cloud() as cloud:
        found = {each.record.name: each.safety.survives_host for each in await cloud.ask(ListVolumes())}
        assert found == {"data": True, "scratch": False}
        await cloud.do(AttachVolume("scratch", "demo", "web", bring=True))
        await cloud.do(SnapshotVolume("data", "demo", "before"))
        await cloud.poll()
        assert worst((await cloud.server("web")).disk_safety).name == "scratch"
        health = await cloud.ask(ShowRingHealth())
        assert (health.text, health.troubles) == ("2 safe", ())
    async with spanning_cloud() as cloud:
        await cloud.new_volume("data", storage="shared")
        assert (await cloud.volume("data")).safety.state is Safety.SHARED
        assert await cloud.ask(ShowRingHealth()) is None


async def test_a_local_disk_that_somebody_else_has_attached_counts(autojump_clock):
    """The server could not restart without it."""
    async with ring_cloud() as cloud:
        (vm,) = cloud.pool.vms.values()
        cloud.pool.disks["theirs"] = DiskFacts("theirs", "h1-local", "theirs", 1 << 20)
        cloud.pool.vms[vm.uuid] = replace(vm, disks=(*vm.disks, AttachedDisk("theirs", "vdb", True)))
        await cloud.poll()
        assert worst((await cloud.server("web")).disk_safety).survives_host is False


async def test_each_trouble_says_what_to_do(autojump_clock):
    """A repair, a full file system that takes the majority, and damage."""
    async with ring_cloud() as cloud:

        async def lines() -> list[str]:
            return [f"{each.text}; {each.remedy}" for each in (await cloud.ask(ShowRingHealth())).troubles]

        await set_copies(cloud, "h3", CopyState.BEHIND, progress=0.4)
        (degraded,) = await lines()
        assert degraded.startswith("2 ring disks have 2 of 3 copies (volume data and server web): ")
        assert degraded.endswith("do not stop h1 or h2; wait for the repair (40% done)")
        await set_copies(cloud, "h2", CopyState.FAILED, problem="No space left on device")
        await change_disk(cloud, "data", damage="3 blocks differ")
        stalled, damaged, failed = await lines()
        assert "no majority of current copies, so guests wait" in stalled
        assert "repair the storage of h2, or wait for the repair (40% done)" in stalled
        assert damaged.startswith("a scrub could not repair the disk of volume data (3 blocks differ)")
        assert failed.startswith("2 copies have failed in h2-local (No space left on device); make room")


async def test_what_silent_hosts_last_reported_is_not_shown_as_safe(autojump_clock):
    """Their copies were current. Nobody is said to wait either, since their disk services may still work."""
    async with ring_cloud() as cloud:
        for host, state in (("h3", Safety.DEGRADED), ("h2", Safety.UNKNOWN), ("h1", Safety.UNKNOWN)):
            await silence(cloud, host)
            health = await cloud.ask(ShowRingHealth())
            assert (await cloud.volume("data")).safety.state is state
            assert ([each.state for each in health.troubles], health.known) == ([state], host != "h1")


async def test_disks_are_stalled_when_the_last_host_cannot_list_them_all(autojump_clock):
    """It has lost two zones, and so has the controller. A volume keeps its zone meanwhile."""
    async with ring_cloud() as cloud:
        cloud.pool.srs[RING_SR] = replace(cloud.pool.srs[RING_SR], hosts=frozenset({"h2", "h3"}))
        for host in ("h2", "h3"):
            await set_copies(cloud, host, CopyState.AWAY)
        await silence(cloud, "h2", "h3")
        (trouble,) = (await cloud.ask(ShowRingHealth())).troubles
        assert trouble.state is Safety.STALLED
        assert trouble.remedy.startswith("bring back h2 and h3")
        assert (await cloud.volume("data")).zone == "r1z1"


@pytest.mark.medium
async def test_a_pool_that_stops_answering_makes_its_disks_unknown(autojump_clock):
    """Its inventory is still the same object, whose verdicts are cached."""
    async with ring_cloud() as cloud:
        link, key = cloud.controller.tools.pools.links["hosts"], (await cloud.volume("data")).record.id
        assert link.disks().of_disk(key).state is Safety.SAFE
        link.problem = "no host answers"
        assert link.disks().of_disk(key).survives_host is None


async def test_a_stop_or_a_lost_zone_is_harmless_while_a_majority_is_left(autojump_clock):
    """A copy that is being filled is no help, and one that is behind is needed once the majority is gone."""
    async with ring_cloud() as cloud:

        async def may_stop() -> list[bool]:
            stops = (await cloud.ask(ShowRingHealth())).stops
            return [stops[f"10.0.0.{number}"].harmless for number in (1, 2, 3)]

        assert await may_stop() == [True, True, True]
        assert (await cloud.ask(ShowZone("z2"))).ring_disks.lines == ("2 ring disks keep 2 of 3 copies",)
        await set_copies(cloud, "h3", CopyState.BEHIND)
        await change_disk(cloud, "data", incoming=CopyFacts("h3-local", CopyState.CURRENT))
        assert await may_stop() == [False, False, True]
        assert "2 ring disks would have no majority" in (await cloud.ask(ShowZone("z2"))).ring_disks.lines[0]
        await set_copies(cloud, "h2", CopyState.AWAY)
        assert await may_stop() == [False, True, False]


async def test_a_member_sees_zones_but_no_hosts(autojump_clock):
    """Nor the directories, which are named after hosts, nor what hosts say."""
    async with ring_cloud(may=may) as cloud:
        await set_copies(cloud, "h2", CopyState.FAILED, problem="h2 is full")
        await change_disk(cloud, "data", damage="h1 and h3 differ")
        ann = Caller("ann", "demo")
        server, _ = await cloud.service.ask(ann, ShowServer("web", "demo"))
        shown = repr([*server.disk_safety, *(each.safety for each in await cloud.service.ask(ann, ListVolumes()))])
        assert "r1z2" in shown
        assert not any(host in shown for host in cloud.pool.hosts)
        with pytest.raises(ServiceError):
            await cloud.service.ask(ann, ShowRingHealth())
