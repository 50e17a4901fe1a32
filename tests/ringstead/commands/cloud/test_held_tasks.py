"""What the operator sees of a task that a restore has held, and the commands that decide on it."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click
import pytest
import trio
from click.testing import CliRunner

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.compute.servers import server
from ringstead.commands.cloud.tasks import task
from ringstead.control_data.held_tasks import RESTORED, with_tasks_held
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.records.types import ServerState
from tests.scheduler.lifecycle.world import World


async def test_held_tasks_are_listed_run_and_dropped(memory_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Waiting for one ends at once with advice; a task that is not held is refused in one line."""
    world, socket = World(), memory_path / "controller.control"
    world.create("one")
    world.create("two")
    world.go_back(with_tasks_held(world.save(), RESTORED))
    monkeypatch.setattr(Controller, "_find", lambda _: socket)
    monkeypatch.setattr("ringstead.commands.cloud.client.WAIT_STEP_S", 0.01)

    async def run(*words: str, command: click.Command = task) -> str:
        result = await trio.to_thread.run_sync(partial(CliRunner().invoke, command, words))
        return result.output + str(result.exception or "")

    controller = world.controller()
    async with trio.open_nursery() as nursery:
        await nursery.start(controller.run)
        await nursery.start(serve_control, socket, control_operations(world.service(controller)))
        assert [line.split()[4] for line in (await run("list")).splitlines() if "create server" in line] == ["held"] * 2
        assert "held task 1: create server" in " ".join(
            (await run("show", "one", "--project", "demo", command=server)).split()
        )
        assert "restored from a backup. `ringstead task run 1` continues it" in await run("wait", "1")
        assert "task 1, create server one: done" in await run("run", "1", "--wait")
        assert "task 2, create server two: dropped" in await run("drop", "2")
        assert await run("run", "2") == "task 2 is not held; it is failed"
        nursery.cancel_scope.cancel()
    assert [world.server(name).state for name in ("one", "two")] == [ServerState.ACTIVE, ServerState.ERROR]
