"""What earlier versions stored still opens, and what they offered is still there."""

from __future__ import annotations

import importlib
import inspect
import json
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.compat.check_members import lost_members
from tests.compat.make_sample import INTERFACES_SHAPE, check_interfaces
from tests.support.cluster import TestCluster, free_port

HERE = Path(__file__).parent
REPLACED = {
    "scheduler.xen.simulator.calls.vm_make.new_mac(pool)",  # as in real pools, addresses follow from the VM, not the pool
}
SAMPLES = sorted(str(path.relative_to(HERE)) for path in HERE.glob("*/*.tar.xz"))
RECORDS = sorted(path.parent.name for path in HERE.glob("*/members.json"))


@pytest.mark.cluster
@pytest.mark.parametrize("sample", SAMPLES)
def test_data_of_an_earlier_version_opens_whole(sample: str, tmp_path: Path) -> None:
    """Objects, listings, deletions, users, servers, volumes and images are what that version stored."""
    subprocess.run(["tar", "-xf", HERE / sample, "-C", tmp_path], check=True)
    # Version 0.1.0 made folders that only root can enter.
    subprocess.run(["chmod", "-R", "u+rwX", tmp_path], check=True)
    (check,) = tmp_path.glob("*/check.py")
    ringstead = Path(sys.executable).with_name("ringstead")
    done = subprocess.run(
        [sys.executable, check, ringstead, str(_two_free_ports())], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "all as they were" in done.stdout


def _two_free_ports() -> int:
    """The first of them: a sample's HTTP service listens next to its proxy."""
    while True:
        port = free_port()
        with suppress(OSError), socket.create_server(("127.0.0.1", port + 1)):
            return port


@pytest.mark.cluster
def test_interfaces_of_earlier_versions_remain(make_cluster: Callable[..., TestCluster]) -> None:
    """Every command, option, setting, metric, route, action and module that an earlier version offered is there."""
    done = check_interfaces(make_cluster(*INTERFACES_SHAPE, xen=True))
    assert done.returncode == 0, done.stdout + done.stderr
    assert "nothing is gone" in done.stdout


def test_functions_and_classes_of_earlier_versions_can_be_imported() -> None:
    """Each is where it was, and takes the arguments that it took."""
    gone = []
    for file in sorted(HERE.glob("*/importable.json")):
        for module, names in json.loads(file.read_text()).items():
            for name, arguments in names.items():
                found = getattr(importlib.import_module(module), name, None)
                gone += [f"{module}.{name}{lost}" for lost in _lost(found, arguments)]
    assert set(gone) == REPLACED


def test_constants_of_earlier_versions_can_be_imported() -> None:
    """Each public name that a module assigned is still in that module."""
    assert [
        f"{module}.{name}"
        for file in sorted(HERE.glob("*/constants.json"))
        for module, names in json.loads(file.read_text()).items()
        for name in names
        if not hasattr(importlib.import_module(module), name)
    ] == []


@pytest.mark.parametrize("number", RECORDS)
def test_classes_of_earlier_versions_keep_their_members(number: str) -> None:
    """Each public attribute is there, and each method takes the arguments that it took."""
    assert lost_members(json.loads((HERE / number / "members.json").read_text())) == []


def test_the_check_of_members_names_what_is_gone() -> None:
    """A missing class, member and argument each get a line."""
    recorded = {"ring.ring.Gone": {}, "ring.ring.Ring": {"gone": None, "primaries": ["self", "gone"]}}
    assert lost_members(recorded) == ["ring.ring.Gone", "ring.ring.Ring.gone", "ring.ring.Ring.primaries(gone)"]


def _lost(found: object, arguments: list[str]) -> list[str]:
    """What is gone of a function or class: itself, or arguments."""
    if found is None:
        return [""]
    try:
        parameters = inspect.signature(found).parameters  # type: ignore[arg-type]
    except (TypeError, ValueError):
        return []
    if any(each.kind is inspect.Parameter.VAR_KEYWORD for each in parameters.values()):
        return []
    return [f"({argument})" for argument in arguments if argument not in parameters]
