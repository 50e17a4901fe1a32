"""Deploying, erasing and joining write only what was approved, and only once."""

from __future__ import annotations

import base64
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
import trio

from scheduler.drivers.replication import RING_SR
from scheduler.errors import ServiceError
from scheduler.formats.installer_protocol import UNKNOWN_DEVICE
from scheduler.lifecycle.failover.fencing import forget_bmc
from scheduler.placement.claim import Claim, DiskShare
from scheduler.records import store
from scheduler.records.infrastructure.machines import MachineState
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import Firmware, ImageRecord, TaskRecord, Visibility
from scheduler.requests import images, machines
from scheduler.requests.tasks import DropTask
from scheduler.tasks import holds
from tests.scheduler.metal.models import GB
from tests.scheduler.metal.rig import Rig

KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl operator"
DEPLOY = machines.DeployMachine("a", "debian", "a-SSD", ssh_keys=(KEY,), user_data=b"#!/bin/sh\necho private")


def contents(model) -> dict[str, tuple[str, ...]]:
    return {serial: disk.contents for serial, disk in model.disks.items() if disk.contents}


async def a_node(rig: Rig, name: str = "a", **more):
    model = await rig.enrol(name, **more)
    assert not (await rig.join(name, zone="z4")).record.fault
    rig.site.apply()
    return model


@pytest.mark.parametrize("has_bmc", [True, False])
async def test_a_deployment_and_its_end(rig: Rig, autojump_clock, has_bmc: bool) -> None:
    """Only the named disk is written and erased, and the deployed machine boots it even if it tries the network first."""
    model = await rig.enrol("a", has_bmc=has_bmc)
    model.disks["a-HDD1"] = replace(model.disks["a-HDD1"], contents=("ntfs",))
    assert (await rig.do(DEPLOY)).record.state is MachineState.DEPLOYED
    await rig.until(lambda: model.runs == "image")
    drives = [base64.b64decode(each) for each in model.orders[0].write_image.config_drives]
    assert [(each[32808:32816].strip(), KEY.split()[1].encode() in each) for each in drives] == [
        (b"cidata", True),
        (b"config-2", True),
    ]
    assert "private" not in str([dict(task.data) for task in rig.world.records(TaskRecord)])
    model.disks["a-SSD"] = replace(model.disks["a-SSD"], device=UNKNOWN_DEVICE)  # its user has added LVM
    shown = await rig.ask(machines.UndeployMachine("a"))
    if not has_bmc:
        await trio.sleep(5)
        assert "restart it now" in (await rig.ask(machines.ShowMachine("a"))).work.prompt
        model.press()
    shown = await rig.settled("a")
    assert (shown.record.state, shown.record.disks, model.is_on) == (MachineState.AVAILABLE, (), not has_bmc)
    assert contents(model) == {"a-HDD1": ("ntfs",)}


