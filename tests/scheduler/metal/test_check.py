"""`machine check` names the step that fails, writes no disk, and leaves the machine as it was."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from scheduler.answers.machines import MachineDetails
from scheduler.bmc.login import BmcError
from scheduler.errors import ServiceError
from scheduler.metal.check_report import skipped_ways
from scheduler.records.infrastructure.machines import MachineState
from scheduler.requests import machines
from tests.scheduler.metal.models import ModelMachine
from tests.scheduler.metal.rig import Rig

CHECK = machines.CheckMachine("a")


async def added(rig: Rig) -> ModelMachine:
    """A machine that is off, and was never inspected."""
    model = rig.model("a")
    await rig.ask(machines.AddMachine("a", model.url, "admin", model.password))
    return model


def with_result(shown: MachineDetails, result: str) -> dict[str, str]:
    """The details by step."""
    return {each.name: each.detail for each in shown.record.hardware.check.steps if each.result.value == result}


def left(model: ModelMachine) -> tuple[object, ...]:
    return model.is_on, model.device, model.media, model.orders


def boots_instead(model: ModelMachine, wanted: str, device: str) -> None:
    """Its firmware ignores one override, which its BMC shows all the same."""
    press = model.press

    def press_wrongly() -> None:
        model.device = device if model.device == wanted else model.device
        press()

    model.press = press_wrongly


@pytest.mark.parametrize("device", ["", "bios"])
async def test_a_good_machine_passes_every_step(rig: Rig, autojump_clock, device: str) -> None:
    """It boots twice, gets no order, and has its state, power and boot override as before."""
    model = await added(rig)
    model.device, cuts = device, []
    model.on_event = lambda kind, subject: cuts.append(subject)
    shown = await rig.do(CHECK)
    assert (shown.record.fault, shown.record.state, shown.key) == ("", MachineState.ENROLLED, "")
    assert (len(with_result(shown, "passed")), cuts) == (12, ["ramdisk", "ramdisk"])
    assert left(model) == (False, device, "", [])


async def test_a_machine_that_is_switched_on_after_the_command_keeps_its_power(rig: Rig, autojump_clock) -> None:
    """The request has seen it off, and the task sees it on."""
    model = await added(rig)
    is_off = model.is_off

    async def is_off_once() -> bool:
        model.is_off, model.is_on = is_off, True
        return True

    model.is_off = is_off_once
    assert "may be in use" in (await rig.do(CHECK)).record.fault
    assert model.is_on


@pytest.mark.medium
async def test_an_earlier_failure_does_not_allow_a_check_to_cut_the_power(rig: Rig, autojump_clock) -> None:
    """The inspection has failed because the machine booted its own system."""
    model = await added(rig)
    boots_instead(model, "pxe", "disk")
    assert (await rig.do(machines.InspectMachine("a"))).record.state is MachineState.INSPECT_FAILED
    with pytest.raises(ServiceError, match="is on, and may be in use"):
        await rig.ask(CHECK)


@pytest.mark.medium
async def test_a_running_installer_is_replaced_by_an_approved_one(rig: Rig, autojump_clock) -> None:
    """A join that follows needs no further boot, and keeps the report."""
    model = await rig.enrol("a")
    shown = await rig.do(CHECK)
    assert (shown.record.fault, shown.key, shown.is_approved, model.media) == ("", model.key, True, "")
    joined = (await rig.join("a", zone="z4")).record
    assert (joined.state, joined.hardware.check) == (MachineState.NODE, shown.record.hardware.check)


async def test_a_refusal_has_the_bmcs_reason_and_other_steps_go_on(rig: Rig, autojump_clock) -> None:
    """Only the steps that depend on it are not tried."""
    model = await added(rig)

    async def refuse(url: str) -> None:
        raise BmcError("it needs a licence")

    model.insert_media = refuse
    shown = await rig.do(CHECK)
    assert shown.record.fault == "its check failed at `insert media`: it needs a licence"
    assert list(with_result(shown, "not tried")) == ["boot device cdrom", "installer by media"]
    assert left(model) == (False, "", "", [])


async def test_a_boot_from_the_network_instead_of_the_cd_is_told_at_once(rig: Rig, autojump_clock) -> None:
    """The machine gets no installer from the network, which would make the step pass."""
    model = await added(rig)
    boots_instead(model, "cdrom", "pxe")
    began_s = trio.current_time()
    shown = await rig.do(CHECK)
    assert with_result(shown, "failed")["installer by media"].startswith("wrong boot target: it boots from the network")
    assert (trio.current_time() - began_s < 60, left(model)) == (True, (False, "", "", []))


async def test_a_boot_from_the_disk_instead_of_the_network_is_told_as_such(rig: Rig, autojump_clock) -> None:
    """Virtual media is tried all the same."""
    boots_instead(await added(rig), "pxe", "disk")
    shown = await rig.do(replace(CHECK, boot_minutes=1))
    assert "probably a wrong boot target" in with_result(shown, "failed")["installer by network"]
    assert "installer by media" in with_result(shown, "passed")


async def test_an_override_that_was_used_for_nothing_ends_the_wait_early(rig: Rig, autojump_clock) -> None:
    """The firmware has taken the override, and no node has heard from the machine since."""
    model = await added(rig)
    model.has_cable, began_s = False, trio.current_time()

    async def boot_device() -> tuple[str, bool]:
        return model.device, False

    model.boot_device = boot_device
    await rig.ask(replace(CHECK, boot_from="network", boot_minutes=2))
    await rig.until(lambda: model.is_on)
    await trio.sleep(5)
    model.device = ""
    shown = await rig.settled("a")
    assert "`: wrong boot target: its BMC shows no unused boot override" in shown.record.fault
    assert trio.current_time() - began_s < 70


async def test_a_silent_installer_is_not_blamed_on_the_boot_target(rig: Rig, autojump_clock) -> None:
    """The machine has asked what to boot, so its firmware has obeyed."""
    model = await added(rig)
    await rig.ask(replace(CHECK, boot_from="network", boot_minutes=1))
    model._call = lambda call: trio.sleep_forever()
    shown = await rig.settled("a")
    assert "did not call within 1 min; its iPXE has asked for the installer" in shown.record.fault
    assert len(with_result(shown, "skipped")) == 4


async def test_an_abort_ejects_and_restores(rig: Rig, autojump_clock) -> None:
    """It holds although the controller dies right after it."""
    model = await added(rig)
    await rig.ask(CHECK)
    await rig.until(lambda: model.media and model.is_on)
    rig.nursery.start_soon(rig.attempt, machines.AbortMachine("a"))
    await rig.until(lambda: not model.is_on)
    rig.restart()
    shown = await rig.settled("a")
    assert (shown.record.fault, left(model)) == ("its check was aborted", (False, "", "", []))


@pytest.mark.slow
async def test_a_check_survives_its_controllers_death(rig: Rig, autojump_clock) -> None:
    """Wherever that strikes, it passes, and restores what was there before its first change."""
    model = await added(rig)
    model.device, counted, deadly = "bios", 0, 0

    async def ask_until_answered(request: object) -> object:
        """A boot server waits for a failover."""
        while (answer := await rig.attempt(request)) is None:
            await trio.sleep(1)
        return answer

    model._ask = ask_until_answered

    def count() -> None:
        nonlocal counted
        counted += 1
        if counted == deadly:
            rig.restart()

    while deadly <= counted:
        await rig.ask(CHECK)
        counted, deadly, rig.on_step = 0, deadly + 17, count
        shown = await rig.settled("a")
        rig.on_step = lambda: None
        assert (shown.record.fault, left(model)) == ("", (False, "bios", "", [])), deadly


async def test_a_check_from_a_restored_database_leaves_the_machine_alone(rig: Rig, autojump_clock) -> None:
    """The machine has been deployed since, and keeps its power and its boot device."""
    model = await added(rig)
    await rig.ask(CHECK)
    await rig.until(lambda: model.is_on)
    copy = rig.world.save()
    await rig.settled("a")
    await rig.do(machines.DeployMachine("a", "debian", "a-SSD"))
    await rig.until(lambda: model.runs == "image")
    rig.restart(copy)
    assert "database is older" in (await rig.settled("a")).record.fault
    assert (model.runs, model.device) == ("image", "disk")


async def test_a_machine_that_is_on_needs_restart_and_is_on_afterwards(rig: Rig, autojump_clock) -> None:
    """It may be in use."""
    model = await added(rig)
    model.device = "disk"
    model.press()
    assert "`ringstead machine check a --restart`" in str(await rig.attempt(CHECK))
    assert not (await rig.do(replace(CHECK, restart=True))).record.fault
    assert left(model) == (True, "disk", "", [])


@pytest.mark.medium
async def test_machines_in_use_are_refused(rig: Rig, autojump_clock) -> None:
    """Also with `restart`."""
    await rig.enrol("a")
    await rig.enrol("b")
    await rig.do(machines.DeployMachine("a", "debian", "a-SSD"))
    await rig.join("b", zone="z4")
    for name, words in (("a", "is deployed"), ("b", "is node n")):
        assert words in str(await rig.attempt(machines.CheckMachine(name, restart=True)))


async def test_a_check_that_cannot_run_is_refused(rig: Rig, autojump_clock) -> None:
    """Each reason has its own words, and no task is left."""
    await added(rig)
    await rig.ask(machines.AddMachine("manual"))
    rig.site.service = replace(rig.site.service, interface="")
    for changes, words in (
        ({"name": "manual"}, "no BMC"),
        ({"boot_from": "usb"}, "`network` or `media`"),
        ({"boot_from": "network"}, "network boot is off"),
        ({"boot_minutes": 0}, "1 to 20 minutes"),
    ):
        assert words in str(await rig.attempt(replace(CHECK, **changes)))
    vars(rig.active.service.tools)["has_format_5"] = lambda: False
    assert "upgrade finish" in str(await rig.attempt(CHECK))
    assert (await rig.ask(machines.ShowMachine("a"))).work is None


def test_ways_that_a_machine_cannot_use_are_skipped() -> None:
    """The option goes before the machine's setting."""
    assert list(skipped_ways("ipmi", "", "", has_netboot=True)) == ["media"]
    assert list(skipped_ways("redfish", "media", "", has_netboot=True)) == ["network"]
    assert list(skipped_ways("redfish", "media", "network", has_netboot=True)) == ["media"]
