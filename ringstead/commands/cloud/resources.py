"""Makes the `list`, `show` and `delete` commands of a kind of resource.

Each command passes its options to the request's fields of the same names. A command that needs several requests or
follows a task is an ordinary function with `pass_session`.

Invariant: these commands print from the answer's JSON. Typed answers take several times as long to import.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any

import click

from ringstead.commands.cloud import database_parts
from ringstead.commands.cloud.narrow_table import narrow_table
from ringstead.commands.cloud.options import Decorator, combined, filled, given, owner_option, project_option
from ringstead.commands.cloud.printing import Columns, note_if_empty, rows_of, show_pairs
from ringstead.commands.cloud.session import Session, pass_session
from scheduler.records.kinds import BY_NAME
from scheduler.requests.base import Request

RequestClass = Callable[..., Request[Any]]
Fields = dict[str, Any]
Pairs = Sequence[tuple[str, object]]


def list_command(
    group: click.Group,
    request: RequestClass,
    help_text: str,
    columns: Columns,
    *,
    options: Sequence[Decorator] = (project_option,),
    right: Sequence[str] = (),
    optional: Sequence[str] = (),
    convert: Callable[[list[Fields]], list[Fields]] = list,
    footer: Callable[[list[Fields]], None] = note_if_empty,
) -> click.Command:
    """Add `list` to a group.

    right      the columns that hold numbers
    optional   the columns that a narrow terminal leaves out, the least important first
    convert    turns the controller's list into the one to print, also with `--json`
    footer     prints below the table
    """

    @group.command(name="list", help=help_text)
    @combined(*options, pass_session)
    def command(session: Session, **where: Any) -> None:
        asked = request(**filled(**where))
        found = convert(_content(session.send(asked)))
        if session.as_json:
            click.echo(json.dumps(found))
        else:
            narrow_table(list(columns), rows_of(found, columns), optional, right=right)
            footer(found)
            _note_parts(session, asked, found)

    return command


def _note_parts(session: Session, asked: Request[Any], items: Sequence[Fields]) -> None:
    if asked.action.partition(".")[0] in database_parts.KINDS:
        database_parts.note_parts(session, items)


def no_footer(_: list[Fields]) -> None:
    """No footer, for a list that prints only its table."""


def show_command(
    group: click.Group,
    request: RequestClass,
    *,
    options: Sequence[Decorator] = (project_option,),
    footer: Callable[[Fields], None] | None = None,
    whole_answer: bool = False,
) -> Callable[[Callable[[Fields], Pairs]], click.Command]:
    """Add `show NAME` to a group. The decorated function returns a resource's lines, and its docstring is the help.

    `--json` prints the resource, or with `whole_answer` the object that holds it.
    """

    def add(lines: Callable[[Fields], Pairs]) -> click.Command:
        @group.command(name="show", help=lines.__doc__)
        @combined(click.argument("name"), *options, pass_session)
        def command(session: Session, **which: Any) -> None:
            asked = request(**given(**which))
            answer = session.send(asked)
            found = _content(answer)
            if session.as_json:
                click.echo(json.dumps(answer if whole_answer else found))
                return
            show_pairs(lines(found))
            if footer:
                footer(found)
            _note_parts(session, asked, [found])

        return command

    return add


def delete_command(
    group: click.Group,
    request: RequestClass,
    help_text: str,
    *,
    options: Sequence[Decorator] = (owner_option,),
    verb: str = "delete",
    done: str = "deleted",
) -> click.Command:
    """Add `delete NAME` to a group, for a request that needs no task. It prints `NOUN NAME is DONE`."""

    @group.command(name=verb, help=help_text)
    @combined(click.argument("name"), *options, pass_session)
    def command(session: Session, **which: Any) -> None:
        asked = request(**which)
        kind = BY_NAME[asked.action.partition(".")[0]]
        session.say(session.send(asked), f"{kind.noun} {which['name']} is {done}")

    return command


def _content(answer: Fields) -> Any:
    """The resource or the list. It is an answer's first value, under its noun or under `answer`."""
    return next(iter(answer.values()))
