"""Turns requests that change buckets or IAM into entries of the audit log.

Each API decides which of its requests are changes. Only a proxy gives its APIs a `RequestAudit`: the console calls the
same APIs, but records its actions itself.

Invariants:
- Failed anonymous requests are not recorded. Successful ones, which a public bucket can allow, are rate-limited.
- Recording never waits for the store.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from proxy.audit.log import AuditEntry
from proxy.forwarding import host_of
from proxy.http.message import Request, Response
from proxy.identity.users import User
from proxy.monitoring.rejections import Allowance

ANONYMOUS_AT_ONCE: Final = 20
ANONYMOUS_PER_S: Final = 1 / 600


class Unchanged(Response):
    """The answer to a request that succeeded without changing anything, and so is not recorded."""

    __slots__ = ()


class RequestAudit:
    """Passes entries to `add`. `clock` gives seconds since 1970."""

    def __init__(self, add: Callable[[AuditEntry], None], clock: Callable[[], float]) -> None:
        self._add = add
        self._clock = clock
        self._anonymous = Allowance(clock(), ANONYMOUS_AT_ONCE, ANONYMOUS_PER_S)

    def record(
        self, request: Request, user: User | None, *, project: str, action: str, target: str, status: int
    ) -> None:
        """Record a request that was answered with `status`. `user` is None unless it was authenticated."""
        now_s, message = self._clock(), request.transaction_id
        if user is None:
            if status >= 400 or not self._anonymous.take(now_s):
                return
            if self._anonymous.left_out:
                message += f"; earlier anonymous changes not recorded: {self._anonymous.left_out}"
                self._anonymous.left_out = 0
        entry = AuditEntry(
            time_s=now_s,
            user=_name_of(user),
            project=project,
            client=host_of(request.client),
            action=action,
            target=target,
            status=status,
            message=message,
        )
        self._add(entry)


def _name_of(user: User | None) -> str:
    if user is None:
        return "anonymous"
    return user.full_name if user.iam is None else user.names[-1]
