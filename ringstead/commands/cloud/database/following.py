"""Follows a change of an instance to its end, and shows its stages."""

from __future__ import annotations

import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from ringstead.commands.cloud.client import WAIT_STEP_S
from ringstead.commands.cloud.database.text import command_text, note, state_text
from ringstead.commands.cloud.following import Progress
from ringstead.commands.cloud.resources import Fields
from ringstead.commands.cloud.session import Session
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError
from scheduler.requests.databases import ListDatabases, ShowDatabase

Pause = Callable[[str, str], None]
"""Takes a line of progress, and why a step is being repeated."""
POLL_S: Final = 0.25
_SECONDS_WIDTH: Final = 10
"""The room for what `Progress` adds to a line."""


@contextmanager
def waiting(session: Session) -> Iterator[Pause]:
    """Gives a function that shows progress, and returns when it is time to ask again."""
    progress, asked_s, faults = Progress(), time.monotonic(), {""}

    def pause(line: str, fault: str) -> None:
        nonlocal asked_s
        if fault not in faults:  # it can end with a remedy, so it is not cut to the line
            faults.add(fault)
            progress.clear()
            note(f"still trying: {fault}")
        if not session.as_json:
            width = shutil.get_terminal_size().columns - _SECONDS_WIDTH if sys.stderr.isatty() else None
            progress.show(safe_text(line)[:width])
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
    is_applied: bool = record["applied_generation"] == record["generation"]
    return record["state"] == "error" or (record["state"] == "active" and is_applied)


def follow(session: Session, details: Fields) -> Fields:
    """With `--wait`, the instance after its change. Raises RingsteadError if that has failed or is stuck."""
    if not session.wait:
        return details
    record = details["record"]
    with waiting(session) as pause:
        while not is_settled(details):
            pause(*_progress(details))
            details = session.send(ShowDatabase(record["id"], record["project"], WAIT_STEP_S))["answer"]
    if fault := details["record"]["fault"]:
        raise RingsteadError(f"database {record['name']} ({state_text(details)}): {fault}")
    return details


def follow_deletion(session: Session, details: Fields) -> None:
    """Returns when the instance is gone. Raises RingsteadError if its deletion is stuck."""
    request = ListDatabases(details["record"]["project"], details["record"]["id"])
    with waiting(session) as pause:
        while found := session.send(request)["answer"]:
            pause(*_progress(found[0]))


def _progress(details: Fields) -> tuple[str, str]:
    """Its stage and its fault. Raises RingsteadError if the change is stuck."""
    record = details["record"]
    for problem in details["problems"]:
        if problem["kind"] == "stuck":
            raise RingsteadError(f"database {record['name']} is not done: {problem['text']}")
    return f"{record['name']}: {record['stage'] or 'in progress'}", record["fault"]


def outcome_text(details: Fields) -> str:
    record = details["record"]
    if is_settled(details):
        return f"database {record['name']}: {state_text(details)}"
    state = "changing" if record["state"] == "active" else record["state"]
    return f"database {record['name']}: {state}; follow it with `{command_text('show', record, '--wait')}`"
