"""Follows a stack's operation to its end, with a line for each resource that is done."""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.session import Session
from ringstead.commands.output import safe_text
from ringstead.commands.progress import Progress
from ringstead.errors import RingsteadError
from ringstead_common.waiting import polls
from scheduler.requests.stacks import FindStack, ListStackEvents

if TYPE_CHECKING:
    from scheduler.answers.as_json.stacks import StackEventJson, StackJson, StackResourceJson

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


def state_text(thing: StackJson | StackResourceJson | StackEventJson) -> str:
    """Return the state of a stack, resource or event, such as `created` or `update in progress`."""
    if failed := thing.get("failed_resource"):
        return f"resource {failed} failed"
    if thing["status"] != "COMPLETE":
        return f"{thing['action']} {thing['status']}".lower().replace("_", " ")
    return "kept" if thing.get("is_kept") else _DONE[thing["action"]]


def reason_text(thing: StackJson | StackResourceJson | StackEventJson) -> str:
    """Return the reason of a stack, resource or event, without Heat's words that only repeat the state or resource.

    The API has a reason only as text in Heat's format, so this is the one place that takes it apart.
    """
    reason = thing["reason"]
    place = _PLACE.match(reason)
    if not place:
        return _FILLER.sub("", reason)
    names = place[1].split(".resources.")
    if thing.get("path"):  # the first name is the resource's own
        del names[0]
    return _joined("/".join(names), reason[place.end() :])


def _joined(*parts: str) -> str:
    """Join the parts that are not empty with colons."""
    return ": ".join(part for part in parts if part)


def follow(session: Session, started: StackJson) -> StackJson:
    """Show the events of the operation that `started` has begun, and return the stack at its end.

    Raises RingsteadError unless that operation has succeeded.
    """
    try:
        stack, cause = _show_events(session, started)
    except KeyboardInterrupt:
        click.echo(f"\nThe operation goes on. `ringstead stack cancel {started['name']}` stops it.", err=True)
        raise
    if stack["operation"] != started["operation"] and not stack["deleted_s"]:
        raise RingsteadError(f"another request has changed stack {stack['name']} meanwhile: {state_text(stack)}")
    if stack["action"] != started["action"] or stack["status"] != "COMPLETE":
        text = _joined(f"stack {stack['name']}", state_text(stack), reason_text(stack) or cause)
        raise RingsteadError(safe_text(text))
    return stack


def _show_events(session: Session, started: StackJson) -> tuple[StackJson, str]:
    """Show events until the operation has ended or another has replaced it. Return the stack, and why it last failed.

    After a rollback, only an event still has that reason.
    """
    where = (started["id"], started["project"])
    marker = started["event_marker"]
    running: dict[str, None] = {}
    cause = ""
    with Progress(fit=True) as progress:
        for _ in polls(math.inf, POLL_S):
            stack = session.send(FindStack(*where))["answer"]
            events = session.send(ListStackEvents(*where, nested_depth=ALL_LEVELS, marker=marker))["answer"]
            for event in events:
                marker = event["id"]
                is_of_stack = not event["path"] and not event["ancestors"]
                if is_of_stack and event["status"] == "FAILED":
                    cause = reason_text(event)
                if event["path"] and not session.as_json:
                    _show(progress, event, running)
            if stack["status"] != "IN_PROGRESS" or stack["operation"] != started["operation"]:
                break
            if running and progress.is_on_terminal:
                progress.show(f"{len(running)} in progress: {', '.join(running)}")
    return stack, cause


def _show(progress: Progress, event: StackEventJson, running: dict[str, None]) -> None:
    """Print a resource's event if it has a reason or ends a change. Keep `running`, the paths in progress, up to date."""
    path = event["path"]
    is_in_progress = event["status"] == "IN_PROGRESS"
    running.pop(path, None)
    if is_in_progress:
        running[path] = None
    progress.clear()
    reason = reason_text(event)
    ends_change = not is_in_progress and event["action"] != "CHECK"
    if reason or ends_change:
        progress.log(_joined(path, state_text(event), reason))