@pytest.mark.parametrize(
    ("change", "refusal"),
    [
        ({"serial": "other"}, "no disk with the serial number 'a-SSD'; it has other, a-HDD1"),
        ({"size_bytes": GB // 2}, "too small: it has 500 MB, and 1.1 GB are needed"),
        ({"device": "disk1-9"}, "holds the Ringstead device disk1-9; to destroy that, add --erase-device a-SSD"),
        ({"device": UNKNOWN_DEVICE}, "may hold a Ringstead device"),
        ({"device": "disk1-9,disk1-2"}, "of node n2, which the ring needs"),
        ({"is_system": True}, "holds the system of a Ringstead node"),
    ],
)
async def test_a_disk_is_checked_by_its_fresh_inventory(rig: Rig, autojump_clock, change: dict, refusal: str) -> None:
    """It has changed since the inspection. The second request is refused at once."""
    model = await rig.enrol("a")
    await rig.ask(machines.PowerMachine("a", "off"))
    model.disks["a-SSD"] = replace(model.disks["a-SSD"], **change)
    failed = (await rig.do(DEPLOY)).record
    assert (failed.state, failed.disks, model.orders) == (MachineState.DEPLOY_FAILED, (), [])
    assert refusal in failed.fault
    assert refusal in str(await rig.attempt(DEPLOY))


async def test_two_disks_with_one_serial_are_not_written(rig: Rig, autojump_clock) -> None:
    """Cheap enclosures report the same number for each."""
    model = await rig.enrol("a")
    model.disks["a-HDD1"] = replace(model.disks["a-HDD1"], serial="a-SSD")
    await trio.sleep(5)
    assert "2 disks have the serial number" in (await rig.do(DEPLOY)).record.fault


async def test_a_device_is_erased_only_by_name_and_while_all_nodes_run(rig: Rig, autojump_clock) -> None:
    """It may be the last copy otherwise."""
    model, request = rig.model("a"), replace(DEPLOY, erase_devices=("a-SSD",))
    model.disks["a-SSD"] = replace(model.disks["a-SSD"], device="disk1-9")
    await rig.ask(machines.AddMachine("a", model.url, "admin", "secret"))
    rig.site.change("n3", is_up=False)
    assert "may have the last copy of some data while n3 is down" in (await rig.do(request)).record.fault
    rig.site.change("n3", is_up=True)
    assert not (await rig.do(request)).record.fault
    assert model.orders[0].write_image.disk.device == "disk1-9"


async def test_an_image_for_other_firmware_is_refused(rig: Rig, autojump_clock) -> None:
    """Before anything is written."""
    await rig.enrol("a")
    await rig.ask(images.RegisterImage("uefi", "raw", 8, GB, "image-1", "md5", firmware=Firmware.UEFI))
    with pytest.raises(ServiceError, match="boots only with UEFI"):
        await rig.ask(replace(DEPLOY, image="uefi"))


async def test_an_abort_stops_the_installer(rig: Rig, autojump_clock) -> None:
    """The log is kept, and undeploying erases the half-written disk."""
    model = await rig.enrol("a")
    await rig.ask(DEPLOY)
    await rig.until(lambda: contents(model))
    aborted = (await rig.ask(machines.AbortMachine("a"))).record
    assert (aborted.state, aborted.fault) == (MachineState.DEPLOY_FAILED, "it was aborted")
    await trio.sleep(60)
    assert (contents(model), await rig.ask(machines.ShowMachineLog("a"))) == ({"a-SSD": ("junk",)}, "log of b1")
    await rig.do(machines.UndeployMachine("a"))
    assert not contents(model)


async def test_a_restored_database_repeats_nothing(rig: Rig, autojump_clock) -> None:
    """From whichever moment of a deployment it is, and although nothing holds its tasks."""
    model, copies = await rig.enrol("a"), {}
    await rig.ask(machines.PowerMachine("a", "off"))
    rig.on_step = lambda: copies.setdefault(rig.world.records(TaskRecord)[-1].stage, rig.world.save())
    await rig.do(DEPLOY)
    rig.on_step, events = lambda: None, []
    await rig.until(lambda: model.runs == "image")
    model.on_event = lambda *event: events.append(event)
    assert copies.keys() >= {"image", "boot", "call", "write", "leave", "start"}
    for database in copies.values():
        rig.restart(database)
        await rig.settled("a")
    assert (events, model.runs) == ([], "image")


@pytest.mark.parametrize("has_bmc", [True, False])
async def test_a_machine_joins(rig: Rig, autojump_clock, has_bmc: bool) -> None:
    """The smallest empty disk gets the system, and the other empty ones get data."""
    model = rig.model("a", {"HDD1": 4000, "NTFS": 10, "SSD": 20, "TINY": 1})
    model.disks["a-NTFS"] = replace(model.disks["a-NTFS"], contents=("ntfs",))
    model.press()
    await rig.until(lambda: model.screen)
    await rig.ask(machines.AddMachine("a", *(model.url, "admin", "secret") * has_bmc, key=model.key))
    plan = await rig.ask(machines.PlanJoin("a", "Z4", is_host=True, ssh_keys=(KEY,)))
    assert (plan.setup.system_disk, plan.setup.data_disks) == ("a-SSD", ("a-HDD1", "a-TINY"))
    assert (plan.setup.address, plan.setup.gateway, plan.warnings) == ("192.0.2.101/24", "192.0.2.254", ())
    joined = (await rig.do(machines.JoinMachine("a", plan.setup, plan.key))).record
    assert (joined.state, joined.node, model.disks["a-NTFS"].contents) == (MachineState.NODE, model.node, ("ntfs",))
    assert model.orders[-1].join.options == ("--address", "192.0.2.101", "--zone", "z4", "--compute", "--bridge", "br0")
    assert (await rig.ask(machines.ShowMachineLog("a"))).startswith("log of b1\n--- the first boot")


@pytest.mark.parametrize(
    ("wanted", "refusal"),
    [
        ({"zone": ""}, "name the machine's zone"),
        ({"address": "192.0.2.2"}, "node n2 has the address 192.0.2.2"),
        ({"address": "198.51.100.7"}, "with its prefix length"),
        ({"address": "192.0.2.9/24\nup evil"}, "is not an IP address"),
        ({"gateway": "198.51.100.1"}, "is not in 192.0.2.0/24"),
        ({"mac": "52:54:00:ff:ff:ff"}, "has no NIC"),
        ({"is_host": True, "bridge": "br0; evil"}, "--bridge is for a host"),
        ({"system_disk": "a-HDD1", "data_disks": ("a-HDD1",)}, "one purpose only"),
        ({"data_disks": ()}, "no empty disk is left for data"),
        ({"replaces": "n2"}, "node n2 is running"),
        ({"replaces": "n9"}, "there is no node 'n9'"),
    ],
)
async def test_a_bad_plan_is_refused(rig: Rig, autojump_clock, wanted: dict, refusal: str) -> None:
    """Each with its cause."""
    await rig.enrol("a")
    assert refusal in str(await rig.attempt(machines.PlanJoin("a", **{"zone": "z4"} | wanted)))


async def test_a_mistyped_node_costs_no_boot(rig: Rig, autojump_clock) -> None:
    """The inspection before a replacement checks it."""
    await rig.ask(machines.AddMachine("a", (model := rig.model("a")).url, "admin", "secret"))
    assert "there is no node 'n9'" in str(await rig.attempt(machines.InspectMachine("a", replaces="n9")))
    assert not model.is_on


async def test_a_plan_is_for_the_installer_that_it_names(rig: Rig, autojump_clock) -> None:
    """A machine without a BMC that has restarted has another key, which the operator has not seen."""
    model = await rig.enrol("a", has_bmc=False)
    plan = await rig.ask(machines.PlanJoin("a", "z4"))
    model.press()
    await trio.sleep(30)
    for key in (plan.key, ""):
        assert "has restarted" in str(await rig.attempt(machines.JoinMachine("a", plan.setup, key)))
    later = await rig.ask(machines.PlanJoin("a", "z4"))
    assert (plan.is_approved, later.key, later.is_approved) == (True, model.key, False)


async def test_a_dead_node_is_replaced_in_one_step(rig: Rig, autojump_clock) -> None:
    """The machine gets its zone and its address."""
    model = await rig.enrol("a")
    rig.site.change("n2", is_up=False)
    await rig.join("a", replaces="n2")
    assert "n2" not in rig.site.members
    assert (rig.site.members[model.node].address, rig.site.members[model.node].zone) == ("192.0.2.2", "z2")


@pytest.mark.medium
async def test_a_reinstalled_node_keeps_its_data_disks(rig: Rig, autojump_clock) -> None:
    """Also on a new system disk. It cannot be deployed or erased."""
    model = await a_node(rig)
    node, data = model.node, [model.disks[each] for each in ("a-HDD1", "a-HDD2")]
    for request in (DEPLOY, machines.UndeployMachine("a")):
        assert f"is node {node}" in str(await rig.attempt(request))
    assert not (await rig.join("a")).record.fault
    model.unplug()
    model.disks["new"] = replace(model.disks.pop("a-SSD"), serial="new", contents=(), is_system=False)
    await rig.do(machines.InspectMachine("a"))
    again = (await rig.join("a")).record
    assert (again.fault, again.node, again.setup.system_disk, model.runs) == ("", node, "new", "node")
    assert [model.disks[each] for each in ("a-HDD1", "a-HDD2")] == data
    assert model.orders[-3].install_node.kept == ("a-HDD1", "a-HDD2")


async def test_a_node_that_may_not_stop_keeps_running(rig: Rig, autojump_clock) -> None:
    """Whichever request would stop it."""
    model = await a_node(rig)
    rig.site.change("n1", is_up=False)
    assert "may not stop: n1 is down" in str(await rig.attempt(machines.PowerMachine("a", "cycle")))
    assert "may not stop" in (await rig.do(machines.InspectMachine("a", restart=True))).record.fault
    refused = (await rig.join("a")).record
    assert ("may not stop" in refused.fault, refused.state, model.runs) == (True, MachineState.NODE, "node")
    assert (await rig.ask(machines.PowerMachine("a", "off", force=True))).record.power == "off"


async def test_of_two_nodes_only_one_is_switched_off(rig: Rig, autojump_clock) -> None:
    """Each may stop by itself."""
    models = [await a_node(rig, name) for name in "ab"]
    async with trio.open_nursery() as nursery:
        for name in "ab":
            nursery.start_soon(rig.attempt, machines.PowerMachine(name, "off"))
    assert sorted(each.is_on for each in models) == [False, True]


async def test_a_power_cut_in_the_first_boot_is_followed_by_a_second_try(rig: Rig, autojump_clock) -> None:
    """The member that the first try has left is replaced."""
    model = await rig.enrol("a")
    plan = await rig.ask(machines.PlanJoin("a", "z4"))
    await rig.ask(machines.JoinMachine("a", plan.setup, plan.key))
    await rig.until(lambda: len(rig.site.members) == 4)
    model.press()
    assert (await rig.settled("a")).record.state is MachineState.NODE
    assert [*rig.site.members] == ["n1", "n2", "n3", model.node]


async def test_a_disk_that_the_installer_refused_is_not_erased_later(rig: Rig, autojump_clock) -> None:
    """And a rebuild that has written nothing leaves the machine deployed."""
    model = await rig.enrol("a")
    model.refusal = "its sectors are too large"
    assert (await rig.do(replace(DEPLOY, disk="a-HDD1"))).record.fault == model.refusal
    model.refusal = ""
    assert (await rig.do(DEPLOY)).record.disks == ("a-SSD",)
    model.refusal = "no"
    rebuilt = (await rig.do(replace(DEPLOY, rebuild=True))).record
    assert (rebuilt.state, rebuilt.disks) == (MachineState.DEPLOYED, ("a-SSD",))
    assert rebuilt.fault == "no; its system is unchanged, and `ringstead machine power a cycle` starts it again"
    await rig.ask(machines.PowerMachine("a", "cycle"))
    await rig.until(lambda: model.runs == "image")


async def test_user_data_needs_an_approved_installer(rig: Rig, autojump_clock) -> None:
    """Without a BMC, only the operator can approve a new boot."""
    (await rig.enrol("a", has_bmc=False)).press()
    await trio.sleep(30)
    assert "only to an approved installer" in str(await rig.attempt(DEPLOY))
    assert not (await rig.do(replace(DEPLOY, user_data=b""))).record.fault


@pytest.mark.medium
async def test_a_failed_join_does_not_claim_a_later_node_at_its_address(rig: Rig, autojump_clock) -> None:
    """It had a token, but did not use it."""
    model = await rig.enrol("a")
    model.on_event = lambda kind, subject: model.unplug() if "/join/" in subject else None
    model._join = lambda order: trio.sleep_forever()
    assert (await rig.join("a", zone="z4", address="192.0.2.50")).record.state is MachineState.JOIN_FAILED
    await rig.enrol("b")
    assert not (await rig.join("b", zone="z4", address="192.0.2.50")).record.fault
    assert "has the address 192.0.2.50" in str(await rig.attempt(machines.PlanJoin("a", "z4")))
    assert not (await rig.do(machines.UndeployMachine("a"))).record.fault


@pytest.mark.medium
async def test_a_reinstallation_asks_about_a_device_that_it_cannot_find(rig: Rig, autojump_clock) -> None:
    """It may be a folder on the system disk."""
    model = await a_node(rig)
    model.disks["a-HDD2"] = replace(model.disks["a-HDD2"], device=UNKNOWN_DEVICE)
    refused = (await rig.join("a")).record
    assert (refused.state, "add --erase-device a-SSD" in refused.fault) == (MachineState.NODE, True)
    assert not (await rig.join("a", erase_devices=("a-SSD",))).record.fault
    assert model.orders[-3].install_node.kept == ("a-HDD1",)


async def a_node_without_a_device(rig: Rig, case: str, **wanted) -> dict:
    """It is down, and one of its data disks is blank. Returns the join that would write its old system disk."""
    model = await rig.enrol("a")
    await rig.join("a", zone="z4", **wanted)
    rig.site.apply()
    model.unplug()
    model.disks["a-HDD2"] = replace(model.disks["a-HDD2"], device="", contents=())
    if case == "unreadable":
        model.disks["a-SSD"] = replace(model.disks["a-SSD"], device=UNKNOWN_DEVICE, is_system=False)
    await rig.do(machines.InspectMachine("a"))
    data_disk = {"replaced": "a-HDD2", "swapped": "a-SSD"}.get(case)
    return {"replaces": model.node, "data_disks": (data_disk,)} if data_disk else {}


@pytest.mark.medium
@pytest.mark.parametrize("case", ["reinstalled", "unreadable", "replaced", "swapped"])
async def test_a_device_that_may_be_a_folder_is_kept_while_another_node_is_down(
    rig: Rig, autojump_clock, case: str
) -> None:
    """Also if the machine replaces its own node, and if the old system disk is to get data."""
    wanted = await a_node_without_a_device(rig, case)
    assert "may be a folder on its system disk" in (await rig.join("a", **wanted)).record.fault
    rig.site.change("n3", is_up=False)
    refused = (await rig.join("a", erase_devices=("a-SSD",), **wanted)).record
    assert "a-SSD may have the last copy of some data while n3 is down" in refused.fault
    rig.site.change("n3", is_up=True)
    assert not (await rig.join("a", erase_devices=("a-SSD",), **wanted)).record.fault


@pytest.mark.medium
@pytest.mark.parametrize("case", ["reinstalled", "unreadable", "replaced", "swapped"])
async def test_a_host_keeps_its_system_disk_while_a_ring_disk_lacks_a_majority(
    rig: Rig, autojump_clock, case: str
) -> None:
    """Naming that disk for the sake of a missing device does not give up the servers' disks."""
    wanted = await a_node_without_a_device(rig, case, is_host=True) | {"erase_devices": ("a-SSD",)}
    rig.site.ring_doubt, before = "1 ring disk has no majority", dict(rig.models["a"].disks)
    refused = (await rig.join("a", **wanted)).record
    assert "a-SSD may have the last copy of a server's disk: 1 ring disk has no majority" in refused.fault
    assert (refused.state, rig.models["a"].disks) == (MachineState.NODE, before)
    rig.site.ring_doubt = ""
    assert not (await rig.join("a", **wanted)).record.fault


async def test_a_host_keeps_its_system_disk_while_no_host_reports_a_ring_disk(
    rig: Rig, autojump_clock, monkeypatch
) -> None:
    """The disk's other two hosts have left, so only the controller's claim tells of it."""
    wanted = await a_node_without_a_device(rig, "reinstalled", is_host=True) | {"erase_devices": ("a-SSD",)}
    claims = [Claim("data", "demo", disks=(DiskShare("data", RING_SR, 1 << 30, ("a", "b", "c")),))]
    monkeypatch.setattr(rig.world.claims, "all", lambda: iter(claims))
    before = dict(rig.models["a"].disks)
    refused = (await rig.join("a", **wanted)).record
    assert "a-SSD may have the last copy of a server's disk: no other host has the disk of volume data" in refused.fault
    assert rig.models["a"].disks == before
    claims.clear()
    assert not (await rig.join("a", **wanted)).record.fault


async def test_no_system_is_overwritten_while_it_would_get_no_token(rig: Rig, autojump_clock) -> None:
    """The plan and its approval are refused, and so is a task that had begun."""
    model = await rig.enrol("a")
    await rig.join("a", zone="z4", data_disks=("a-HDD1",))
    plan, before = await rig.ask(machines.PlanJoin("a")), dict(model.disks)
    join = machines.JoinMachine("a", plan.setup, plan.key)
    rig.site.invitation_refusal = "n2 was removed"
    for request in (machines.PlanJoin("a"), join):
        assert "n2 was removed" in str(await rig.attempt(request))

    async def refuse_after_the_restart() -> None:
        await rig.until(lambda: not rig.site.members[model.node].is_up)
        rig.site.invitation_refusal = "n2 was removed"

    rig.site.invitation_refusal = ""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(refuse_after_the_restart)
        refused = (await rig.do(join)).record
    assert "n2 was removed; its system is unchanged" in refused.fault
    assert (refused.state, model.disks) == (MachineState.NODE, before)


async def test_another_system_disk_waits_for_no_node(rig: Rig, autojump_clock) -> None:
    """The old one stays as it is."""
    await a_node_without_a_device(rig, "reinstalled", is_host=True)
    rig.site.ring_doubt = "1 ring disk has no majority"
    rig.site.change("n3", is_up=False)
    disks = rig.models["a"].disks
    disks["new"] = replace(disks["a-HDD2"], serial="new")
    await trio.sleep(10)
    await rig.do(machines.InspectMachine("a"))
    assert not (await rig.join("a", system_disk="new")).record.fault
    assert disks["a-SSD"].is_system


async def test_a_repeated_join_leaves_another_clusters_device_of_the_same_name(rig: Rig, autojump_clock) -> None:
    """Only the device that the first join has made is formatted again."""
    model = await rig.enrol("a")
    await rig.join("a", zone="z4", data_disks=("a-HDD1",))
    foreign = model.disks["a-HDD2"] = replace(model.disks["a-HDD1"], name="/dev/other", serial="a-HDD2")
    await rig.do(machines.InspectMachine("a", restart=True))
    assert "add --erase-device a-HDD2" in str(await rig.attempt(machines.PlanJoin("a", data_disks=("a-HDD2",))))
    again = (await rig.join("a")).record
    assert (again.fault, again.setup.data_disks, model.disks["a-HDD2"]) == ("", ("a-HDD1",), foreign)


async def test_a_bmc_that_is_removed_before_the_restart_approves_no_installer(rig: Rig, autojump_clock) -> None:
    """`host set --no-bmc` does not wait for the machine's task."""
    model = await rig.enrol("a")
    plan = await rig.ask(machines.PlanJoin("a", "z4"))
    await rig.ask(machines.PowerMachine("a", "off"))
    shown = await rig.ask(machines.JoinMachine("a", plan.setup, ""))
    model.bmc_is_up = False
    await trio.sleep(1)
    with rig.world.engine.begin() as connection:
        forget_bmc(connection, PoolSecrets(bytes(32)), shown.record.id)
    model.press()
    assert ("its BMC was removed" in (await rig.settled("a")).record.fault, model.orders) == (True, [])


async def test_a_database_that_has_missed_a_join_does_not_stop_the_node(rig: Rig, autojump_clock) -> None:
    """Until the operator tells it which node that is."""
    model = await rig.enrol("a")
    older = rig.world.save()
    await rig.join("a", zone="z4")
    rig.restart(older)
    for request in (machines.PowerMachine("a", "off"), machines.InspectMachine("a", restart=True)):
        assert "database is older than the last work" in str(await rig.attempt(request))
    await rig.ask(machines.SetMachine("a", node=model.node))
    assert (await rig.ask(machines.PowerMachine("a", "off"))).record.power == "off"


def hold_last_task(rig: Rig) -> int:
    task = holds.held(rig.world.records(TaskRecord)[-1], "it was restored")
    with rig.world.engine.begin() as connection:
        store.change(connection, TaskRecord, task.id, data=task.data, not_before_s=task.not_before_s)
    return task.id


@pytest.mark.parametrize("end", ["mark", "drop", "abort"])
@pytest.mark.parametrize("stage", ["boot", "call", "write", "leave", "start"])
async def test_a_database_from_the_middle_of_a_join_protects_the_node(
    rig: Rig, autojump_clock, stage: str, end: str
) -> None:
    """The task fails on its mark, or is held and then ended by the operator."""
    model, copies = await rig.enrol("a"), {}
    await rig.ask(machines.PowerMachine("a", "off"))
    rig.on_step = lambda: copies.update({rig.world.records(TaskRecord)[-1].stage: rig.world.save()})
    await rig.join("a", zone="z4")
    rig.site.apply()
    rig.on_step = lambda: None
    rig.restart(copies[stage])
    if end != "mark":
        task_id = hold_last_task(rig)
        await rig.ask(DropTask(task_id) if end == "drop" else machines.AbortMachine("a"))
    assert (await rig.settled("a")).record.state is MachineState.JOIN_FAILED
    rig.site.change("n1", is_up=False)
    assert f"is node {model.node}" in str(await rig.attempt(machines.UndeployMachine("a", ("a-SSD",))))
    assert "may not stop" in str(await rig.attempt(machines.PowerMachine("a", "off")))
    assert "may not stop" in (await rig.do(machines.InspectMachine("a", restart=True))).record.fault
    assert model.runs == "node"


async def test_a_machine_that_is_released_claims_no_later_node(rig: Rig, autojump_clock) -> None:
    """Its join was dropped before it began, and another node gets that address by hand."""
    await rig.enrol("a")
    plan = await rig.ask(machines.PlanJoin("a", "z4", address="192.0.2.50"))
    await rig.ask(machines.JoinMachine("a", plan.setup, plan.key))
    rig.restart()
    await rig.ask(DropTask(hold_last_task(rig)))
    await rig.do(machines.UndeployMachine("a"))
    rig.site.change("n3", address="192.0.2.50")
    assert (await rig.do(DEPLOY)).record.state is MachineState.DEPLOYED


async def test_a_disk_that_was_filled_since_the_last_inspection_is_not_taken(rig: Rig, autojump_clock) -> None:
    """A node is not stopped for a plan, so the plan's inventory is old. The next plan leaves the disk alone."""
    model = await rig.enrol("a")
    await rig.join("a", zone="z4", data_disks=("a-HDD1",))
    model.disks["a-HDD2"] = replace(model.disks["a-HDD2"], contents=('ext4 "photos"',))
    assert 'a-HDD2 was empty at the last inspection, and now holds ext4 "photos"' in (await rig.join("a")).record.fault
    assert not (await rig.join("a")).record.fault
    assert contents(model)["a-HDD2"] == ('ext4 "photos"',)


async def test_a_mac_that_is_added_late_approves_no_earlier_installer(rig: Rig, autojump_clock) -> None:
    """The BMC tells no MAC, and the operator gives that of another machine, which waits in the installer."""
    model, other = rig.model("a"), rig.model("b")
    model.identity = AsyncMock(return_value=("", ()))
    other.press()
    await rig.until(lambda: other.screen)
    await rig.ask(machines.AddMachine("a", model.url, "admin", "secret"))
    await rig.ask(machines.InspectMachine("a"))
    await rig.until(lambda: model.screen)
    await rig.ask(machines.SetMachine("a", macs=(other.mac,)))
    shown = await rig.settled("a")
    assert ("its BMC may not have started it" in shown.record.fault, shown.is_approved) == (True, False)


async def test_a_running_node_refuses_a_bmc_that_is_off(rig: Rig, autojump_clock) -> None:
    """Fencing would cut the wrong power."""
    url = rig.model("a").url
    assert "not the BMC of the running n2" in str(
        await rig.attempt(machines.AddMachine("a", url, "admin", "secret", node="n2"))
    )
    await rig.ask(machines.AddMachine("a", url, "admin", "secret"))
    assert "not the BMC of the running n2" in str(await rig.attempt(machines.SetMachine("a", node="n2")))


async def test_a_database_that_has_lost_an_order_still_records_its_disk(rig: Rig, autojump_clock) -> None:
    """It goes back to just before the order, and the installer reports on that order before the task continues."""
    model, copies = await rig.enrol("a"), {}
    rig.on_step = lambda: copies.setdefault(rig.world.records(TaskRecord)[-1].stage, rig.world.save())
    await rig.ask(DEPLOY)
    await rig.until(lambda: model.orders)
    rig.site.is_up = False
    rig.restart(copies["write"])
    await trio.sleep(15)
    rig.site.is_up = True
    assert ((await rig.settled("a")).record.disks, len(model.orders)) == (("a-SSD",), 1)


async def test_an_images_name_does_not_reach_into_a_members_project(rig: Rig, autojump_clock) -> None:
    """Without a project, only the whole id finds a member's image."""
    await rig.enrol("a")
    (image,) = await rig.ask(images.ListImages())
    theirs = {"project": "member", "visibility": Visibility.PRIVATE}
    await rig.active.service.tools.database.transact(lambda each: store.change(each, ImageRecord, image.id, **theirs))
    for name in ("debian", image.id[:8]):
        assert "there is no image" in str(await rig.attempt(replace(DEPLOY, image=name)))
    assert (await rig.do(replace(DEPLOY, image=image.id))).record.state is MachineState.DEPLOYED
