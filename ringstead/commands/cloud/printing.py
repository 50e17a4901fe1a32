"""How cloud commands print answers: as JSON for programs, and as tables and lines for people."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, TypeVar

import click

from ringstead.commands.output import print_table

T = TypeVar("T")

PROJECTS_NAMED_MAX: Final = 5
Columns = Mapping[str, str | Callable[[dict[str, Any]], object]]
"""By heading: the name of a field, or a function of the resource."""


def say(answer: object, text: str, *, as_json: bool) -> None:
    """Print an answer: the whole to programs, a line to people."""
    click.echo(json.dumps(answer) if as_json else text)


def show_list(
    things: Sequence[dict[str, Any]],
    columns: Columns,
    *,
    right: Sequence[str] = (),
    as_json: bool,
    everywhere: Callable[[], Sequence[dict[str, Any]]] | None = None,
) -> None:
    """Print things as JSON or as a table.

    `everywhere` lists the things of all projects, for the note below an empty table.
    """
    if as_json:
        click.echo(json.dumps(things))
        return
    table(list(columns), rows_of(things, columns), right=right)
    note_if_empty(things, everywhere)


def rows_of(things: Sequence[dict[str, Any]], columns: Columns) -> list[list[object]]:
    return [[each[cell] if isinstance(cell, str) else cell(each) for cell in columns.values()] for each in things]


def print_items(
    items: Iterable[T],
    columns: Mapping[str, Callable[[T], object]],
    *,
    right: Sequence[str] = (),
    optional: Sequence[str] = (),
) -> None:
    """Print a table with a row for each item. `columns` maps each header to the function that makes its cell.

    `right` and `optional` are those of `print_table`.
    """
    rows = [[make_cell(item) for make_cell in columns.values()] for item in items]
    print_table(list(columns), rows, right=right, optional=optional)


def note_if_empty(things: Sequence[object], everywhere: Callable[[], Sequence[dict[str, Any]]] | None = None) -> None:
    """Name the projects that have entries. If they are unknown, only say that $RINGSTEAD_PROJECT narrowed the list."""
    ctx = click.get_current_context(silent=True)
    if things or ctx is None or not ctx.params.get("project"):
        return
    if everywhere is None and ctx.get_parameter_source("project") is not click.core.ParameterSource.ENVIRONMENT:
        return
    note = f"note: this list is for the project {ctx.params['project']}"
    if everywhere is not None:
        if not (others := sorted({each["project"] for each in everywhere()})):
            return
        note += f"; other projects have entries: {', '.join(others[:PROJECTS_NAMED_MAX])}"
        note += " and more" if len(others) > PROJECTS_NAMED_MAX else ""
    click.echo(f"{note}; --project '' lists all projects", err=True)


def action_text(task: Mapping[str, Any]) -> str:
    """What a task does. Controllers of version 0.3 send only its verb."""
    return str(task.get("action") or task["verb"])


def stage_text(task: Mapping[str, Any]) -> str:
    """What a task's stage does. Earlier controllers send only its name, which is "do" in a task of one step."""
    return str(task.get("stage_text") or ("working" if task["stage"] == "do" else task["stage"]))


def task_title(task: Mapping[str, Any]) -> str:
    """Such as "create server web"."""
    return f"{action_text(task)} {task.get('subject_name', '')}".rstrip()


def state_text(thing: dict[str, Any]) -> str:
    if not thing["task"]:
        return str(thing["state"])
    return f"{thing['state']} ({action_text(thing['task'])}{', held' if thing['task'].get('held') else ''})"


def table(columns: Sequence[str], rows: Sequence[Sequence[object]], *, right: Sequence[str] = ()) -> None:
    """Print a table; columns named in `right` are numbers."""
    print_table(columns, rows, left=[column for column in columns if column not in right])


def show_pairs(pairs: Sequence[tuple[str, object]]) -> None:
    """Print one thing: a line for each of its properties that says something."""
    width = max((len(label) for label, _ in pairs), default=0)
    for label, value in pairs:
        if value not in ("", None, [], {}):
            click.echo(f"{label:<{width}}  {value}")


def short(identifier: str) -> str:
    """An id's beginning, as good as the whole."""
    return identifier[:8]
