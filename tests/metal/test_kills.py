"""kill -9 of the controller, and power cuts of a real machine, at each stage of a deployment and of a join.

The cluster hands out the addresses itself here.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from scheduler.tasks.task_kinds import all_kinds
from tests.metal.lab import BOOT_S, ENVIRONMENT, LAB_MARKS, Lab, Machine, open_lab
from tests.support.waiting import until

pytestmark = LAB_MARKS

NODE_DISKS = {"SYS-1": "8G", "DATA-1": "10G"}


@pytest.fixture
def lab() -> Iterator[Lab]:
    """One node, which is a `tripping_node`."""
    with open_lab() as made:
        traps(made).mkdir()
        traps(made).chmod(0o777)
        made.one("node stop")
        program = (sys.executable, "-m", "tests.metal.tripping_node", traps(made))
        made.one.host.local.namespaces.start(program, made.one.host.agent_log, ENVIRONMENT)
        until(lambda: made.one.json("machine list"), made.one.host.agent_log.read_text, poll_s=1)
        made.one(f"image create demo {made.cloud_image()} --wait")
        yield made


def traps(lab: Lab) -> Path:
    """The folder of the `tripping_node`."""
    return lab.hosts.folder / "traps"


def deploy(lab: Lab) -> str:
    """The command."""
    return f"machine deploy web --image demo --disk OS-1 --ssh-key {lab.key}.pub --yes"


def check_deployed(lab: Lab, machine: Machine) -> None:
    """The image runs, with its config drive."""
    until(lambda: "GUEST READY web" in machine.console(), machine.console, poll_s=1, timeout_s=BOOT_S)
    assert lab.shell(re.findall(r"GUEST READY web ([\d.]+)", machine.console())[-1], "hostname") == "web\n"
    machine.power_cut()


def check_joined(lab: Lab) -> None:
    """There is one new node, whose disk can take data."""
    assert [node["state"] for node in lab.one.json("node list")["nodes"]] == ["up", "up"]
    assert "Copies of everything: 1 -> 2" in lab.one("node apply", code=1)


def test_installations_outlive_their_controller(lab: Lab) -> None:
    """Each stage is carried out, forgotten, and carried out again. The commands wait, and succeed."""
    (traps(lab) / "kill").touch()
    web = lab.machine("web", {"OS-1": "256M"})
    lab.one(f"machine add web {web.bmc_options}")
    lab.one(deploy(lab))
    check_deployed(lab, web)

    store = lab.machine("store", NODE_DISKS, memory_mib=2048)
    lab.one(f"machine add store {store.bmc_options}")
    lab.one("machine join store --zone z2 --yes")
    check_joined(lab)
    kinds = ("machine-inspect", "machine-deploy", "machine-join")
    stages = {f"killed-{kind}-{stage}" for kind in kinds for stage in all_kinds()[kind].stages if stage != "give-up"}
    assert {file.name for file in traps(lab).glob("killed-*")} == stages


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
