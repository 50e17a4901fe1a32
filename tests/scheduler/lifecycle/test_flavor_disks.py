"""Swap and ephemeral disks in simulated XenAPI pools. tests/guests/test_flavor_disks.py has them in a real guest."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest

from scheduler.drivers.hypervisor import NextSr, Refused, Unreachable
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.clones.request import NewClone
from scheduler.lifecycle.servers.change_operations import resize_server
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, TaskRecord, TaskState
from scheduler.requests import backups, images, server_changes, servers
from scheduler.tasks.tools import Job, Outcome
from scheduler.xen.verbs.changes import Changes
from tests.scheduler.backups.test_volume_content import Death
from tests.scheduler.site import Site, running_site
from tests.scheduler.xen.simulated import MIB
from tests.support.sizes import FULL_SIZE
from tests.support.task_actions import ACTION_NAMES, ACTIONS

pytestmark = pytest.mark.slow

GIB, WEB = 1 << 30, ("web", "demo")
MARK_AT = 5 * MIB


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    """With the flavors `roomy` and `larger`. Every action runs twice, as after a kill."""
    async with running_site(tmp_path) as made:
        await made.ask(images.CreateFlavor("roomy", 256, 1, 8 * MIB, ephemeral_bytes=GIB, swap_bytes=4 * MIB))
        await made.ask(images.CreateFlavor("larger", 256, 1, 8 * MIB, ephemeral_bytes=2 * GIB, swap_bytes=8 * MIB))
        actions = dict(ACTIONS)

        async def twice(job: Job) -> Outcome:
            action = actions[ACTION_NAMES[job.task.kind][job.task.stage]]
            await action(job)
            return await action(job)

        for kind in ("build", "resize", "rebuild"):
            for name in ACTION_NAMES[kind].values():
                monkeypatch.setitem(ACTIONS, name, twice)
        yield made
        assert await made.leftovers() == []


def files(site: Site, name: str) -> dict[str, Path]:
    """The flavor's disks in a server's VM, by label."""
    inside = {vbd["VDI"] for vbd in site.rows("VBD") if vbd["VM"] == site.vm(name).ref}
    ids = {vdi.ref: vdi["other_config"]["ringstead-disk"] for vdi in site.rows("VDI") if vdi.ref in inside}
    paths = {key.rpartition("-")[2]: f"{ref.removeprefix('OpaqueRef:')}.raw" for ref, key in ids.items()}
    return {label: site.sim.folder / "disks" / paths[label] for label in ("ephemeral0", "swap0") if label in paths}


def sizes(site: Site, name: str = "web") -> dict[str, int]:
    """Their sizes, after checking that they are formatted, recorded and claimed."""
    (server,), found = site.records(ServerRecord, name=name), {}
    for label, path in files(site, name).items():
        with path.open("rb") as file:
            assert label.encode() in file.read(4096)
        found[label] = path.stat().st_size
    (claim,) = site.tools.claims.of(server.id)
    claimed = {
        each.disk_id.rpartition("-")[2]: each.size_bytes for each in claim.disks if each.disk_id != server.disk_id
    }
    assert found == claimed == {kind.value: size_bytes for kind, size_bytes in server.flavor_disks.items()}
    return found


def mark(site: Site) -> None:
    with files(site, "web")["ephemeral0"].open("r+b") as file:
        file.seek(MARK_AT)
        file.write(b"mine")


def is_marked(site: Site, name: str = "web") -> bool:
    with files(site, name)["ephemeral0"].open("rb") as file:
        file.seek(MARK_AT)
        return file.read(4) == b"mine"


async def test_only_a_rebuild_erases_the_ephemeral_disk(site: Site) -> None:
    """It stays through a move and shelving, and grows in a resize. The deletion leaves no disk."""
    await site.server("web", flavor="roomy")
    assert sizes(site) == {"ephemeral0": GIB, "swap0": 4 * MIB}
    mark(site)
    await site.do(servers.MigrateServer(*WEB))
    for request in (server_changes.ShelveServer, servers.OffloadServer, servers.UnshelveServer):
        await site.do(request(*WEB))
    await site.do(server_changes.ResizeServer(*WEB, "larger", revertible=True))
    assert (sizes(site), is_marked(site)) == ({"ephemeral0": 2 * GIB, "swap0": 8 * MIB}, True)
    await site.do(server_changes.RevertResize(*WEB))
    assert (sizes(site), is_marked(site)) == ({"ephemeral0": 2 * GIB, "swap0": 4 * MIB}, True)
    await site.do(server_changes.ResizeServer(*WEB, "small"))
    assert (sizes(site), is_marked(site)) == ({"ephemeral0": 2 * GIB}, True)
    await site.do(server_changes.RebuildServer(*WEB))
    assert (sizes(site), is_marked(site)) == ({"ephemeral0": 2 * GIB}, False)
    await site.do(servers.DeleteServer(*WEB))
    assert [vdi["name_label"] for vdi in site.rows("VDI") if vdi["name_label"].startswith("web")] == []


@pytest.mark.parametrize("flavor", ["small", "roomy"])
async def test_a_server_that_boots_from_a_volume_has_them_too(site: Site, flavor: str) -> None:
    """From its build, or from a resize."""
    await site.server("web", flavor=flavor, image="", block_devices=[BlockDevice(image="debian", boot=True)])
    assert len(sizes(site)) == 2 * (flavor == "roomy")
    await site.do(server_changes.ResizeServer(*WEB, "larger"))
    await site.do(servers.MigrateServer(*WEB))
    assert sizes(site) == {"ephemeral0": 2 * GIB, "swap0": 8 * MIB}


async def test_backups_and_clones_leave_them_out(site: Site) -> None:
    """The new servers get empty ones, and a restore in place keeps the server's."""
    await site.server("web", flavor="roomy")
    mark(site)
    assert [each.name for each in (await site.backup("saved", server="web")).disks] == ["root"]
    await site.do(backups.RestoreNewServer("saved", "demo", "copy"))
    task = await site.do(servers.CloneServer(*WEB, NewClone("twin")))
    assert "server twin lacks the files on the ephemeral disk" in task.data.notices
    await site.do(backups.RestoreIntoServer("saved", "demo", "web"))
    for name in ("web", "copy", "twin"):
        assert (sizes(site, name), is_marked(site, name)) == ({"ephemeral0": GIB, "swap0": 4 * MIB}, name == "web")


