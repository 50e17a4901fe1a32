"""What a cloud command works with: its controller, and the options that say how to print and whether to wait.

Slow work comes back as a task. With `--wait` the command follows it; otherwise it prints the task's number.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from functools import wraps
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.options import cloud_command, combined, owner_option, wait_option
from ringstead.commands.cloud.printing import say
from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.answers.as_json.tasks import AwaitedTaskJson


WorkJson = Mapping[str, Any]
"""The answer to a change of any kind of resource: that resource under its noun, and the number of its `task`, if any."""


class Session(Controller):
    """The controller of one command, with that command's common options."""

    def __init__(self, data: Path, config: Path | None, *, as_json: bool, wait: bool) -> None:
        super().__init__(data, config)
        self.data = data
        self.config = config
        self.as_json = as_json
        self.wait = wait

    def say(self, answer: object, text: str) -> None:
        """Print `answer` with `--json`, and otherwise `text`."""
        say(answer, text, as_json=self.as_json)

    def wait_for(self, task: int) -> AwaitedTaskJson:
        """Wait for a task like `follow`, and return it. With `--json` no progress is shown."""
        return self.follow(task, quiet=self.as_json)

    def run(self, request: Request[Any, WorkJson], noun: str) -> None:
        """Send a request that starts a task, and print the result like `finish`."""
        self.finish(self.send(request), noun)

    def finish(self, answer: WorkJson, noun: str, again: Callable[[], WorkJson] | None = None) -> None:
        """Print the result of a request with the function `finish`, under this command's `--wait` and `--json`."""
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


def _show_request(noun: str) -> Callable[[str], Request[Any, WorkJson]]:
    """Return the request class `ShowNOUN` from the module `NOUNs`. A table of them would import all those modules."""
    module = import_module(f"scheduler.requests.{noun}s")
    request: Callable[[str], Request[Any, WorkJson]] = getattr(module, f"Show{noun.title()}")
    return request


def finish(
    controller: Controller,
    answer: WorkJson,
    noun: str,
    *,
    wait: bool,
    as_json: bool,
    again: Callable[[], WorkJson] | None = None,
) -> None:
    """Print the result of a request that changes a resource of the kind `noun`, such as `server`.

    With `wait`, it follows the request's task, and prints the resource as it is afterwards. `again` fetches the
    resource where there is no request `ShowNOUN`. Without `wait`, it prints the task's number.
    """
    task_id = answer.get("task")
    if "deletes" in answer:
        click.echo(answer["deletes"], err=True)
    if wait and task_id is not None:
        task = controller.follow(task_id, quiet=as_json)
        afterwards: WorkJson
        if "deletes" in answer:
            afterwards = {noun: {**answer[noun], "state": "deleted"}}
        elif again is not None:
            afterwards = again()
        else:
            afterwards = controller.send(_show_request(noun)(answer[noun]["id"]))
        answer = {**answer, **afterwards, "task": task}
    if as_json:
        click.echo(json.dumps(answer))
        return
    resource = answer.get(noun) or {}
    name = resource.get("name", "")
    if task_id is not None and not wait:
        click.echo(f"{noun} {name}: task {task_id} is running; follow it with `ringstead task wait {task_id}`")
    elif resource:
        click.echo(f"{noun} {name}: {resource.get('state', 'done')}")
    else:
        click.echo("done")
