"""The pages of physical machines, with the real tasks and model machines."""

from __future__ import annotations

from pathlib import Path

import pytest

from scheduler.requests import machines
from scheduler.requests.tasks import WaitForTask
from scheduler.service.machine import work
from tests.ringstead.api.console.machine_sample import served_machines
from tests.ringstead.api.console.visitor import new_visitor

pytestmark = pytest.mark.slow
PAGE = "/machines/show?name=m1"


async def test_a_newcomer_is_approved_switched_and_inspected(tmp_path: Path) -> None:
    """Every button does what it says, and what the machine says of itself stays text."""
    async with served_machines(tmp_path) as sample:
        admin, member = await new_visitor(sample.api, name="root", admin=True), await new_visitor(sample.api)
        assert "No machines yet" in await admin.read("/machines")
        assert (await member.get("/machines")).status_code == 403
        model = await sample.newcomer()
        assert f"{model.key} {model.mac} QEMU Model" in await admin.read("/machines")
        await admin.press("/machines", "Approve", name="m1")
        assert "Waiting for approval" not in await admin.read("/machines")
        page = await admin.read(PAGE)
        assert all(part in page for part in ("2 x qemu64", "ZC118KXQ", "<img src=x", "log of b"))
        assert "<img src=x" not in (await admin.get("/machines/show", name="m1")).text
        assert "Power off" not in page

        await sample.ask(machines.SetMachine("m1", bmc=model.url, user="admin", password=model.password))
        await admin.press(PAGE, "Power off")
        assert not model.is_on
        await admin.do("/machines/on", name="m1")
        await sample.until(machines.ShowMachine("m1"), lambda shown: shown.key)
        assert f"An installer claims to run on it Its key is {model.key}" in await admin.read(PAGE)
        await admin.press(PAGE, "Approve")
        approved = model.key
        await admin.press(PAGE, "Inspect", restart="on")
        shown = await sample.settled("m1")
        assert shown.is_approved
        assert shown.key != approved


async def test_work_prompts_and_failures_are_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A task shows its progress, and can be aborted. Its failure is then on the machine's page."""
    async with served_machines(tmp_path) as sample:
        admin = await new_visitor(sample.api, name="root", admin=True)
        model = await sample.start_join("m1")
        await sample.ask(machines.AddMachine("m2", macs=(sample.model().mac,)))
        await admin.press("/machines/show?name=m2", "Inspect")
        waiting = await sample.until(machines.ShowMachine("m2"), lambda shown: shown.work.prompt)
        listed = await admin.read("/machines")
        assert "Machine m2 waits for you Switch the machine on" in listed
        assert "m1 joining on writing the system, 512.0 MiB of 1.2 GiB" in listed
        await sample.fail("m1", model)
        assert "Its last task has failed The disk S4EVNX0R112345 can't be written" in await admin.read(PAGE)
        monkeypatch.setattr(work, "ABORT_S_MAX", 0)  # this cloud's long lease delays the end of an aborted task
        await admin.press("/machines", "Abort task", "m2")
        assert (await sample.ask(WaitForTask(waiting.work.task_id))).cancelled
