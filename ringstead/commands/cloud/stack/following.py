"""Follows a stack's operation to its end, with a line for each resource that is done."""

from __future__ import annotations

import re
import shutil
import sys
import threading
from typing import Final

import click

from ringstead.commands.cloud.following import Progress
from ringstead.commands.cloud.resources import Fields
from ringstead.commands.cloud.session import Session
from ringstead.commands.output import safe_text
from ringstead.errors import RingsteadError
from scheduler.requests.stacks import FindStack, ListStackEvents

ALL_LEVELS: Final = 100
POLL_S: Final = 0.25
_FILLER: Final = re.compile(r"^(state changed|Stack \w+ (started|completed successfully))$")
_PLACE: Final = re.compile(r"(?:Resource \w+ failed: )?resources\.(.+?): ")
_DONE: Final = {
    "CREATE": "created",
    "UPDATE": "updated",
    "DELETE": "deleted",
    "ROLLBACK": "rolled back",
    "CHECK": "unchanged",
    "SUSPEND": "suspended",
    "RESUME": "resumed",
    "INIT": "waiting",
    "SIGNAL": "signalled",
}


def state_text(thing: Fields) -> str:
    """The state of a stack, resource or event, such as `created` or `update in progress`."""
    if failed := thing.get("failed_resource"):
        return f"resource {failed} failed"
    if thing["status"] == "COMPLETE" and thing.get("is_kept"):
        return "kept"
    if thing["status"] == "COMPLETE":
        return _DONE[thing["action"]]
    return f"{thing['action']} {thing['status']}".lower().replace("_", " ")


def reason_text(thing: Fields) -> str:
    """Without the words of Heat that only repeat the state or the resource."""
    reason: str = thing["reason"]
    if place := _PLACE.match(reason):
        names = place[1].split(".resources.")[bool(thing.get("path")) :]
        return ": ".join(filter(None, ("/".join(names), reason[place.end() :])))
    return _FILLER.sub("", reason)


def follow(session: Session, started: Fields) -> Fields:
    """The stack at the end. Raises RingsteadError unless the operation that was started has succeeded."""
    progress, marker, where = Progress(), started["event_marker"], (started["id"], started["project"])
    running: dict[str, None] = {}
    cause = ""
    try:
        while True:
            stack: Fields = session.send(FindStack(*where))["answer"]
            for event in session.send(ListStackEvents(*where, nested_depth=ALL_LEVELS, marker=marker))["answer"]:
                marker = event["id"]
                if event["status"] == "FAILED" and not (event["path"] or event["ancestors"]):
                    cause = reason_text(event)
                if event["path"] and not session.as_json:
                    progress.clear()
                    _show(event, running)
            if stack["status"] != "IN_PROGRESS" or stack["operation"] != started["operation"]:
                break
            if running and sys.stderr.isatty():
                line = safe_text(f"{len(running)} in progress: {', '.join(running)}")
                progress.show(line[: shutil.get_terminal_size().columns - 10])
            threading.Event().wait(POLL_S)
    except KeyboardInterrupt:
        click.echo(f"\nThe operation goes on. `ringstead stack cancel {started['name']}` stops it.", err=True)
        raise
    progress.clear()
    if stack["operation"] != started["operation"] and not stack["deleted_s"]:
        raise RingsteadError(f"another request has changed stack {stack['name']} meanwhile: {state_text(stack)}")
    if (stack["action"], stack["status"]) != (started["action"], "COMPLETE"):
        words = (f"stack {stack['name']}", state_text(stack), reason_text(stack) or cause)
        raise RingsteadError(safe_text(": ".join(filter(None, words))))
    return stack


def _show(event: Fields, running: dict[str, None]) -> None:
    path, reason = event["path"], reason_text(event)
    running.pop(path, None)
    if event["status"] == "IN_PROGRESS":
        running[path] = None
    if reason or (event["status"] != "IN_PROGRESS" and event["action"] != "CHECK"):
        click.echo(safe_text(": ".join(filter(None, (path, state_text(event), reason)))), err=True)
