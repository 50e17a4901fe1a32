"""Follows a change of an instance to its end, and shows its stages."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import click

from ringstead.commands.cloud.client import WAIT_STEP_S
from ringstead.commands.cloud.database.text import command_text, state_text
from ringstead.commands.cloud.following import Progress
from ringstead.commands.cloud.narrow_table import terminal_width, wrapped
from ringstead.commands.cloud.resources import Fields
from ringstead.commands.cloud.session import Session
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError
from scheduler.requests.databases import ListDatabases, ShowDatabase

POLL_S: Final = 0.25
_SECONDS_WIDTH: Final = 10
"""The room for what `Progress` adds to a line."""


def note(text: str) -> None:
    click.echo(wrapped(safe_text(f"note: {text}")), err=True)


@contextmanager
def waiting(session: Session) -> Iterator[Callable[[str], None]]:
    """Gives a function that shows a line of progress, and returns when it is time to ask again."""
    progress, asked_s = Progress(), time.monotonic()

    def pause(line: str) -> None:
        nonlocal asked_s
        if not session.as_json:
            width = terminal_width()
            progress.show(safe_text(line)[: width - _SECONDS_WIDTH if width else None])
        threading.Event().wait(max(0.0, asked_s + POLL_S - time.monotonic()))
        asked_s = time.monotonic()

    try:
        yield pause
    except KeyboardInterrupt:
        progress.clear()
        note("only the wait is interrupted; the work goes on")
        raise
    finally:
        progress.clear()


def is_settled(details: Fields) -> bool:
    """As `DatabaseDetails.is_settled`."""
    record = details["record"]
    return record["state"] == "error" or (
        record["state"] == "active" and record["applied_generation"] == record["generation"]
    )


def follow(session: Session, details: Fields) -> Fields:
    """With `--wait`, the instance after its change. Raises RingsteadError if that has failed or is stuck."""
    if not session.wait:
        return details
    record = details["record"]
    with waiting(session) as pause:
        while not is_settled(details):
            pause(_progress_line(details))
            details = session.send(ShowDatabase(record["id"], record["project"], WAIT_STEP_S))["answer"]
    if fault := details["record"]["fault"]:
        raise RingsteadError(f"database {record['name']} ({state_text(details)}): {fault}")
    return details


def follow_deletion(session: Session, details: Fields) -> None:
    """Returns when the instance is gone. Raises RingsteadError if its deletion is stuck."""
    request = ListDatabases(details["record"]["project"], details["record"]["id"])
    with waiting(session) as pause:
        while found := session.send(request)["answer"]:
            pause(_progress_line(found[0]))


def _progress_line(details: Fields) -> str:
    """Raises RingsteadError if the change is stuck."""
    record = details["record"]
    for problem in details["problems"]:
        if problem["kind"] == "stuck":
            raise RingsteadError(f"database {record['name']} is not done: {problem['text']}")
    line = f"{record['name']}: {record['stage'] or 'waiting for the controller'}"
    return line + f" (retrying: {record['fault']})" * bool(record["fault"])


def outcome_text(details: Fields) -> str:
    record = details["record"]
    line = f"database {record['name']}: {state_text(details)}"
    if is_settled(details):
        return line
    if record["state"] == "active":
        line = f"database {record['name']}: changing"
    return f"{line}; follow it with `{command_text('show', record, '--wait')}`"
