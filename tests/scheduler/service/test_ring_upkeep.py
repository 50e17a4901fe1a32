"""The controller's care of the ring, on a pool in memory and a mock clock."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from ringstead.commands.cloud import client
from ringstead.commands.cloud.volume.ring_upkeep import ring
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.drivers.hypervisor import NextSr, PowerAction, PowerState
from scheduler.drivers.replication import CopyFacts, CopyState, DiskEncryption, RingSettings
from scheduler.errors import ServiceError
from scheduler.lifecycle.controller import Controller
from scheduler.lifecycle.ring_upkeep import replacements
from scheduler.records.types import TaskState
from scheduler.requests import hosts
from scheduler.requests.hosts import EvacuateServer, ShowHostFencing
from scheduler.requests.ring_upkeep import RecoverRingDisks, ShowRingUpkeep
from scheduler.requests.storage import ShowRingHealth
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from tests.scheduler.ring_copies import set_copies
from tests.scheduler.spanning import SpanningCloud, ring_world
from tests.support.command_line import call

FILL_S = 10.0


class RingPool(MemoryHypervisor):
    """A driver whose replacements take FILL_S, and that needs fencing. `closed` is None until it is configured."""

    def __init__(self, pool, nursery):
        super().__init__(pool)
        self.ring = self.fencing = self
        self.nursery, self.stored, self.closed, self.refusal, self.calls = nursery, RingSettings(), None, "", []
        self.converts_at_once = False

    async def settings(self):
        return self.stored

    async def store_settings(self, settings):
        self.stored = settings

    async def configure(self, settings, closed=(), *, checksums=False, keys=None):
        self.closed = set(closed)
        self.checksums = checksums
        return []

    def _change(self, disk_id, **changes):
        disk = self._pool.disk_of(disk_id)
        self._pool.disks[disk.uuid] = replace(disk, replication=replace(disk.replication, **changes))

    async def replace_copy(self, disk_id, old, new):
        async def fill():
            await trio.sleep(FILL_S)
            kept = [copy for copy in self._pool.disk_of(disk_id).replication.copies if copy.sr != old]
            self._change(disk_id, copies=(*kept, CopyFacts(new, CopyState.CURRENT)), incoming=None, outgoing="")

        if self.refusal:
            raise NextSr(self.refusal)
        self._change(disk_id, incoming=CopyFacts(new, CopyState.BEHIND), outgoing=old)
        self.nursery.start_soon(fill)

    async def scrub(self, disk_id):
        self.calls.append(("scrub", disk_id))

    async def encrypt(self, disk_id, *, new_key=False):
        if self.refusal:
            raise NextSr(self.refusal)
        self.calls.append(("encrypt", disk_id, new_key))
        self._change(
            disk_id, encryption=DiskEncryption("m1") if self.converts_at_once else DiskEncryption("m1", True, 1)
        )

    async def recover(self, disk_id, stores):
        self.calls.append(("recover", disk_id, *stores))

    async def take_over(self, server_id, host):
        vm = await self.find_server(server_id)
        self._pool.vms[vm.uuid] = replace(vm, power=PowerState.HALTED, host="")
        return self._pool.vms[vm.uuid]


@asynccontextmanager
async def ring_cloud(
    host_count: int, is_upgraded=lambda: True, backups=None, may=lambda *question: True
) -> AsyncIterator[tuple[SpanningCloud, RingPool]]:
    """Each host has a zone of its own."""
    world = ring_world(range(1, host_count + 1))
    tools, chooser = world.tools()
    tools.pools.links.clear()
    async with trio.open_nursery() as nursery:
        driver = RingPool(world.pools["hosts"], nursery)
        controller = Controller(
            "one", replace(tools, has_format_4=is_upgraded, backups=backups), chooser, lambda _: driver
        )
        await nursery.start(controller.run)
        await controller.refresher.poll()
        yield SpanningCloud(None, controller, world.service(controller, may), world.shelf, world), driver
        nursery.cancel_scope.cancel()


async def hosts_of(cloud: SpanningCloud, volume: str) -> set[str]:
    """Those that have a copy of it."""
    return {sr.removesuffix("-local") for sr in cloud.pool.disk_of((await cloud.volume(volume)).record.id).stores}


def running_on(cloud: SpanningCloud) -> dict[str, str]:
    """By server."""
    return {vm.name: vm.host for vm in cloud.pool.vms.values()}


async def test_checksums_are_asked_for_only_in_format_5(autojump_clock) -> None:
    """The controller notices the new format without a restart."""
    async with ring_cloud(3) as (cloud, driver):
        for has_format_5 in (False, True):
            vars(cloud.controller.tools)["has_format_5"] = lambda answer=has_format_5: answer
            await trio.sleep(5)
            assert driver.checksums is has_format_5


async def test_the_ring_is_configured_only_in_format_4(autojump_clock) -> None:
    """Hosts that are disabled or being emptied are closed to new copies."""
    formats = [3]
    async with ring_cloud(3, lambda: 4 in formats) as (cloud, driver):
        await cloud.ask(hosts.DisableHost("h1"))
        await cloud.do(hosts.EvacuateHost("h2"))
        await trio.sleep(5)
        assert driver.closed == {"h1", "h2"}, "a ring that exists stays configured"
        del cloud.pool.srs[next(sr.uuid for sr in cloud.pool.srs.values() if sr.shared)]
        await cloud.poll()
        driver.closed = None
        await trio.sleep(5)
        assert driver.closed is None
        formats.append(4)
        await trio.sleep(5)
        assert driver.closed == {"h1", "h2"}


@pytest.mark.medium
async def test_a_copy_that_stays_away_is_replaced_and_a_refusal_is_shown(autojump_clock) -> None:
    """After the time that is set, and again a minute after the refusal."""
    async with ring_cloud(4) as (cloud, driver):
        await cloud.new_volume("data", storage="ring")
        before, link = await hosts_of(cloud, "data"), cloud.controller.tools.pools.links["hosts"]
        driver.stored, driver.refusal = RingSettings(replace_after_s=60), "no quorum"
        cloud.pool.kill_host(min(before))
        await trio.sleep(55)
        assert link.ring_problems == ()
        await trio.sleep(15)
        assert link.ring_problems == ("a copy of disk data cannot be replaced: no quorum",)
        assert (await cloud.ask(ShowRingHealth())).troubles[-1].text == link.ring_problems[0]
        driver.refusal = ""
        await trio.sleep(70)
        assert (await hosts_of(cloud, "data"), link.ring_problems) == (cloud.pool.hosts.keys() - {min(before)}, ())


@pytest.mark.parametrize("host_count", [3, 4])
async def test_a_drain_waits_for_the_copies_that_can_move(autojump_clock, host_count: int) -> None:
    """With three hosts it succeeds too, and says that they stay."""
    async with ring_cloud(host_count) as (cloud, _):
        await cloud.new_volume("data", storage="ring")
        host = min(await hosts_of(cloud, "data"))
        notices = (await cloud.do(hosts.EvacuateHost(host))).data.notices
        assert (host in await hosts_of(cloud, "data"), len(notices)) == (host_count == 3, host_count == 3)
        assert all(f"1 disk on the ring keeps its copy on host {host}: no other host" in each for each in notices)


async def create_on_first_host(cloud: SpanningCloud, **storage: str) -> None:
    """Servers that may run in any zone."""
    for name in ("h2", "h3"):
        cloud.pool.hosts[name] = replace(cloud.pool.hosts[name], memory_free_bytes=0)
        await cloud.ask(hosts.DisableHost(name))
    for name, kind in storage.items():
        await cloud.create(name, storage=kind, zone="")
    for name in ("h2", "h3"):
        await cloud.ask(hosts.EnableHost(name))


async def test_only_servers_on_the_ring_leave_a_silent_host(autojump_clock) -> None:
    """The host is not fenced by that, and the task says what it has left and why."""
    async with ring_cloud(3) as (cloud, _):
        await create_on_first_host(cloud, web="ring", mail="ring", db="local")
        cloud.pool.kill_host("h1")
        await cloud.poll()
        with pytest.raises(ServiceError, match="may still run"):
            await cloud.ask(EvacuateServer("db", "demo"))
        assert (await cloud.ask(ShowHostFencing("h1"))).can_evacuate
        await cloud.do(EvacuateServer("mail", "demo", "h3"))
        task = await cloud.attempt(hosts.EvacuateHost("h1"))
        assert (task.state, task.data["moved"]) == (TaskState.FAILED, 1)
        assert "server db: not all its disks are on the ring, and host h1 does not answer" in task.error
        assert running_on(cloud) in ({"web": each, "mail": "h3", "db": "h1"} for each in ("h2", "h3"))
        assert (await cloud.ask(hosts.ListHosts()))[0].state == "silent"
        with pytest.raises(ServiceError, match="may still run"):
            await cloud.ask(hosts.EvacuateHost("h1"))


async def test_a_host_that_falls_silent_during_a_drain_keeps_its_servers(autojump_clock) -> None:
    """The operator has asked for live migrations. Asking again restarts them."""
    async with ring_cloud(3) as (cloud, _):
        await create_on_first_host(cloud, web="ring")
        drain = await cloud.ask(hosts.EvacuateHost("h1"))
        cloud.pool.kill_host("h1")
        task = await cloud.controller.await_task(drain.task_id, 3600)
        assert ("host h1 has fallen silent" in task.error, running_on(cloud)) == (True, {"web": "h1"})
        [notice] = (await cloud.do(hosts.EvacuateHost("h1"))).data.notices
        assert (notice.startswith("host h1 is not fenced"), running_on(cloud)["web"] != "h1") == (True, True)


async def test_a_zones_drain_restarts_nothing_on_a_silent_host(autojump_clock) -> None:
    """It names the command that does."""
    async with ring_cloud(3) as (cloud, _):
        await create_on_first_host(cloud, web="ring")
        cloud.pool.kill_host("h1")
        task = await cloud.attempt(hosts.DrainZone("z1"))
        assert ("`ringstead host evacuate h1` restarts it" in task.error, running_on(cloud)) == (True, {"web": "h1"})


async def test_a_drain_names_a_repair_that_makes_no_progress(autojump_clock, monkeypatch) -> None:
    """It does not wait for ever."""
    monkeypatch.setattr(replacements, "STALL_S_MAX", 10.0)
    async with ring_cloud(4) as (cloud, _):
        await cloud.new_volume("data", storage="ring")
        drained, behind, _ = sorted(await hosts_of(cloud, "data"))
        await set_copies(cloud, behind, CopyState.BEHIND)
        task = await cloud.controller.await_task((await cloud.ask(hosts.EvacuateHost(drained))).task_id, 3600)
        assert (task.state, "the repair of one of its copies makes no progress" in task.error) == (
            TaskState.FAILED,
            True,
        )


@pytest.mark.parametrize("host_count", [3, 4])
async def test_a_drain_fails_while_a_disk_needs_the_host(autojump_clock, host_count: int) -> None:
    """Another copy is away. Once that is being repaired, the drain waits."""
    async with ring_cloud(host_count) as (cloud, _):
        await cloud.new_volume("data", storage="ring")
        drained, other, _ = sorted(await hosts_of(cloud, "data"))
        await set_copies(cloud, other, CopyState.AWAY)
        task = await cloud.attempt(hosts.EvacuateHost(drained))
        assert "is away or has failed, and without this host it would have no majority" in task.error
        await set_copies(cloud, other, CopyState.BEHIND)
        await trio.sleep(5)
        drain = await cloud.ask(hosts.EvacuateHost(drained))
        assert (await cloud.controller.await_task(drain.task_id, 20)).state is TaskState.OPEN
        await set_copies(cloud, other, CopyState.CURRENT)
        task = await cloud.controller.await_task(drain.task_id, 3600)
        assert (task.state is TaskState.OPEN, task.error) == (False, "")


async def test_a_drain_fails_if_a_replacement_is_refused(autojump_clock) -> None:
    """Another host could take the copy."""
    async with ring_cloud(4) as (cloud, driver):
        await cloud.new_volume("data", storage="ring")
        driver.refusal = "no quorum"
        task = await cloud.attempt(hosts.EvacuateHost(min(await hosts_of(cloud, "data"))))
        assert (task.state, task.error.endswith("cannot be replaced: no quorum")) == (TaskState.FAILED, True)


async def test_a_recovery_needs_lost_copies_and_a_stopped_server(autojump_clock) -> None:
    """A copy on a host that answers is lost only if that host says so."""
    async with ring_cloud(5) as (cloud, driver):
        await cloud.create("web", storage="ring")
        [disk], recover = (d for d in cloud.pool.disks.values() if d.replication), RecoverRingDisks("web", "demo", True)
        lost = sorted({sr.removesuffix("-local") for sr in disk.stores} - {running_on(cloud)["web"]})[:2]
        for host in lost:
            await set_copies(cloud, host, CopyState.AWAY)
        with pytest.raises(ServiceError, match=f"on host {lost[0]} is not lost, only cut off"):
            await cloud.ask(recover)
        for host in lost:
            await set_copies(cloud, host, CopyState.AWAY, problem="its directory is missing")
        with pytest.raises(ServiceError, match="`ringstead server stop web --hard` first"):
            await cloud.ask(recover)
        await driver.power((await cloud.server("web")).record.id, PowerAction.CUT)
        assert len(await cloud.ask(recover)) == 1


async def test_the_operators_commands(memory_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Settings are checked and kept. A recovery needs two lost copies, hosts that are off, room, and consent."""
    socket = memory_path / "controller.control"
    monkeypatch.setattr(client.Controller, "_find", lambda _: socket)

    async def run(line: str) -> str:
        answer = await trio.to_thread.run_sync(call, ring, line.split())
        return f"{answer.code} {answer.out}{answer.error}"

    async with ring_cloud(5) as (cloud, driver):
        await driver.nursery.start(serve_control, socket, control_operations(cloud.service))
        volume = (await cloud.new_volume("data", storage="ring")).record.id
        await cloud.new_volume("plain", storage="local")
        assert "an hour to a year" in await run("set --repair-rate 5MiB --scrub-every 1s")
        await run("set --repair-rate unlimited")
        assert "repair rate     unlimited\nscrub every     30d\nreplace after   1h" in await run(
            "set --replace-after 1h"
        )
        assert "volume plain is not on the ring" in await run("scrub plain --project demo")
        assert (await run("scrub data --project demo")).startswith("0 scrubbing data")
        assert "has a majority" in await run("recover data --project demo --yes")

        kept, *lost = sorted(await hosts_of(cloud, "data"))
        spare = sorted(cloud.pool.hosts.keys() - {kept, *lost})
        for host in lost:
            cloud.pool.kill_host(host)
            cloud.pool.srs[f"{host}-local"] = replace(cloud.pool.srs[f"{host}-local"], hosts=frozenset({host}))
        assert "scrub it after its repair" in await run("scrub data --project demo")
        assert f"`ringstead host fence {lost[0]}` first" in await run("recover data --project demo --yes")
        cloud.pool.hosts |= {host: replace(cloud.pool.hosts[host], fenced=True) for host in lost}
        await cloud.do(hosts.EvacuateHost(spare[0]))
        assert "add hosts first" in await run("recover data --project demo --yes")
        await cloud.ask(hosts.EnableHost(spare[0]))
        assert await run("recover data --project demo") == "1 nothing was changed; --yes accepts the loss"
        assert driver.calls == [("scrub", volume)]
        assert "is lost, even if it was flushed" in await run("recover data --project demo --yes")
        _, disk_id, first, *new = driver.calls[-1]
        assert (disk_id, first, sorted(new)) == (volume, f"{kept}-local", [f"{host}-local" for host in spare])


async def test_a_disabled_host_gets_no_copy(autojump_clock) -> None:
    """The replacement waits, with the reason, until it is enabled."""
    async with ring_cloud(4) as (cloud, driver):
        await cloud.ask(hosts.DisableHost("h1"))
        await cloud.new_volume("data", storage="ring")
        driver.stored = RingSettings(replace_after_s=10)
        cloud.pool.kill_host("h4")
        await trio.sleep(30)
        [waiting] = (await cloud.ask(ShowRingUpkeep())).replacements
        assert waiting.obstacle.startswith("no other host can take the copy")
        await cloud.ask(hosts.EnableHost("h1"))
        await trio.sleep(20)
        assert await hosts_of(cloud, "data") == {"h1", "h2", "h3"}