async def test_a_snapshot_has_them(site: Site) -> None:
    """While it exists, no resize changes the set of disks."""
    await site.server("web", flavor="roomy")
    await site.do(servers.SnapshotServer(*WEB, "before"))
    mark(site)
    assert "has snapshots" in await site.refused(server_changes.ResizeServer(*WEB, "small"))
    await site.do(servers.RevertServer(*WEB, "before"))
    assert (sizes(site), is_marked(site)) == ({"ephemeral0": GIB, "swap0": 4 * MIB}, False)


async def test_a_failed_resize_gives_the_swap_disk_back(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The server runs again, and claims what it has."""
    await site.ask(images.CreateFlavor("swapping", 256, 1, 8 * MIB, swap_bytes=2 * MIB))
    await site.server("web", flavor="swapping")
    make_disk = Changes.make_disk

    async def only_small(self: Changes, server_id: str, spec, progress) -> None:
        if spec.size_bytes > 2 * MIB:
            raise NextSr("the storage is full")
        await make_disk(self, server_id, spec, progress)

    monkeypatch.setattr(Changes, "make_disk", only_small)
    assert (await site.attempt(server_changes.ResizeServer(*WEB, "roomy"))).state is TaskState.FAILED
    assert (sizes(site), site.records(ServerRecord)[0].state) == ({"swap0": 2 * MIB}, ServerState.ACTIVE)


async def test_a_failed_resize_takes_a_new_ephemeral_disk_back(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """It was attached before the swap disk was refused, and has no claim any more."""
    await site.server("web")
    driver = type(site.tools.pools.hypervisor("p1"))
    attach_disk = driver.attach_disk

    async def no_swap(self, server_id: str, disk_id: str, **how):
        if disk_id.endswith("swap0"):
            raise Refused("there is no free device")
        return await attach_disk(self, server_id, disk_id, **how)

    monkeypatch.setattr(driver, "attach_disk", no_swap)
    assert (await site.attempt(server_changes.ResizeServer(*WEB, "roomy"))).state is TaskState.FAILED
    assert sizes(site) == {}


async def storage_is_full(self: Changes, server_id: str, spec, progress, make_disk=Changes.make_disk) -> None:
    if spec.disk_id.endswith("swap0"):
        raise NextSr("the storage is full")
    await make_disk(self, server_id, spec, progress)


@pytest.mark.parametrize("is_away", [False, True])
async def test_a_failed_resize_keeps_an_ephemeral_disk_that_the_records_lack(site: Site, is_away: bool) -> None:
    """The database is from before the resize that added it. No disk has grown, and it is the server's own again."""
    poll = Pools.poll

    async def poll_without_it(*arguments, **options):
        found = await poll(*arguments, **options)
        hidden = is_away and any(task.stage == "stop" for task in site.records(TaskRecord))
        return replace(found, disks=()) if hidden else found

    await site.ask(images.CreateFlavor("grown", 256, 1, 64 * MIB, ephemeral_bytes=2 * GIB, swap_bytes=2 * MIB))
    await site.server("web")
    (old,) = site.records(ServerRecord)
    await site.do(server_changes.ResizeServer(*WEB, "roomy"))
    mark(site)
    await site.controller.request(lambda t: store.change(t.connection, ServerRecord, old.id, options=old.options))
    with patch.object(Changes, "make_disk", storage_is_full), patch.object(Pools, "poll", poll_without_it):
        assert (await site.attempt(server_changes.ResizeServer(*WEB, "grown"))).state is TaskState.FAILED
    assert (is_marked(site), files(site, "web")["ephemeral0"].stat().st_size) == (True, GIB)
    assert int(site.vdi("web")["virtual_size"]) == old.disk_bytes
    assert ephemeral_bytes(site) == (GIB, GIB)
    await site.do(server_changes.ResizeServer(*WEB, "grown"))
    assert (sizes(site), is_marked(site)) == ({"ephemeral0": 2 * GIB, "swap0": 2 * MIB}, True)


def ephemeral_bytes(site: Site) -> tuple[int, int]:
    """What the only server's record and its claim say of the ephemeral disk."""
    (server,) = site.records(ServerRecord)
    (claim,) = site.tools.claims.of(server.id)
    claimed_bytes = sum(share.size_bytes for share in claim.disks if share.disk_id.endswith("ephemeral0"))
    return server.options.ephemeral_bytes, claimed_bytes


def submit_as_held(transaction) -> int:
    _, task = resize_server(transaction, *WEB, "roomy", 0)
    store.change(transaction.connection, TaskRecord, task.id, data=replace(task.data, was_held=True))
    return task.id


async def test_a_held_resize_that_cannot_reach_its_pool_invents_no_disk(site: Site) -> None:
    """It fails before it has made one. A recorded ephemeral disk could never be given back."""

    async def unreachable(*_arguments, **_options):
        raise Unreachable("the pool does not answer")

    async def refuse(*_arguments):
        raise Refused("the guest does not shut down")

    await site.server("web")
    with patch.object(Pools, "poll", unreachable), patch("scheduler.lifecycle.actions.resize.switch", refuse):
        task = await site.controller.await_task(await site.controller.request(submit_as_held), 60)
    assert task.state is TaskState.FAILED
    assert (sizes(site), ephemeral_bytes(site)) == ({}, (0, 0))


async def test_a_held_resize_that_rolls_back_keeps_its_ephemeral_disk_claimed(site: Site) -> None:
    """The guest may have used that disk, so it stays, and counts."""
    await site.server("web")
    with patch.object(Changes, "make_disk", storage_is_full):
        task = await site.controller.await_task(await site.controller.request(submit_as_held), 60)
    assert task.state is TaskState.FAILED
    assert (sizes(site), ephemeral_bytes(site)) == ({"ephemeral0": GIB}, (GIB, GIB))


async def drive_does_not_fit(self: Changes, server_id: str, spec) -> None:
    raise NextSr("the storage is full")


@pytest.mark.parametrize(("verb", "fault"), [("make_disk", storage_is_full), ("write_disk", drive_does_not_fit)])
async def test_a_rebuild_that_runs_out_of_room_leaves_no_old_user_data(site: Site, verb: str, fault) -> None:
    """It fails, and the next one makes the disks."""
    await site.server("web", flavor="roomy", first_boot=FirstBoot(user_data=b"#!/bin/old"))
    with patch.object(Changes, verb, fault):
        task = await site.attempt(server_changes.RebuildServer(*WEB, first_boot=FirstBoot(user_data=b"#!/bin/new")))
    assert (task.state, "rebuild it again" in task.error) == (TaskState.FAILED, True)
    assert "web config drive" not in {vdi["name_label"] for vdi in site.rows("VDI")}
    await site.do(server_changes.RebuildServer(*WEB))
    (drive,) = (vdi.ref.partition(":")[2] for vdi in site.rows("VDI") if vdi["name_label"] == "web config drive")
    assert b"#!/bin/new" in (site.sim.folder / "disks" / f"{drive}.raw").read_bytes()
    assert sizes(site) == {"ephemeral0": GIB, "swap0": 4 * MIB}


async def test_they_need_room(site: Site) -> None:
    """A build and a resize are refused if no storage can take them. So are sizes that no disk can have."""
    await site.ask(images.CreateFlavor("vast", 256, 1, 8 * MIB, ephemeral_bytes=2000 * GIB, swap_bytes=2000 * GIB))
    await site.server("web")
    assert "keeps its size" in await site.refused(server_changes.ResizeServer(*WEB, "vast"))
    assert await site.refused(servers.CreateServer(NewServer("big", "demo", "vast", "debian")))
    assert (sizes(site), len(site.records(ServerRecord))) == ({}, 1)
    for bad in ({"ephemeral_bytes": MIB}, {"swap_bytes": 1}, {"swap_bytes": -MIB}, {"ephemeral_bytes": 1 << 50}):
        assert "disk" in await site.refused(images.CreateFlavor("bad", 256, 1, 0, **bad))
    vars(site.tools)["has_format_4"] = lambda: False
    assert "upgrade finish" in await site.refused(images.CreateFlavor("early", 256, 1, 0, swap_bytes=MIB))


async def test_a_resize_survives_a_death_of_the_controller(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Swap is made anew, and the ephemeral disk keeps its content. At full size it dies after every call."""
    await site.server("web", flavor="roomy", zone="z1")
    mark(site)
    death = Death(site, monkeypatch, "resize")
    for at in itertools.count(1, 1 if FULL_SIZE else 11):
        death.at, death.struck = at, False
        flavor, swap_bytes = ("larger", 8 * MIB) if at % 2 else ("roomy", 4 * MIB)
        await site.do(server_changes.ResizeServer(*WEB, flavor))
        assert (sizes(site), is_marked(site)) == ({"ephemeral0": 2 * GIB, "swap0": swap_bytes}, True), at
        if not death.struck:
            break
    assert at > 5
