"""The policies that stand between a caller and a bucket of their own project, prepared for one action.

Problem: such requests are nearly all there are, and `may` costs a tenth of a small GET.

Idea: most policies depend on nothing but the caller, the action and the connection (its address, and whether it is HTTPS).
What they deny and allow is chosen once for these, and a request only compares its resource. With other conditions the
statements are looked up for each request.

Invariant: it only ever says yes where `may` would. Its no means "ask `may`".
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from proxy.access.actions import Action
from proxy.access.bucket_policy import compiled
from proxy.access.conditions import EXISTING_TAG, NO_FACTS, Context
from proxy.access.identity_policy import combined
from proxy.access.policy import Policy
from proxy.identity.users import User

Tests: TypeAlias = list[tuple[Callable[[str], bool], bool]]
"""Functions of a resource's ARN, and what each must give."""
_PREPARED_MAX = 1024
_CONNECTIONS_MAX = 256


class Shortcut:
    """The bucket's policy must not deny a request; the caller's policies and each ceiling must also allow it."""

    __slots__ = ("_policies", "_repeats", "_user", "by_connection", "fixed")

    def __init__(self, user: User, action: Action, bucket_policy: str) -> None:
        self._user = user  # keeps its id from being used again
        self._policies: list[tuple[Policy, tuple[str, ...]]] = []
        """The bucket's has the caller's names."""
        if user.iam is not None:
            self._policies += [(combined(texts), ()) for texts in (user.iam.policies, *user.iam.ceilings)]
        if bucket_policy:
            self._policies.append((compiled(bucket_policy), user.names))
        keys = {
            name: key
            for policy, names in self._policies
            for one in policy.statements
            if one.covers(action) and not (names and one.allows)
            for name, key in one.keys.items()
        }
        self._repeats = all(key.is_variable or key.per_connection for key in keys.values())
        self.by_connection: dict[tuple[str, str], Tests] = {}
        """By client and scheme, where nothing else of a request counts."""
        self.fixed: Tests | None = None
        """Where nothing of a request counts."""
        if any(name.lower().startswith(EXISTING_TAG) for name in keys):
            self.fixed = [(_never, True)]
        elif all(key.is_variable for key in keys.values()):
            self.fixed = self._choose(Context(action, user, NO_FACTS, 0.0, None, user.account))

    def tests(self, connection: tuple[str, str], context: Context) -> Tests:
        """The tests for one request, kept for its connection if they hold for the next one."""
        tests = self._choose(context)
        if self._repeats:
            if len(self.by_connection) >= _CONNECTIONS_MAX:
                self.by_connection.clear()
            self.by_connection[connection] = tests
        return tests

    def _choose(self, context: Context) -> Tests:
        tests: Tests = []
        for policy, names in self._policies:
            denying, allowing = policy.parts(context.action, names, policy.values(context))
            if denying is not None:
                tests.append((denying.applies, False))
            if not names:
                tests.append((_never if allowing is None else allowing.applies, True))
        return tests


_prepared: dict[tuple[int, Action, str], Shortcut] = {}
"""By the user's `id`: users are immutable, and hashing one would cost more than is saved."""


def shortcut(user: User, action: Action, bucket_policy: str) -> Shortcut:
    """The shortcut of a caller and an action."""
    key = (id(user), action, bucket_policy)
    found = _prepared.get(key)
    if found is None:
        if len(_prepared) >= _PREPARED_MAX:
            _prepared.clear()
        found = _prepared[key] = Shortcut(user, action, bucket_policy)
    return found


def _never(arn: str) -> bool:
    return False
