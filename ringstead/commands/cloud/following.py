"""Follows a task until it ends, and shows its progress."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.printing import action_text, stage_text, task_title
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError

if TYPE_CHECKING:
    from scheduler.answers.as_json.tasks import AwaitedTaskJson, TaskJson

REFUSALS_MAX: Final = 7
"""How often in a row a pool refuses what has to be done before nobody waits for it any longer: after half a minute."""


def _progress_line(task: TaskJson) -> str:
    """Return what a task is doing, such as `create server: copying the image 40%`."""
    action = action_text(task)
    if task.get("held"):
        return f"{action}: held"
    if task["state"] != "open":
        return f"{action}: {task['state']}"
    line = f"{action}: {stage_text(task)}"
    if 0 < task["progress"] < 1:
        line += f" {task['progress']:.0%}"
    if task["error"]:
        line += f" (retrying, attempt {task['attempt'] + 1}: {task['error']})"
    return line


def _is_under_way(task: TaskJson) -> bool:
    """Return whether a task is open and needs no operator: it is neither held nor refused again and again."""
    if task["state"] != "open" or task.get("held"):
        return False
    return task.get("refusals", 0) < REFUSALS_MAX


def follow_task(task_id: int, poll: Callable[[], AwaitedTaskJson], *, quiet: bool) -> AwaitedTaskJson:
    """Show a task's progress until it is done, and return it. `poll` waits a moment for the task, and returns it.

    Raises RingsteadError if it has failed, or can't go on without an operator.
    """
    with Progress(quiet=quiet) as progress:
        while True:
            task = poll()
            progress.show(_progress_line(task))
            if not _is_under_way(task):
                break
    subject = f"task {task_id}, {task_title(task)}"
    if task.get("held"):
        raise RingsteadError(f"{subject}, is {task['error']}")
    if task["state"] == "open":
        raise RingsteadError(f"{subject}, is not done: {task['error']}. It resumes automatically once that is fixed")
    if task["state"] == "failed":
        raise RingsteadError(f"{subject}, failed: {task['error'] or 'no reason was given'}")
    if not quiet:
        for notice in task.get("notices", ()):
            click.echo(f"note: {notice}", err=True)
    return task
