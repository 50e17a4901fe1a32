"""`ringstead task`: list and wait for the controller's tasks, and run or drop held ones."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.options import wait_option
from ringstead.commands.cloud.printing import ColumnsOf, action_text, short, stage_text, task_title
from ringstead.commands.cloud.resources import list_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from scheduler.requests.tasks import DropTask, ListTasks, RunTask

if TYPE_CHECKING:
    from scheduler.answers.as_json.tasks import TaskJson

TASK_NUMBER_MAX: Final = (1 << 31) - 1


@click.group(cls=Group)
def task() -> None:
    """Background tasks on servers and volumes."""


_COLUMNS: ColumnsOf[TaskJson] = {
    "ID": lambda each: each["id"],
    "ACTION": action_text,
    "SUBJECT": lambda each: each.get("subject_name") or short(each["subject"]),
    "STATE": lambda each: "held" if each.get("held") else each["state"],
    "STAGE": lambda each: stage_text(each) if each["state"] != "done" else "",
    "DONE": lambda each: f"{each['progress']:.0%}",
    "ERROR": lambda each: each["error"],
}
task_list = list_command(
    task,
    ListTasks,
    "List unfinished tasks.",
    lambda answer: answer["tasks"],
    _COLUMNS,
    options=[click.option("--all", "ended", is_flag=True, help="Include finished tasks.")],
    right=["ID", "DONE"],
)


@task.command(name="wait")
@click.argument("number", type=int)
@pass_session
def task_wait(session: Session, number: int) -> None:
    """Wait for a task. Exit code 1 if it failed, or needs an operator to continue."""
    state = session.wait_for(number)
    session.say(state, f"task {number}, {task_title(state)}: {state['state']}")


@task.command(name="run")
@click.argument("number", type=click.IntRange(1, TASK_NUMBER_MAX))
@wait_option
@pass_session
def task_run(session: Session, number: int) -> None:
    """Continue a held task. If it has run already, it runs again, and may destroy what was written since."""
    state = session.send(RunTask(number))["task"]
    outcome = "continues"
    if session.wait:
        state = session.wait_for(number)
        outcome = state["state"]
    session.say(state, f"task {number}, {task_title(state)}: {outcome}")


@task.command(name="drop")
@click.argument("number", type=click.IntRange(1, TASK_NUMBER_MAX))
@pass_session
def task_drop(session: Session, number: int) -> None:
    """End a held task without changing any pool."""
    state = session.send(DropTask(number))["task"]
    text = f"task {number}, {task_title(state)}: dropped; `ringstead reconcile` compares the records with the pools"
    session.say(state, text)
