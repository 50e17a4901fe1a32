"""Clones of servers in simulated XenAPI pools. tests/guests/test_clones.py has those on libvirt hosts."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import trio

from scheduler.drivers.hypervisor import NextHost, PowerAction, Refused
from scheduler.errors import ServiceError
from scheduler.first_boot.servers import FirstBoot
from scheduler.lifecycle.clones import steps
from scheduler.lifecycle.clones.request import NewClone
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.types import Firmware, ServerRecord, ServerState, VolumeRecord
from scheduler.requests import projects, servers, volumes
from scheduler.requests.servers import CloneServer
from scheduler.service.service import Caller
from scheduler.tasks.tools import Job, Outcome
from tests.scheduler.site import Site, running_site
from tests.scheduler.xen.simulated import MIB
from tests.support.task_actions import ACTION_NAMES, ACTIONS

WEB = ("web", "demo")


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    """With the stopped server `web`, which has the volume `data`."""
    async with running_site(tmp_path) as made:
        await made.volume("data")
        first_boot = FirstBoot(user_data=b"#!/bin/sh\n")
        await made.server("web", volumes=["data"], stopped=True, firmware=Firmware.UEFI, first_boot=first_boot)
        made.write("web", 5 * MIB)
        yield made


def clone(name: str = "twin", of: str = "web", **wanted: Any) -> CloneServer:
    return CloneServer(of, "demo", NewClone(name, **wanted))


@pytest.mark.medium
async def test_a_clone_survives_the_loss_of_each_stage_and_host(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each action runs twice, as after a kill, and the first host fails; the clone has the disks of the first instant."""
    before, actions = (site.read("web"), site.read("data")), dict(ACTIONS)

    async def twice(job: Job) -> Outcome:
        if job.task.stage == "start" and not job.task.round:
            site.write("web", 6 * MIB)
            raise NextHost("the host is out of memory")
        action = actions[ACTION_NAMES[job.task.kind][job.task.stage]]
        await action(job)
        return await action(job)

    for name in ACTION_NAMES["build"].values():
        monkeypatch.setitem(ACTIONS, name, twice)
    task = await site.do(request := clone(start=True, id=str(uuid.UUID(int=1))))
    assert (task.round, (await site.ask(request)).task_id) == (1, task.id)
    assert "boot" not in task.data
    assert not any(vdi["is_a_snapshot"] for vdi in site.rows("VDI"))
    assert len({vif["MAC"] for vif in site.rows("VIF")}) == 2
    (web,), (twin,) = (site.records(ServerRecord, name=name) for name in ("web", "twin"))
    assert (twin.state, twin.image_id) == (ServerState.ACTIVE, web.image_id)
    assert site.vm("twin")["HVM_boot_params"]["firmware"] == "uefi"
    assert site.records(FirstBootRecord, id=twin.id) == [FirstBootRecord(twin.id, twin.id, "twin")]
    await site.do(servers.DeleteServer(*WEB))
    assert (site.read("twin"), site.read("twin-data")) == before
    assert await site.leftovers() == []


@pytest.mark.medium
async def test_a_boot_volume_is_copied_for_each_of_two_clones_at_once(site: Site) -> None:
    """A running server's boot volume is copied also with `no_volumes`."""
    content = await site.volume("system", bootable=True)
    await site.server("db", image="", boot_volume="system")
    async with trio.open_nursery() as nursery:
        for name in ("one", "two"):
            nursery.start_soon(site.do, clone(name, "db", no_volumes=True))
    assert site.read("one") == site.read("two-system") == content
    assert site.records(ServerRecord, name="one")[0].options.boot_volume == "one-system"
    assert await site.leftovers() == []


@pytest.mark.medium
async def test_a_clone_that_fails_or_is_deleted_leaves_nothing(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Until then its source cannot be deleted."""
    copied, may_fail, disk_count = trio.Event(), trio.Event(), len(site.rows("VDI"))

    async def fail(*_: Any, **__: Any) -> None:
        copied.set()
        await may_fail.wait()
        raise Refused("the pool refuses")

    monkeypatch.setattr(steps, "configure", fail)
    await site.ask(clone())
    await copied.wait()
    assert "is being cloned" in await site.refused(servers.DeleteServer(*WEB))
    assert "is being cloned" in await site.refused(volumes.DetachVolume("data", "demo"))
    await site.ask(servers.DeleteServer("twin", "demo"))
    may_fail.set()
    assert (await site.attempt(clone("other"))).error == "the pool refuses"
    assert await site.leftovers() == []
    assert (len(site.rows("VDI")), len(site.records(VolumeRecord))) == (disk_count, 1)


@pytest.mark.medium
async def test_an_earlier_release_makes_no_empty_clone(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """A controller that takes the task for an ordinary build fails it."""
    monkeypatch.setattr(steps, "is_clone", lambda task: False)
    with suppress(ServiceError):
        await site.attempt(clone())
    assert site.records(ServerRecord, name="twin")[0].state is ServerState.ERROR


@pytest.mark.medium
async def test_a_refused_clone_leaves_no_record_and_no_claim(site: Site) -> None:
    """Names, quotas and locks hold, and the pool is not asked for what it cannot do."""
    assert "already" in await site.refused(clone("web"))
    assert "no snapshot" in await site.refused(clone(snapshot="old"))
    await site.do(servers.SnapshotServer(*WEB, "old"))
    assert "cannot clone from a snapshot" in await site.refused(clone(snapshot="old"))
    await site.do(servers.SwitchServer(*WEB, PowerAction.START))
    assert "at one instant" in await site.refused(clone())
    await site.ask(projects.SetQuota("demo", servers=1))
    assert "quota" in await site.refused(clone(no_volumes=True))
    await site.ask(servers.LockServer(*WEB, True, ""))
    with pytest.raises(ServiceError, match="is locked"):
        await site.service.ask(Caller("ann", "demo"), clone())
    assert [len(site.records(ServerRecord)), len(site.records(VolumeRecord)), len([*site.tools.claims.all()])] == [
        1,
        1,
        2,
    ]
