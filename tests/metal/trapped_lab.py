"""A lab whose one node is a `tripping_node` and hands out the addresses itself, and the checks of its tests."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.metal.lab import BOOT_S, ENVIRONMENT, Lab, Machine, open_lab
from tests.support.waiting import until

NODE_DISKS = {"SYS-1": "8G", "DATA-1": "10G"}


def open_trapped_lab() -> Iterator[Lab]:
    """For a fixture. It has the image `demo`."""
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
