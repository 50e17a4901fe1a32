"""An exercise as a task: its claim, its end by the operator or by a crash, and what earlier runs have left."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from scheduler.answers.pools import ExerciseProgress
from scheduler.drivers.checks import Status
from scheduler.drivers.hypervisor import DiskSpec
from scheduler.errors import ErrorKind, ServiceError
from scheduler.exercise.cleanup import remove_scratch
from scheduler.lifecycle.actions.pool_check import REMOVAL
from scheduler.placement.claim import Batch, Claim, HostShare
from scheduler.pools.placement_requests import memory_claim_mib
from scheduler.requests import images
from scheduler.requests.pools import CheckPool, ExercisePool, WatchExercise
from scheduler.service.service import Caller
from scheduler.tasks import machine
from scheduler.tasks.tools import LostLease
from scheduler.xen.driver import XenPool
from tests.scheduler.checked import CheckedCloud, checked_cloud, only_steps, with_status
from tests.scheduler.xen.simulated import MIB, server_spec, shared_sr

pytestmark = pytest.mark.slow


@pytest.fixture
async def cloud(tmp_path: Path) -> AsyncIterator[CheckedCloud]:
    """A controller with one pool."""
    async with checked_cloud(tmp_path) as made:
        yield made


async def hang_at(cloud: CheckedCloud, method: str, argument: str = "") -> ExerciseProgress:
    """Start an exercise, and wait until it hangs in a call."""
    cloud.sim.fault(method, hang=True, count=1, argument=argument)
    started = await cloud.ask(ExercisePool("p1"))
    await cloud.until(lambda: not cloud.sim.faults_left())
    return started


async def test_a_stopped_exercise_removes_what_it_made(cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Until then it shows its step, holds claims on two hosts, and keeps a second exercise out."""
    only_steps(monkeypatch, "create a private network", "rename a server")
    before = cloud.contents()
    started = await hang_at(cloud, "VM.set_name_label", "-server")
    assert (await cloud.ask(WatchExercise(started.task_id))).step == "rename a server"
    assert len({claim.host.host_id for claim in cloud.tools.claims.all()}) == 2
    assert {claim.host.memory_mib for claim in cloud.tools.claims.all()} == {memory_claim_mib(384, 2)}
    with pytest.raises(ServiceError, match="pool p1 is busy: task 1, check pool"):
        await cloud.ask(ExercisePool("p1"))
    *_, interrupted, removal = await cloud.ended(started, stop=True)
    assert (interrupted.seen, removal.seen) == ("the check was interrupted", "nothing is left")
    assert cloud.contents() == before


