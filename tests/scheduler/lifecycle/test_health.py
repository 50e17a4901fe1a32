"""What the controller says is down, has a single copy, and would happen without a host."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.fabric import FabricStatus
from scheduler.drivers.hypervisor import NextHost, PowerAction
from scheduler.drivers.stalls import Stall, StallReason
from scheduler.errors import ServiceError
from scheduler.lifecycle.health.cloud import cloud_health
from scheduler.lifecycle.health.facts import FAILOVER_SHOWN_S, SUBJECTS_MAX, read_facts
from scheduler.lifecycle.health.loss import routers_without
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.placement.settings import PlacementSettings
from scheduler.pools.placement_requests import guest_memory_mib
from scheduler.records import store
from scheduler.records.network.networks import RouterRecord
from scheduler.records.types import TaskRecord, TaskState
from scheduler.records.volume.backups import BackupRecord, BackupState, ScheduleRecord, SourceKind
from scheduler.requests.hosts import DisableHost, EvacuateHost, ListHosts, ShowZone
from scheduler.requests.images import CreateFlavor
from scheduler.requests.server_changes import ResizeServer
from scheduler.requests.servers import CreateServer, DeleteServer, SetServer, SwitchServer
from scheduler.requests.stats import ShowCloudHealth, ShowCloudLoss
from scheduler.service.service import Caller
from scheduler.tasks import tasks
from scheduler.tasks.task_data.servers import FAILOVER, FailoverData
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from tests.scheduler.ring_copies import ring_cloud, silence
from tests.scheduler.served import served_cloud
from tests.scheduler.spanning import GIB, SpanningCloud, ring_world, spanning_cloud


async def texts(cloud: SpanningCloud, kind: str) -> list[str]:
    return [each.text for each in (await cloud.ask(ShowCloudHealth())).concerns if each.kind == kind]


def add_backup(cloud: SpanningCloud, source, state: BackupState, age_s: float) -> None:
    name, created_s = f"{source.name}-{age_s}", cloud.world.now_s() - age_s
    backup = BackupRecord(name, name, "demo", SourceKind.SERVER, source.id, source.name, state, created_s, fault="why")
    with cloud.world.engine.begin() as connection:
        store.add(connection, backup)


async def test_a_server_is_down_with_its_host_unless_its_user_stopped_it(autojump_clock):
    """What only that host could report is unknown meanwhile."""
    async with ring_cloud() as cloud:
        await cloud.create("off", storage="ring")
        await cloud.do(SwitchServer("off", "demo", PowerAction.CUT))
        assert not await texts(cloud, "servers-down")
        await silence(cloud, "h1")
        health = await cloud.ask(ShowCloudHealth())
        assert [each.text for each in health.concerns if not each.is_advice] == [
            "server web is down (host h1 does not answer)",
            "host h1 is down",
        ]
        assert health.text == "1 down"
        assert {key.partition(":")[2] for key in health.unknown} == {"h1", "h1-local"}


async def test_a_paused_server_has_its_reason_and_a_silent_pool_makes_it_unknown(autojump_clock):
    """It counts as running in neither case."""
    async with ring_cloud() as cloud:
        facts = await read_facts(cloud.controller.tools, cloud.controller.servers)
        link = facts.links["hosts"]
        link.stalls = {facts.awake[0].id: Stall(StallReason.STORAGE_FULL, "no room")}
        health = cloud_health(facts, [], {})
        assert (health.text, health.concerns[0].text) == ("1 paused", "server web is paused (on h1: no room)")
        link.problem = "no answer"
        health = cloud_health(facts, [], {})
        assert (health.text, "servers-paused" in health.unknown) == ("1 unknown", True)
        assert all(each.is_advice for each in health.concerns)


async def test_single_copies_are_named_with_their_backups(autojump_clock):
    """A failed backup protects nothing, and is reported until a later one succeeds. So is a late one."""
    async with ring_cloud() as cloud:
        await cloud.create("db", storage="local")
        await cloud.poll()
        db = (await cloud.server("db")).record
        add_backup(cloud, db, BackupState.FAILED, 9000)
        assert await texts(cloud, "single-copy") == ["server db has a disk with a single copy, and no backup"]
        assert await texts(cloud, "backup-failed") == [
            "the backups of server db are failing (backup db-9000: failed: why)"
        ]
        add_backup(cloud, db, BackupState.AVAILABLE, 8000)
        assert await texts(cloud, "single-copy") == ["server db has a disk with a single copy, but a backup"]
        assert not await texts(cloud, "backup-failed")
        with cloud.world.engine.begin() as connection:
            store.add(connection, ScheduleRecord("s", "hourly", "demo", servers=(db.id,), every_s=3600))
        assert "hourly is more than one interval behind" in (await texts(cloud, "backup-failed"))[0]


async def test_a_detached_volume_with_a_single_copy_is_named(autojump_clock):
    """One on the ring is not."""
    async with ring_cloud() as cloud:
        assert await texts(cloud, "single-copy-volumes") == ["volume scratch has a single copy"]


async def test_full_storage_is_named_and_long_lists_are_cut(autojump_clock):
    """What is cut off counts as unknown, so that its alert does not end."""
    async with ring_cloud() as cloud:
        facts = await read_facts(cloud.controller.tools, cloud.controller.servers)
        link, sr = facts.links["hosts"], replace(cloud.pool.srs["h1-local"], thin=True)
        srs = [replace(sr, uuid=str(number), used_bytes=38 * GIB) for number in range(SUBJECTS_MAX + 5)]
        link.inventory = replace(link.inventory, srs=(replace(sr, used_bytes=40 * GIB - 4096), *srs))
        health = cloud_health(facts, [], {})
        full, low, *_, rest = (each.text for each in health.concerns if not each.is_advice)
        assert full == "VM storage h1-local on h1 is full, so guests can't write to it"
        assert low == "VM storage h1-local on h1 is 95% full (2.0 GiB left)"
        assert (rest[:6], health.unknown) == ("5 more", ("storage-low",))


async def test_a_growing_chain_is_named_with_its_reason(autojump_clock):
    """One line for each storage."""
    async with ring_cloud() as cloud:
        facts = await read_facts(cloud.controller.tools, cloud.controller.servers)
        link, sr = facts.links["hosts"], replace(cloud.pool.srs["h1-local"], merge_faults=("disk a: no room", "disk b"))
        link.inventory = replace(link.inventory, srs=(sr,))
        assert [each.text for each in cloud_health(facts, [], {}).concerns if not each.is_advice] == [
            "disks' chains grow on VM storage h1-local, until backups fail (disk a: no room; and 1 more)"
        ]


async def test_a_failover_is_shown_for_an_hour(autojump_clock):
    """With both hosts."""
    async with ring_cloud() as cloud:
        web = (await cloud.server("web")).record
        for source, age_s in (("h2", FAILOVER_SHOWN_S + 61), ("h3", 60)):
            with cloud.world.engine.begin() as connection:
                data = FailoverData(from_host=source, host="h1")
                task = tasks.submit(connection, FAILOVER, web.id, "demo", data, cloud.world.now_s() - age_s)
                store.change(connection, TaskRecord, task.id, state=TaskState.DONE)
        (text,) = await texts(cloud, "failover")
        assert text.startswith("server web failed over from h3 to h1 at ")


async def test_a_loss_names_what_restarts_and_what_does_not(autojump_clock):
    """Free memory elsewhere is of no use to a local disk, or to a server that must stay in its zone."""
    async with ring_cloud() as cloud:
        await cloud.create("db", storage="local")
        await cloud.create("once", storage="ring")
        await cloud.ask(SetServer("once", "demo", restart="never"))
        await cloud.create("free", storage="ring", zone="")
        zone = await cloud.ask(ShowZone("z1"))
        local, never, pinned, *_ = zone.loss.servers.lines
        assert local == "server db could not start elsewhere: it has a disk on local storage, and no backup"
        assert never == "server once would not restart: it is set to `--restart never`"
        assert "web --leave-zone" in pinned
        assert (zone.loss.servers.harmless, zone.room.enough) == (False, False)
        assert await texts(cloud, "no-room") == ["without host h1, 1 server would find no other host"]
        address = cloud.pool.hosts[(await cloud.server("free")).host].address
        loss = await cloud.ask(ShowCloudLoss((address,)))
        assert loss.servers.lines[-1].startswith("server free would restart on h")


async def test_routers_move_only_with_a_majority_of_hosts(autojump_clock):
    """A router on the last host stops too. One that no host runs is down."""
    async with ring_cloud() as cloud:
        facts, voters = await read_facts(cloud.controller.tools, cloud.controller.servers), {"h1", "h2", "h3"}
    router = RouterRecord("r", "edge", "demo", "", on_hosts=True, created_s=0)
    facts = replace(facts, other=replace(facts.other, routers=[router]))
    assert [each.text for each in cloud_health(facts, [], {}).concerns if not each.is_advice] == ["router edge is down"]
    facts = replace(facts, fabric=FabricStatus(active={"r": "h1"}))
    assert all(each.is_advice for each in cloud_health(facts, [], {}).concerns)
    assert routers_without(facts, {"h1"}, voters).lines == ("router edge would move to another host",)
    assert not routers_without(facts, {"h2"}, voters).lines
    assert not routers_without(facts, {"h2", "h3"}, voters).harmless


@pytest.mark.parametrize("kind", ["none", "zone"])
async def test_the_reserve_keeps_what_status_promises(autojump_clock, monkeypatch, kind):
    """Each host fits one large server. With the reserve a third is refused, and a move is not."""
    settings = PlacementSettings(choice_count=1, keep_room_for=kind)
    monkeypatch.setattr("tests.scheduler.lifecycle.world.PlacementSettings", lambda **_: settings)
    async with spanning_cloud(ring_world()) as cloud:
        await cloud.ask(CreateFlavor("large", 2048, 1, 8 * GIB))
        for name in "ab":
            await cloud.create(name, storage="ring", zone="", flavor="large")
        await cloud.poll()
        assert (await cloud.ask(ShowCloudHealth())).text == "2 running; the other hosts have room if a zone fails"
        third = CreateServer(NewServer("c", "demo", flavor="large", image="debian", storage="ring"))
        if kind == "none":
            await cloud.do(third)
            assert (await cloud.ask(ShowCloudHealth())).without_room == {"host": 1, "zone": 1}
            return
        with pytest.raises(ServiceError, match="kept free for failover"):
            await cloud.ask(third)
        await cloud.do(EvacuateHost((await cloud.server("a")).host))


@pytest.mark.parametrize("looks", [False, True])
async def test_the_reserve_counts_overheads(autojump_clock, monkeypatch, looks):
    """Two of these claims fit on a host, but not with QEMU's overhead. The first server counts before a host reports it."""
    settings = PlacementSettings(choice_count=1, keep_room_for="host")
    monkeypatch.setattr("tests.scheduler.lifecycle.world.PlacementSettings", lambda **_: settings)
    async with spanning_cloud(ring_world()) as cloud:
        limit_mib = (await cloud.ask(ListHosts()))[0].memory_limit_mib
        await cloud.ask(CreateFlavor("half", guest_memory_mib((limit_mib - 180) // 2, 1), 1, 8 * GIB))
        for name in "ab":
            await cloud.create(name, storage="ring", zone="", flavor="half")
            if looks:
                await cloud.poll()
        with pytest.raises(ServiceError, match="kept free for failover"):
            await cloud.ask(CreateServer(NewServer("c", "demo", flavor="half", image="debian", storage="ring")))


async def test_a_build_that_loses_its_host_takes_the_reserve(autojump_clock, monkeypatch):
    """The room was kept for it. A new server does not get the same room."""
    settings = PlacementSettings(choice_count=1, keep_room_for="host")
    monkeypatch.setattr("tests.scheduler.lifecycle.world.PlacementSettings", lambda **_: settings)
    create_server = MemoryHypervisor.create_server
    async with spanning_cloud() as cloud:
        await cloud.ask(CreateFlavor("large", 2048, 1, 8 * GIB))
        await cloud.create("a", zone="", flavor="large")

        async def lose_host(self, spec, host, *more):
            monkeypatch.setattr(MemoryHypervisor, "create_server", create_server)
            cloud.pool.kill_host(host)
            await cloud.poll()
            raise NextHost("the host is gone")

        monkeypatch.setattr(MemoryHypervisor, "create_server", lose_host)
        await cloud.create("b", zone="", flavor="large")
        await cloud.do(DeleteServer("b", "demo"))
        with pytest.raises(ServiceError, match="kept free for failover"):
            await cloud.ask(CreateServer(NewServer("c", "demo", flavor="large", image="debian")))


@pytest.mark.slow
async def test_a_server_does_not_grow_into_the_reserve(tmp_path, monkeypatch):
    """The hosts of another pool are no room for it."""
    monkeypatch.setattr("tests.scheduler.served.PlacementSettings", lambda **_: PlacementSettings(keep_room_for="zone"))
    async with served_cloud(tmp_path) as cloud:
        await cloud.create("b")
        (spare,) = (host for host in await cloud.ask(ListHosts("z1")) if not host.servers)
        await cloud.ask(DisableHost(spare.id))
        await cloud.ask(CreateFlavor("larger", 512, 1, 8 << 20))
        with pytest.raises(ServiceError, match="kept free for failover"):
            await cloud.do(ResizeServer("b", "demo", "larger"))


async def test_members_get_no_names_of_other_projects(autojump_clock):
    """Also if a policy lets them ask."""
    async with ring_cloud(may=lambda caller, _, resource: caller.admin or resource.kind != "pool") as cloud:
        for request in (ShowCloudHealth(), ShowCloudLoss(("10.0.0.1",))):
            with pytest.raises(ServiceError, match="only administrators"):
                await cloud.service.ask(Caller("ann"), request)
        assert (await cloud.service.ask(Caller("ann"), ShowZone("z1"))).loss is None
