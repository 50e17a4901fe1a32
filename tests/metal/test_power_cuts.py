"""Power cuts of an emulated machine at each stage of a deployment and of a join."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.metal.lab import BOOT_S, LAB_MARKS, Lab, Machine
from tests.metal.trapped_lab import NODE_DISKS, check_deployed, check_joined, deploy, open_trapped_lab, traps
from tests.support.waiting import until

pytestmark = LAB_MARKS

lab = pytest.fixture(open_trapped_lab)


def cut_at(lab: Lab, machine: Machine, stage: str, line: str = "", when: Callable[[], object] | None = None) -> None:
    """Run a command, and cut the power before a stage, or else in it as soon as `when` holds."""
    hold, reached = traps(lab) / f"hold-{stage}", traps(lab) / f"at-{stage}"
    if line:
        reached.unlink(missing_ok=True)
        if when is None:
            hold.touch()
        lab.one(f"{line} --no-wait")
    until(lambda: reached.exists() and (when is None or when()), machine.console, poll_s=0.02, timeout_s=BOOT_S)
    machine.power_cut()
    hold.unlink(missing_ok=True)


def outcome(lab: Lab, machine: Machine) -> tuple[str, str]:
    """Its state and its fault, once its task has ended."""
    lab.one(f"machine show {machine.name} --wait", None)
    record = lab.one.json(f"machine show {machine.name}")["record"]
    return record["state"], record["fault"]


def has_written(disk: Path, size_bytes: int) -> Callable[[], bool]:
    """Whether the sparse file takes that much."""
    return lambda: disk.stat().st_blocks * 512 >= size_bytes


def test_a_deployment_outlives_power_cuts(lab: Lab) -> None:
    """Until the image is verified it fails with one line, and is repeated. Afterwards it finishes.

    At the other stages the machine is off anyway.
    """
    web = lab.machine("web", {"OS-1": "256M"}, loses_power=True)
    lab.one(f"machine add web {web.bmc_options} --no-inspect")
    cut_at(lab, web, "call", "machine inspect web")
    state, fault = outcome(lab, web)
    assert (state, "switched off before its installer called" in fault) == ("inspect failed", True)
    cut_at(lab, web, "write", deploy(lab), has_written(web.disks["OS-1"], 1 << 20))
    assert outcome(lab, web) == ("deploy failed", "it lost power before the disks were finished; repeat the command")
    cut_at(lab, web, "leave", deploy(lab))
    assert outcome(lab, web) == ("deployed", "")
    check_deployed(lab, web)


def test_a_join_outlives_power_cuts(lab: Lab) -> None:
    """A half-written system is installed again. A finished one joins, even if it loses power with the token used up."""
    store, join = (
        lab.machine("store", NODE_DISKS, memory_mib=2048, loses_power=True),
        "machine join store --zone z2 --yes",
    )
    lab.one(f"machine add store {store.bmc_options}")
    cut_at(lab, store, "write", join, has_written(store.disks["SYS-1"], 100 << 20))
    assert outcome(lab, store) == ("join failed", "it lost power before the disks were finished; repeat the command")
    cut_at(lab, store, "leave", join)
    admitted = lab.one.state / "logs/agent.log"
    cut_at(lab, store, "join", when=lambda: "a node has joined" in admitted.read_text())
    store.press_button()
    assert outcome(lab, store) == ("node", "")
    check_joined(lab)