@pytest.mark.parametrize(
    ("step", "method"),
    [
        ("write and remove a task mark", "pool.remove_from_other_config"),
        ("create and delete a VLAN", "VLAN.destroy"),
        ("disown and adopt a server", "VDI.add_to_other_config"),
    ],
)
async def test_the_next_controller_removes_what_a_killed_one_left(
    step: str, method: str, cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Even a VM and a disk that have no marks at that moment. The steps are not repeated."""
    only_steps(monkeypatch, step)
    before = cloud.contents()
    started = await hang_at(cloud, method, "-boot" if "VDI" in method else "")
    await cloud.kill()
    assert not any(row["other_config"].get("ringstead-server") for row in cloud.sim.rows("VM"))
    await cloud.start()
    failures = with_status(await cloud.ended(started), Status.FAILURE)
    assert {name: each.seen for name, each in failures.items()} == {step: "the controller stopped in this step"}
    assert cloud.contents() == before


async def test_the_next_run_removes_leftovers_and_nothing_else(
    cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Not the cluster's servers, another cluster's checks, or an operator's copy, whatever their names and tags."""
    only_steps(monkeypatch, "create a volume")
    own, other = cloud.tools.pools.hypervisor("p1"), XenPool(cloud.sim.pool_settings(), "c2").checks.scratch()
    inventory = await own.inventory()
    await own.create_server(server_spec(inventory, "pool-check-1-server"), inventory.hosts[0].uuid)
    await other.create_disk(DiskSpec("pool-check-2-volume", "pool-check-2-volume", MIB, shared_sr(inventory).uuid))
    await other.checks.create_private_network("pool-check-2-network", "pool-check-2-network")
    before = cloud.contents()
    cloud.sim.fault("VDI.destroy", error=["SR_BACKEND_FAILURE_80", "", "Failed to mark VDI hidden"])
    failure = with_status(await cloud.exercise(), Status.FAILURE)[REMOVAL]
    (left,) = (vdi for vdi in cloud.sim.disks() if vdi.ref not in before["VDI"])
    assert (f"left: disk {left.uuid}" in failure.seen, "The next `pool check" in failure.remedy) == (True, True)
    assert not list(cloud.tools.claims.all())
    cloud.sim.pool().faults.cancel()
    sr = cloud.named("SR", "Shared")
    copy = cloud.sim.pool().database.add("VDI", SR=sr.ref, managed=True, other_config=dict(left["other_config"]))
    cloud.sim.settle()
    first, *_, last = await cloud.exercise()
    assert (first.subject, first.seen) == ("remove what earlier checks left", "1 object")
    assert (last.status, last.seen) == (Status.WARNING, f"left: disk {copy.uuid}")
    assert cloud.contents() == {**before, "VDI": before["VDI"] | {copy.ref}}


async def test_nothing_is_removed_without_the_lease(cloud: CheckedCloud) -> None:
    """A run that wakes up after another has taken over leaves that one's objects alone."""

    async def lost() -> None:
        raise LostLease("taken over")

    pool = cloud.tools.pools.hypervisor("p1").checks.scratch()
    await pool.create_disk(DiskSpec("pool-check-later-volume", "volume", MIB, shared_sr(await pool.inventory()).uuid))
    with pytest.raises(LostLease):
        await remove_scratch(pool, ["stalled"], [], lost)
    assert len(cloud.sim.disks()) == 1


async def test_a_pool_that_goes_silent_ends_the_exercise(cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """The remaining steps do not each wait for it, and the claim is released."""
    only_steps(monkeypatch, "grow a volume", "create a private network")
    monkeypatch.setattr(machine, "BACKOFF_FIRST_S", 0.0)

    async def cut_off(*_: object) -> None:
        cloud.sim.fault("*", cut="before")
        await cloud.connect(None).inventory()

    monkeypatch.setattr(XenPool, "resize_disk", cut_off)
    findings = await cloud.exercise()
    assert [(each.subject, each.status.value) for each in findings[-3:]] == [
        ("grow a volume", "failure"),
        ("the remaining steps", "skipped"),
        (REMOVAL, "failure"),
    ]
    assert not list(cloud.tools.claims.all())


async def test_an_exercise_takes_only_unclaimed_room(cloud: CheckedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Memory that stopped servers have claimed is free in the pool, and still not the check's to take."""
    only_steps(monkeypatch, "create a volume")
    places = []
    for usage in sorted(cloud.tools.claims.usage()[0], key=lambda each: each.limit.host_id):
        places.append((await cloud.exercise(sr="Shared storage"))[0].seen)
        share = HostShare(usage.limit.host_id, usage.limit.memory_mib - 100, 1)
        cloud.tools.claims.commit(Batch(share.host_id, (Claim(share.host_id, "demo", share),)))
    full, removal = await cloud.exercise()
    assert cloud.tools.pools.host(share.host_id).name in places[1]
    assert (full.status, f"no open host has {memory_claim_mib(384, 2)} MiB of" in full.seen) == (Status.FAILURE, True)
    assert removal.status is Status.OK


async def test_bad_requests_are_refused(cloud: CheckedCloud) -> None:
    """With one line that says what is wrong; and all of them for anybody but an operator."""
    await cloud.ask(images.RegisterImage("installer", "iso", MIB, MIB, "debian", "md5"))
    exercise = ExercisePool("p1")
    for request, says in (
        (CheckPool("p9"), "no pool"),
        (replace(exercise, image="none"), "no image 'none'"),
        (replace(exercise, image="installer"), "is an ISO"),
        (replace(exercise, sr="Fast"), "has no SRs called 'Fast'; it has .*'Shared storage'"),
        (WatchExercise(7), "task 7 is not a pool check"),
    ):
        with pytest.raises(ServiceError, match=says):
            await cloud.ask(request)
        with pytest.raises(ServiceError) as refused:
            await cloud.service.ask(Caller("bob", "demo"), request)
        assert refused.value.kind is ErrorKind.FORBIDDEN
