"""Makes the `list`, `show` and `delete` commands of a kind of resource.

Each command passes its options to the request's fields of the same names. A command that needs several requests or
follows a task is an ordinary function with `pass_session`.

"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

import click

from ringstead.commands.cloud import database_parts
from ringstead.commands.cloud.options import Decorator, combined, filled, given, owner_option, project_option
from ringstead.commands.cloud.printing import ColumnsOf, note_if_empty, print_items, show_pairs
from ringstead.commands.cloud.session import Session, pass_session
from scheduler.records.kinds import BY_NAME
from scheduler.requests.base import Request

J = TypeVar("J")
"""The JSON of a request's answer."""
R = TypeVar("R", bound=Mapping[str, object])
"""The JSON of one resource."""

Pairs = Sequence[tuple[str, object]]


def list_command(
    group: click.Group,
    request: Callable[..., Request[Any, J]],
    help_text: str,
    pick: Callable[[J], list[R]],
    columns: ColumnsOf[R],
    *,
    options: Sequence[Decorator] = (project_option,),
    right: Sequence[str] = (),
    optional: Sequence[str] = (),
    footer: Callable[[list[R]], None] = note_if_empty,
) -> click.Command:
    """Add the command `list` to a group.

    pick       returns the resources to print from the controller's answer, also for `--json`
    right      the columns that hold numbers
    optional   the columns that a narrow terminal leaves out, the least important first
    footer     prints below the table
    """

    @group.command(name="list", help=help_text)
    @combined(*options, pass_session)
    def command(session: Session, **where: Any) -> None:
        asked = request(**filled(**where))
        resources = pick(session.send(asked))
        if session.as_json:
            click.echo(json.dumps(resources))
            return
        print_items(resources, columns, right=right, optional=optional)
        footer(resources)
        _note_database_parts(session, asked, resources)

    return command


def _note_database_parts(session: Session, asked: Request[Any], resources: Sequence[Mapping[str, object]]) -> None:
    """Print which resources belong to databases, if the request is about a kind that can."""
    kind = asked.action.partition(".")[0]
    if kind in database_parts.KINDS:
        database_parts.note_parts(session, resources)


def no_footer(_: Sequence[object]) -> None:
    """Print nothing. It is the footer of a list that has only its table."""


def show_command(
    group: click.Group,
    request: Callable[..., Request[Any, J]],
    pick: Callable[[J], R],
    *,
    options: Sequence[Decorator] = (project_option,),
    footer: Callable[[R], None] | None = None,
    whole_answer: bool = False,
    flags: Callable[[Session, R], Mapping[str, bool | None]] | None = None,
) -> Callable[[Callable[[R], Pairs]], click.Command]:
    """Add the command `show NAME` to a group. The decorated function returns a resource's lines; its docstring is the help.

    `pick` returns the resource from the controller's answer. `--json` prints that, or with `whole_answer` the answer.
    `flags` returns further fields that need another request; None is unknown.
    """

    def add(lines: Callable[[R], Pairs]) -> click.Command:
        @group.command(name="show", help=lines.__doc__)
        @combined(click.argument("name"), *options, pass_session)
        def command(session: Session, **which: Any) -> None:
            asked = request(**given(**which))
            answer = session.send(asked)
            resource = pick(answer)
            more = flags(session, resource) if flags else {}
            if session.as_json:
                click.echo(json.dumps(answer if whole_answer else {**resource, **more}))
                return
            known = [(name, "yes" if flag else "no") for name, flag in more.items() if flag is not None]
            show_pairs([*lines(resource), *known])
            if footer:
                footer(resource)
            _note_database_parts(session, asked, [resource])

        return command

    return add


def delete_command(
    group: click.Group,
    request: Callable[..., Request[Any]],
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
