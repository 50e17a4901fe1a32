"""`ringstead task`: list and wait for the controller's tasks, and run or drop held ones."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from ringstead.commands.cloud.client import (
    Controller,
    action_text,
    cloud_command,
    filled,
    say,
    short,
    show_list,
    stage_text,
    task_title,
    wait_option,
)
from ringstead.commands.groups import Group

TASK_NUMBER_MAX: Final = (1 << 31) - 1


@click.group(cls=Group)
def task() -> None:
    """Background tasks on servers and volumes."""


@task.command(name="list")
@click.option("--all", "ended", is_flag=True, help="Include finished tasks.")
@cloud_command
def task_list(ended: bool, data: Path, config: Path | None, as_json: bool) -> None:
    """List unfinished tasks."""

    show_list(
        Controller(data, config).send_fields("ListTasks", **filled(ended=ended))["tasks"],
        {
            "ID": "id",
            "ACTION": action_text,
            "SUBJECT": lambda each: each.get("subject_name") or short(each["subject"]),
            "STATE": lambda each: "held" if each.get("held") else each["state"],
            "STAGE": lambda each: stage_text(each) if each["state"] != "done" else "",
            "DONE": lambda each: f"{each['progress']:.0%}",
            "ERROR": "error",
        },
        right=["ID", "DONE"],
        as_json=as_json,
    )


@task.command(name="wait")
@click.argument("number", type=int)
@cloud_command
def task_wait(number: int, data: Path, config: Path | None, as_json: bool) -> None:
    """Wait for a task. Exit code 1 if it failed, or needs an operator to continue."""
    state = Controller(data, config).follow(number, quiet=as_json)
    say(state, f"task {number}, {task_title(state)}: {state['state']}", as_json=as_json)


@task.command(name="run")
@click.argument("number", type=click.IntRange(1, TASK_NUMBER_MAX))
@wait_option
@cloud_command
def task_run(number: int, wait: bool, data: Path, config: Path | None, as_json: bool) -> None:
    """Continue a held task. If it has run already, it runs again, and may destroy what was written since."""
    from scheduler.requests.tasks import RunTask

    controller = Controller(data, config)
    state = controller.send(RunTask(number))["task"]
    if wait:
        state = controller.follow(number, quiet=as_json)
    say(state, f"task {number}, {task_title(state)}: {state['state'] if wait else 'continues'}", as_json=as_json)


@task.command(name="drop")
@click.argument("number", type=click.IntRange(1, TASK_NUMBER_MAX))
@cloud_command
def task_drop(number: int, data: Path, config: Path | None, as_json: bool) -> None:
    """End a held task without changing any pool."""
    from scheduler.requests.tasks import DropTask

    state = Controller(data, config).send(DropTask(number))["task"]
    text = f"task {number}, {task_title(state)}: dropped; `ringstead reconcile` compares the records with the pools"
    say(state, text, as_json=as_json)
