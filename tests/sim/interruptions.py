"""Faults that strike in the middle of one request.

Faults that come at random times seldom hit the few milliseconds between two writes of a request. An interruption counts the
times that the request has waited, and strikes after a chosen number of them.
"""

from __future__ import annotations

import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

T = TypeVar("T")


@dataclass(frozen=True)
class Interruption:
    """What happens to a request, and when."""

    kind: Literal["stall", "die", "cut"]
    """The request stands still; its proxy dies; or its machine is cut off from all others."""
    step: int
    """After the request has waited so many times, from 1. If it needs fewer steps, nothing happens."""
    seconds: float = 0.0
    """How long the stall or the cut lasts."""


@types.coroutine
def interrupted(
    coroutine: Coroutine[Any, Any, T], step: int, strike: Callable[[], Awaitable[None]]
) -> Generator[Any, Any, T]:
    """Run a coroutine under trio, and await `strike` before it resumes for the `step`th time. `strike` must not raise."""
    outcome = None
    while True:
        try:
            message = coroutine.send(outcome)
        except StopIteration as end:
            return end.value
        outcome = yield message
        step -= 1
        if step == 0:
            yield from strike().__await__()
