"""The page about the Python API: its examples run, and the names that it lists exist."""

from __future__ import annotations

import pkgutil
import re
from pathlib import Path
from typing import Any

import pytest
import trio

from ringstead.commands.cloud.client import Controller
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from tests.scheduler.served import served_cloud
from tests.support.memory import memory_folder

PAGE = (Path(__file__).parents[2] / "docs/python.md").read_text()
RING_PART, _, CLOUD_PART = PAGE.partition("## The cloud service")
EXAMPLE = re.compile(r"```python\n(.*?)```", re.DOTALL)
NAMES = re.findall(r"^\| `((?:ring|ringstead|scheduler)\.[\w.]+)` \|", PAGE, re.MULTILINE)


def test_the_ring_examples_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In their order, as one script."""
    monkeypatch.chdir(tmp_path)
    script: dict[str, Any] = {}
    exec("\n".join(EXAMPLE.findall(RING_PART)), script)
    assert script["example"].part_count == 256


@pytest.mark.medium
async def test_the_cloud_examples_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Against a controller with simulated pools, which also has the operations of the table."""
    script: dict[str, Any] = {}
    with memory_folder() as folder:
        monkeypatch.setattr(Controller, "_find", lambda self: folder / "control")
        async with served_cloud(tmp_path) as cloud, trio.open_nursery() as nursery:
            operations = control_operations(cloud.service)
            await nursery.start(serve_control, folder / "control", operations)
            await trio.to_thread.run_sync(exec, "\n".join(EXAMPLE.findall(CLOUD_PART)), script)
            await script["create_web_server"](cloud.service)
            nursery.cancel_scope.cancel()
    assert set(re.findall(r"^\| `(\w+\.\w+)` \|", CLOUD_PART, re.MULTILINE)) <= operations.keys()


def test_the_listed_names_exist_and_cover_the_examples() -> None:
    """An example imports nothing that is internal."""
    for name in NAMES:
        pkgutil.resolve_name(name)
    for module, names in re.findall(r"^from ((?:ring|ringstead|scheduler)\.\S+) import (.*)", PAGE, re.MULTILINE):
        for name in names.split(", "):
            assert any(f"{listed}.".startswith(f"{module}.{name}.") for listed in NAMES), name


def test_the_earlier_paths_give_the_same_classes() -> None:
    """So `except` and `isinstance` work with either path."""
    moved = re.findall(r"^\| `([\w.]+)\.(\w+)` \| `(scheduler[\w.]+)` \|$", PAGE, re.MULTILINE)
    assert moved
    for earlier, name, present in moved:
        assert pkgutil.resolve_name(f"{earlier}:{name}") is pkgutil.resolve_name(f"{present}:{name}")
