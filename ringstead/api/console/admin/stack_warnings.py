"""Warns of the stacks that a change of users, groups or roles stops."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import wraps

from ringstead.api.console.frame.view import Block, Done, Notice, Refused
from ringstead.api.console.frame.visit import Visit
from scheduler.answers.scaling_stacks import UNCHECKED, ScalingStack, stopped_between, warning_of
from scheduler.errors import ServiceError
from scheduler.requests.stacks import ListScalingStacks

Action = Callable[[Visit], Awaitable[Done]]


async def stacks_of(visit: Visit, user: str) -> list[Block]:
    """Warn of the stacks that act for a user, in the form that removes or disables them."""
    own = [each for each in await _scaling_stacks(visit) or () if each.user == user and each.has_rights]
    return [_notice(warning_of(own))] if own else []


def naming_stopped_stacks(action: Action) -> Action:
    """Decorate an action so that it names the stacks that it stops. A controller that does not answer prevents nothing."""

    @wraps(action)
    async def watched(visit: Visit) -> Done:
        before = await _scaling_stacks(visit)
        done = await action(visit)
        after = await _scaling_stacks(visit) if before else before
        if before is None or after is None:
            return _with_warning(done, UNCHECKED)
        stopped = stopped_between(before, after)
        return _with_warning(done, warning_of(stopped)) if stopped else done

    return watched


async def _scaling_stacks(visit: Visit) -> tuple[ScalingStack, ...] | None:
    """Return the stacks that scale by themselves; None if the cluster's controller does not answer."""
    if visit.backend.cloud is None and not visit.backend.has_cloud():
        return ()
    try:
        return await visit.ask(ListScalingStacks())
    except (ServiceError, Refused):
        return None


def _notice(text: str) -> Notice:
    return Notice("Stacks", "warn", [f"{text[0].upper()}{text[1:]}."])


def _with_warning(done: Done, text: str) -> Done:
    return replace(done, show=[*done.show, _notice(text)], data={**done.data, "warning": text})
