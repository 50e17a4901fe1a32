"""What one request is exempt from: the expiry of objects, or its project's quotas.

Problem: both concern every read or write that the request leads to, through symlinks, versions, copies and segments.

Idea: the dialect that grants an exemption sets a context variable for the operation. The store looks at it only on the rare
path: for an object that has expired, and for a project that has a quota.

Rejected: an argument of every read and write. Each feature in between would have to pass it on.

Invariant: an exemption ends with the call that it was granted for, and gives no right to read or write anything.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

OPEN_EXPIRED: Final = ContextVar("open_expired", default=False)
"""Expired objects are read until they are removed."""
BEYOND_PROJECT_QUOTA: Final = ContextVar("beyond_project_quota", default=False)
"""Only the bucket's own quota limits a write."""


def exempt(
    exemption: ContextVar[bool], function: Callable[P, Awaitable[T]], *, granted: bool = True
) -> Callable[P, Awaitable[T]]:
    """`function`, run with that exemption; or without it, whatever its caller has."""

    async def run(*args: P.args, **kwargs: P.kwargs) -> T:
        token = exemption.set(granted)
        try:
            return await function(*args, **kwargs)
        finally:
            exemption.reset(token)

    return run
