"""Follows a change of an instance to its end, and shows its stages."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from ringstead.commands.cloud.client import WAIT_STEP_S
from ringstead.commands.cloud.database.text import command_text, state_text
from ringstead.commands.cloud.session import Session
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError
from ringstead_common.waiting import pause
from scheduler.requests.databases import ListDatabases, ShowDatabase

if TYPE_CHECKING:
    from scheduler.answers.as_json.databases import DatabaseDetailsJson

Pause = Callable[[str, str], None]
"""Takes a line of progress, and why a step is being repeated."""
POLL_S: Final = 0.25


@contextmanager
def waiting(session: Session) -> Iterator[Pause]:
    """Yield a function that shows progress, and returns when it is time to ask the controller again.

    That is POLL_S after its last return. So it adds no delay to a request that has waited in the controller.
    """
    on_interrupt = "only the wait is interrupted; the work goes on"
    asked_s = time.monotonic()

    def show_and_pause(line: str, fault: str) -> None:
        nonlocal asked_s
        if fault:  # it can end with a remedy, so it is not cut to the line
            progress.note_once(f"still trying: {fault}")
        progress.show(line)
        pause(asked_s + POLL_S - time.monotonic())
        asked_s = time.monotonic()

    with Progress(quiet=session.as_json, fit=True, on_interrupt=on_interrupt) as progress:
        yield show_and_pause


def is_settled(details: DatabaseDetailsJson) -> bool:
    """Tell whether an instance's last change has ended, well or not. It mirrors `DatabaseDetails.is_settled`."""
    record = details["record"]
    if record["state"] == "active":
        return record["applied_generation"] == record["generation"]
    return record["state"] == "error"


def follow(session: Session, details: DatabaseDetailsJson) -> DatabaseDetailsJson:
    """Return an instance as it is after its change, if the command has `--wait`. Otherwise return `details` at once.

    Raises RingsteadError if the change has failed or is stuck.
    """
    if not session.wait:
        return details
    record = details["record"]
    with waiting(session) as show_and_pause:
        while not is_settled(details):
            show_and_pause(*_progress(details))
            details = session.send(ShowDatabase(record["id"], record["project"], WAIT_STEP_S))["answer"]
    if fault := details["record"]["fault"]:
        raise RingsteadError(f"database {record['name']} ({state_text(details)}): {fault}")
    return details


def follow_deletion(session: Session, details: DatabaseDetailsJson) -> None:
    """Wait until an instance is gone. Raises RingsteadError if its deletion is stuck."""
    record = details["record"]
    request = ListDatabases(record["project"], record["id"])
    with waiting(session) as show_and_pause:
        while found := session.send(request)["answer"]:
            show_and_pause(*_progress(found[0]))


def _progress(details: DatabaseDetailsJson) -> tuple[str, str]:
    """Return a line with an instance's stage, and its fault. Raises RingsteadError if its change is stuck."""
    record = details["record"]
    for problem in details["problems"]:
        if problem["kind"] == "stuck":
            raise RingsteadError(f"database {record['name']} is not done: {problem['text']}")
    return f"{record['name']}: {record['stage'] or 'in progress'}", record["fault"]


def outcome_text(details: DatabaseDetailsJson) -> str:
    """Return the line that ends a changing command: the instance's state, or how to follow a change that goes on."""
    record = details["record"]
    if is_settled(details):
        return f"database {record['name']}: {state_text(details)}"
    state = "changing" if record["state"] == "active" else record["state"]
    return f"database {record['name']}: {state}; follow it with `{command_text('show', record, '--wait')}`"
