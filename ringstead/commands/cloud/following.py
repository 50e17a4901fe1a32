"""Follows a task until it ends, and shows its progress."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import click

from ringstead.commands.cloud.printing import action_text, stage_text, task_title
from ringstead.commands.cloud.progress import Progress as Progress
from ringstead.errors import RingsteadError

REFUSALS_MAX: Final = 7
"""How often in a row a pool refuses what has to be done before nobody waits for it any longer: after half a minute."""


def _progress_line(task: dict[str, Any]) -> str:
    if task.get("held"):
        return f"{action_text(task)}: held"
    stage = stage_text(task)
    line = f"{action_text(task)}: {stage if task['state'] == 'open' else task['state']}"
    if task["state"] == "open":
        if 0 < task["progress"] < 1:
            line += f" {task['progress']:.0%}"
        if task["error"]:
            line += f" (retrying, attempt {task['attempt'] + 1}: {task['error']})"
    return line


def follow_task(task: int, poll: Callable[[], dict[str, Any]], *, quiet: bool) -> dict[str, Any]:
    """As `Controller.follow`. `poll` waits a moment for the task, and returns its state."""
    progress = Progress()
    while True:
        state = poll()
        if not quiet:
            progress.show(_progress_line(state))
        if state["state"] != "open" or state.get("held") or state.get("refusals", 0) >= REFUSALS_MAX:
            break
    progress.clear()
    if state.get("held"):
        raise RingsteadError(f"task {task}, {task_title(state)}, is {state['error']}")
    if state["state"] == "open":
        raise RingsteadError(
            f"task {task}, {task_title(state)}, is not done: {state['error']}. "
            "It resumes automatically once that is fixed"
        )
    if state["state"] == "failed":
        raise RingsteadError(f"task {task}, {task_title(state)}, failed: {state['error'] or 'no reason was given'}")
    for notice in () if quiet else state.get("notices", ()):
        click.echo(f"note: {notice}", err=True)
    return state
