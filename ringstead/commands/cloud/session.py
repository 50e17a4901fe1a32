"""What a cloud command works with: its controller, and the options that say how to print and whether to wait.

Slow work comes back as a task. With `--wait` the command follows it; otherwise it prints the task's number.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import wraps
from importlib import import_module
from pathlib import Path
from typing import Any

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.options import cloud_command, combined, owner_option, wait_option
from ringstead.commands.cloud.printing import say
from scheduler.requests.base import Request


class Session(Controller):
    """The controller of one command, with that command's common options."""

    def __init__(self, data: Path, config: Path | None, *, as_json: bool, wait: bool) -> None:
        super().__init__(data, config)
        self.data, self.config, self.as_json, self.wait = data, config, as_json, wait

    def say(self, answer: object, text: str) -> None:
        """Print `answer` with `--json`, and otherwise `text`."""
        say(answer, text, as_json=self.as_json)

    def wait_for(self, task: int) -> dict[str, Any]:
        """As `follow`. It shows no progress with `--json`."""
        return self.follow(task, quiet=self.as_json)

    def run(self, request: Request[Any], noun: str) -> None:
        """Send a request that starts a task, and print the result."""
        self.finish(self.send(request), noun)

    def finish(self, answer: dict[str, Any], noun: str, again: Callable[[], dict[str, Any]] | None = None) -> None:
        """As the function `finish`, with this command's options."""
        finish(self, answer, noun, wait=self.wait, as_json=self.as_json, again=again)


def pass_session(function: Callable[..., object]) -> Callable[..., object]:
    """Add `--data`, `--config` and `--json`. The command gets them, and `--wait`, as a Session in its first argument."""

    @wraps(function)
    def command(*, data: Path, config: Path | None, as_json: bool, wait: bool = False, **options: Any) -> object:
        return function(Session(data, config, as_json=as_json, wait=wait), **options)

    return cloud_command(command)


owner_command = combined(owner_option, pass_session)
"""`pass_session` with `--project`, for a command that acts in one project."""
task_command = combined(owner_option, wait_option, pass_session)
"""Like `owner_command`, with `--wait`, for one that starts a task."""


def _show_request(noun: str) -> Callable[[str], Request[Any]]:
    """The request `ShowNOUN`, from the module `NOUNs`. A table of them would import all those modules."""
    request: Callable[[str], Request[Any]] = getattr(
        import_module(f"scheduler.requests.{noun}s"), f"Show{noun.title()}"
    )
    return request


def finish(
    controller: Controller,
    answer: dict[str, Any],
    noun: str,
    *,
    wait: bool,
    as_json: bool,
    again: Callable[[], dict[str, Any]] | None = None,
) -> None:
    """Print what became of a request: at once, or once its task is done, and then as the thing (`noun`) is by then.

    `again` asks for the thing anew where there is no request `ShowNOUN`.
    """
    task = answer.get("task")
    if "deletes" in answer:
        click.echo(answer["deletes"], err=True)
        if wait:
            state = controller.follow(int(answer["task"]), quiet=as_json)
            answer, task = {**answer, noun: {**answer[noun], "state": "deleted"}, "task": state}, None
    if wait and task is not None:
        state = controller.follow(int(task), quiet=as_json)
        anew = again() if again is not None else controller.send(_show_request(noun)(answer[noun]["id"]))
        answer = {**answer, **anew, "task": state}
    if as_json:
        click.echo(json.dumps(answer))
        return
    thing = answer.get(noun) or {}
    name = thing.get("name", "")
    if wait or task is None:
        click.echo(f"{noun} {name}: {thing.get('state', 'done')}" if thing else "done")
    else:
        click.echo(f"{noun} {name}: task {task} is running; follow it with `ringstead task wait {task}`")
