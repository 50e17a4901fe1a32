"""How cloud commands print answers: as JSON for programs, and as tables and lines for people."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, TypeVar

import click

from ringstead.commands.output import print_table

if TYPE_CHECKING:
    from scheduler.answers.as_json.projects import OwnedJson
    from scheduler.answers.as_json.servers import ServerJson
    from scheduler.answers.as_json.storage import VolumeJson
    from scheduler.answers.as_json.tasks import TaskJson

T = TypeVar("T")

PROJECTS_NAMED_MAX: Final = 5

ColumnsOf = Mapping[str, Callable[[T], object]]
"""The columns of a table: by header, the function that makes an item's cell."""


def say(answer: object, text: str, *, as_json: bool) -> None:
    """Print `answer` as JSON if `as_json`, and otherwise `text`."""
    click.echo(json.dumps(answer) if as_json else text)


def show_list(
    things: Sequence[T],
    columns: ColumnsOf[T],
    *,
    right: Sequence[str] = (),
    as_json: bool,
    everywhere: Callable[[], Sequence[OwnedJson]] | None = None,
) -> None:
    """Print a list as JSON or as a table. `right` names the columns that hold numbers.

    `everywhere` lists the items of all projects, for the note below an empty table.
    """
    if as_json:
        click.echo(json.dumps(things))
        return
    print_items(things, columns, right=right)
    note_if_empty(things, everywhere)


def print_items(
    items: Iterable[T],
    columns: ColumnsOf[T],
    *,
    right: Sequence[str] = (),
    optional: Sequence[str] = (),
) -> None:
    """Print a table with a row for each item. `right` and `optional` are those of `print_table`."""
    rows = [[make_cell(item) for make_cell in columns.values()] for item in items]
    print_table(list(columns), rows, right=right, optional=optional)


def note_if_empty(things: Sequence[object], everywhere: Callable[[], Sequence[OwnedJson]] | None = None) -> None:
    """Below an empty list of one project, print a note that names the projects that have entries.

    `everywhere` lists the items of all projects. Without it, the note only says that $RINGSTEAD_PROJECT has narrowed
    the list, if it has.
    """
    context = click.get_current_context(silent=True)
    if things or context is None or not context.params.get("project"):
        return
    note = f"note: this list is for the project {context.params['project']}"
    if everywhere is None:
        if context.get_parameter_source("project") is not click.core.ParameterSource.ENVIRONMENT:
            return
    else:
        others = sorted({each["project"] for each in everywhere()})
        if not others:
            return
        note += f"; other projects have entries: {', '.join(others[:PROJECTS_NAMED_MAX])}"
        if len(others) > PROJECTS_NAMED_MAX:
            note += " and more"
    click.echo(f"{note}; --project '' lists all projects", err=True)


def action_text(task: TaskJson) -> str:
    """Return what a task does, such as `create server`. Controllers of version 0.3 send only its verb."""
    return task.get("action") or task["verb"]


def stage_text(task: TaskJson) -> str:
    """Return what a task's stage does. Earlier controllers send only its name, which is `do` in a task of one step."""
    stage = "working" if task["stage"] == "do" else task["stage"]
    return task.get("stage_text") or stage


def task_title(task: TaskJson) -> str:
    """Return a task's action and subject, such as `create server web`."""
    return f"{action_text(task)} {task.get('subject_name', '')}".rstrip()


def state_text(thing: ServerJson | VolumeJson) -> str:
    """Return the state of a server or volume, with the action of its task if it has one: `active (migrate)`."""
    task = thing["task"]
    if not task:
        return thing["state"]
    held = ", held" if task.get("held") else ""
    return f"{thing['state']} ({action_text(task)}{held})"


def show_pairs(pairs: Sequence[tuple[str, object]]) -> None:
    """Print labels and their values in two columns. Pairs with an empty value are left out."""
    width = max((len(label) for label, _ in pairs), default=0)
    for label, value in pairs:
        if value not in ("", None, [], {}):
            click.echo(f"{label:<{width}}  {value}")


def short(identifier: str) -> str:
    """Return the first eight characters of an id, which commands accept in its place."""
    return identifier[:8]
