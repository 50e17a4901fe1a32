"""A machine that boots the wrong thing is explained early, and a BMC's whims do not waste written disks."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest
import trio

from scheduler.bmc.login import BmcError, BmcRefusal
from scheduler.bmc.vendors import Vendor
from scheduler.metal.tasks import sightings
from scheduler.metal.tasks.sightings import Sighting
from scheduler.records.infrastructure.machines import MachineState
from scheduler.requests import machines
from tests.scheduler.metal.models import ModelMachine
from tests.scheduler.metal.rig import Rig


@pytest.mark.parametrize(
    ("sighting", "said"),
    [
        (Sighting("pxe", ("pxe", False), 0), "still unused and no node has heard from its iPXE; it may still test"),
        (
            Sighting("pxe", ("", False), 0),
            "shows no unused boot override and no node has heard from its iPXE; enable",
        ),
        (Sighting("pxe", None, 1), "its iPXE has asked for the installer"),
        (
            Sighting("cdrom", ("disk", True), None),
            "shows the boot device disk in place of cdrom; choose the virtual CD",
        ),
        (Sighting("cdrom", None, 65536), "does not answer and its BMC has read only the start of the ISO"),
        (Sighting("cdrom", ("", False), 90 << 20), "has read 90 MiB of the ISO"),
    ],
)
def test_a_sighting_says_only_what_is_known(sighting: Sighting, said: str) -> None:
    """The advice follows from how far the boot has come."""
    assert said in sighting.text()


@pytest.mark.slow
async def test_a_wrong_boot_is_told_while_the_task_waits(rig: Rig, autojump_clock) -> None:
    """What was served before does not count, the text follows the machine, and a late installer is still taken."""
    rig.site.service = replace(rig.site.service, interface="")
    model, bmc_address = rig.model("a"), "192.0.2.201"
    model.has_cable, model.boot_device = False, AsyncMock(return_value=("", False))
    rig.site.served[bmc_address] = 500 << 20
    await rig.ask(machines.AddMachine("a", model.url, "admin", "secret"))
    await rig.ask(machines.InspectMachine("a"))

    async def prompt_after(wait_s: float) -> str:
        await trio.sleep(wait_s)
        return (await rig.ask(machines.ShowMachine("a"))).work.prompt

    assert await prompt_after(sightings.FIRST_S - 10) == ""
    assert "shows no unused boot override and its BMC has not fetched the ISO" in await prompt_after(20)
    rig.site.served[bmc_address] += 70 << 20
    assert "has read 70 MiB" in await prompt_after(sightings.EVERY_S)
    model.has_cable = True
    assert (await rig.settled("a")).record.state is MachineState.AVAILABLE


def on_write(model: ModelMachine, **changes: object) -> None:
    """Change the model when it begins to write a disk."""
    model.on_event = lambda kind, _: vars(model).update(changes if kind == "write" else {})


@pytest.mark.slow
@pytest.mark.parametrize("error", [BmcRefusal("it refuses"), BmcError("it is busy")])
async def test_a_join_ends_without_the_boot_device_and_the_eject(rig: Rig, autojump_clock, error: BmcError) -> None:
    """The firmware finds the disk by itself."""
    rig.site.service = replace(rig.site.service, interface="")
    model = await rig.enrol("a")
    failing = AsyncMock(side_effect=error)
    on_write(model, device="", set_boot_device=failing, eject_media=failing)
    assert ((await rig.join("a", zone="z4", address="192.0.2.50/24")).record.fault, model.runs) == ("", "node")


@pytest.mark.slow
async def test_a_system_that_stays_silent_is_explained_by_the_refusal(rig: Rig, autojump_clock) -> None:
    """The BMC's reason is kept for that."""
    model = await rig.enrol("a")
    on_write(
        model, device="cdrom", media="another ISO", set_boot_device=AsyncMock(side_effect=BmcRefusal("no licence"))
    )
    plan = await rig.ask(machines.PlanJoin("a", "z4"))
    await rig.ask(machines.JoinMachine("a", plan.setup, plan.key))
    await trio.sleep(2 * sightings.FIRST_S)
    assert "has not called yet; no licence; look at" in (await rig.ask(machines.ShowMachine("a"))).work.prompt


@pytest.mark.slow
async def test_a_join_outlasts_a_restart_of_the_bmc(rig: Rig, autojump_clock) -> None:
    """The BMC is silent for five minutes after the disks are written."""
    model = await rig.enrol("a")
    on_write(model, bmc_is_up=False)
    plan = await rig.ask(machines.PlanJoin("a", "z4"))
    await rig.ask(machines.JoinMachine("a", plan.setup, plan.key))
    await trio.sleep(300)
    model.bmc_is_up = True
    assert ((await rig.settled("a")).record.fault, model.device) == ("", "disk")


async def test_a_lenovo_under_uefi_gets_no_override_for_its_disk(rig: Rig, autojump_clock) -> None:
    """It joins by its boot entry."""
    model = rig.model("a")
    model.maker, model.firmware = Vendor.LENOVO, "uefi"
    await rig.ask(machines.AddMachine("a", model.url, "admin", "secret"))
    await rig.do(machines.InspectMachine("a"))
    assert ((await rig.join("a", zone="z4")).record.fault, model.device) == ("", "pxe")
