"""Resetting the status of servers, volumes, snapshots and backups."""

from __future__ import annotations

import pytest

from scheduler.lifecycle.observed.reconcile import LOST, differences
from scheduler.lifecycle.observed.repair import read_state
from scheduler.records import store
from scheduler.records.types import ServerRecord, ServerState, VolumeRecord, VolumeState
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.requests.volumes import CreateVolume
from tests.ringstead.api.compute.conftest import VOLUMES, Demo

pytestmark = pytest.mark.slow


async def reset(demo: Demo, path: str, status: str, expected: int = 202, **more: str) -> str:
    """Reset as an administrator, and return the status that the resource has afterwards."""
    body = (
        {"os-resetState": {"state": status}} if "servers" in path else {"os-reset_status": {"status": status, **more}}
    )
    if expected == 202:
        await demo.call("POST", f"{path}/action", body, status=403)
    answer = await demo.root.post(f"{path}/action", json=body)
    assert answer.status_code == expected, answer.text
    return next(iter((await demo.call("GET", path)).values()))["status"]


async def new_volume(demo: Demo) -> tuple[str, str]:
    key = (await demo.api.cloud.do(CreateVolume("data", "demo", 1 << 20, "z1"))).subject
    return key, f"{VOLUMES}/{key}"


async def change(demo: Demo, kind: type, path: str, **values: object) -> None:
    await demo.api.cloud.controller.request(lambda t: store.change(t.connection, kind, path[-36:], **values))


async def test_a_server_that_is_reset_to_error_keeps_its_claim(demo: Demo) -> None:
    """It shows ERROR until another reset or a reboot, and the reconciler has nothing to release."""
    server = await demo.server()
    assert await reset(demo, server, "error") == "ERROR"
    assert differences(await read_state(demo.api.cloud.controller.tools)) == []
    assert await reset(demo, server, "active") == "ACTIVE"
    assert await reset(demo, server, "paused", 400) == "ACTIVE"
    await reset(demo, server, "error")
    await demo.call("POST", f"{server}/action", {"reboot": {"type": "HARD"}})
    await demo.settle()
    assert (await demo.call("GET", server))["server"]["status"] == "ACTIVE"


async def test_only_what_the_pool_has_comes_back_from_error(demo: Demo) -> None:
    """What was lost and has reappeared gets its real state. What has failed has no claim, and stays failed."""
    server, (_, volume) = await demo.server(), await new_volume(demo)
    await demo.call("POST", f"{server}/action", {"os-stop": None})
    await demo.settle()
    for fault, statuses, answers in (
        ("failed", ("ERROR", "error"), (409, 400)),
        (LOST, ("SHUTOFF", "available"), (202, 202)),
    ):
        await change(demo, ServerRecord, server, state=ServerState.ERROR, fault=fault)
        await change(demo, VolumeRecord, volume, state=VolumeState.ERROR, fault=fault)
        assert await reset(demo, server, "active", answers[0]) == statuses[0]
        assert await reset(demo, volume, "available", answers[1]) == statuses[1]


async def test_a_reset_never_frees_an_attached_volume(demo: Demo) -> None:
    """Neither does it if the record has forgotten the server, whose VM still holds the disk."""
    server, (key, volume) = await demo.server(), await new_volume(demo)
    assert await reset(demo, volume, "in-use", 400) == "available"
    await demo.call("POST", f"{server}/os-volume_attachments", {"volumeAttachment": {"volumeId": key}})
    assert await reset(demo, volume, "available", 400) == "in-use"
    assert await reset(demo, volume, "error", 400, attach_status="detached") == "in-use"
    assert await reset(demo, volume, "error") == "error"
    await demo.call("DELETE", volume, status=400)
    assert await reset(demo, volume, "in-use") == "in-use"
    await change(demo, VolumeRecord, volume, state=VolumeState.ERROR, fault=LOST, server_id="")
    assert await reset(demo, volume, "available", 400) == "error"


async def test_what_is_marked_is_not_used_but_can_be_deleted(demo: Demo) -> None:
    """A reset also ends a reservation, but never makes a damaged backup available."""
    server, (key, volume) = await demo.server(), await new_volume(demo)
    made = {}
    for noun in ("snapshot", "backup"):
        made[noun] = (await demo.call("POST", f"/volume/v3/{noun}s", {noun: {"volume_id": key}}))[noun]["id"]
        await demo.settle()
    snapshot, backup = (f"/volume/v3/{noun}s/{each}" for noun, each in made.items())
    await demo.call("POST", f"{volume}/action", {"os-reserve": {}})
    assert await reset(demo, volume, "available") == "available"
    for path, use, body in (
        (volume, f"{server}/os-volume_attachments", {"volumeAttachment": {"volumeId": key}}),
        (snapshot, VOLUMES, {"volume": {"snapshot_id": made["snapshot"]}}),
        (backup, f"{backup}/restore", {"restore": {}}),
    ):
        assert await reset(demo, path, "sleeping", 400) == "available"
        assert await reset(demo, path, "error") == "error"
        assert "has reset the status" in str(await demo.call("POST", use, body, status=400))
        assert await reset(demo, path, "available") == "available"
        await reset(demo, path, "error")
    await change(demo, BackupRecord, backup, state=BackupState.DAMAGED)
    assert await reset(demo, backup, "available", 400) == "error"
    assert (await demo.root.post(f"{snapshot}/action", json={"os-force_delete": {}})).status_code == 202
    await demo.call("DELETE", volume)
    await demo.call("GET", volume, status=404)
