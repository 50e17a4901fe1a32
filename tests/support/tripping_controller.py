"""A real controller that kills itself or an agent at a chosen point of a task.

    python -m tests.support.tripping_controller DATA

A stage has these points: before its action, after each call to an agent has been sent (except those in `_READS`), and
after the action, before its result is stored. A test chooses the kind of task and the point with `Trap.set`.
`points_file` lists each point that such a task passes. A killed controller is forked again at once.
"""

from __future__ import annotations

import importlib
import json
import os
import signal
import sys
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from ringstead.processes.control import ask, control_path

CONTROLLER = "controller"
_READS = ("Describe", "DescribeChanges", "ReadMarks")


@dataclass(frozen=True)
class Trap:
    """Kill `victim`, a service's name, at `point`; once. The stage `fails` is refused."""

    kind: str = ""
    point: str = ""
    victim: str = ""
    fails: str = ""

    def set(self, data: Path) -> None:
        """From now on."""
        (data / "trap.new").write_text(json.dumps(asdict(self)))
        (data / "trap.new").replace(data / "trap.json")

    @classmethod
    def of(cls, data: Path) -> Trap:
        """The one that is set. Its `point` is empty once it has sprung."""
        return cls(**json.loads((data / "trap.json").read_text()))


def points_file(data: Path) -> Path:
    """A line for each point."""
    return data / "points"


def _install(data: Path) -> None:
    from scheduler.drivers.hypervisor import Refused
    from scheduler.libvirt.wire import Agent, Call
    from scheduler.tasks.tools import Job, Outcome
    from tests.support.task_actions import ACTIONS

    at_work: ContextVar[tuple[str, list[str]] | None] = ContextVar("stage and its calls", default=None)

    def reach(point: str) -> None:
        with points_file(data).open("a") as file:
            file.write(f"{point}\n")
        if (trap := Trap.of(data)).point == point:
            replace(trap, point="").set(data)
            if trap.victim == CONTROLLER:
                os.kill(os.getpid(), signal.SIGKILL)
            ask(control_path(data / "run", "supervisor"), "hold", 60.0, name=trap.victim, signal="SIGKILL")

    def watched(action: Callable[[Job], Awaitable[Outcome]]) -> Callable[[Job], Awaitable[Outcome]]:
        async def perform(job: Job) -> Outcome:
            trap, stage = Trap.of(data), job.task.stage
            if job.task.kind != trap.kind:
                return await action(job)
            token = at_work.set((stage, []))
            try:
                reach(f"{stage}: before")
                if stage == trap.fails:
                    raise Refused("the test refuses this stage")
                outcome = await action(job)
                reach(f"{stage}: after")
            finally:
                at_work.reset(token)
            return outcome

        return perform

    send = Agent._open

    async def sent(agent: Agent, call: Call[Any]) -> Any:
        stream = await send(agent, call)
        if (found := at_work.get()) is not None and type(call).__name__ not in _READS:
            stage, calls = found
            calls.append(name := type(call).__name__)
            reach(f"{stage}: {name} {calls.count(name)}")
        return stream

    ACTIONS.update({name: watched(action) for name, action in ACTIONS.items()})
    Agent._open = sent  # type: ignore[method-assign, assignment]


def main(data: Path) -> None:
    """Until this process's group is killed."""
    from ringstead.cli import main as ringstead

    importlib.import_module("ringstead.services.controller.service")
    importlib.import_module("ringstead.services.controller.wire").request_classes()
    _install(data)
    sys.argv = ["ringstead", "serve", CONTROLLER, "--config", str(data / "config/controller.toml")]
    while child := os.fork():
        if os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) != -signal.SIGKILL:
            sys.exit("the controller has ended by itself")
    ringstead()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
