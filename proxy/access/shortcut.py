"""The policies that stand between a caller and a bucket of their own project, prepared for one action.

Problem: such requests are nearly all there are, and `may` costs a tenth of a small GET.

Idea: most policies depend on nothing but the caller and the action. What they deny and allow is chosen once for as long as
the caller is cached, and a request only compares its resource. Policies with conditions on the request are asked each time.

Invariant: it only ever says yes where `may` would. Its no means "ask `may`".
"""

from __future__ import annotations

from collections.abc import Callable

from proxy.access.actions import Action
from proxy.access.bucket_policy import compiled
from proxy.access.conditions import NO_FACTS, Context
from proxy.access.identity_policy import combined
from proxy.access.policy import Policy
from proxy.identity.users import User

_PREPARED_MAX = 1024


class Shortcut:
    """The bucket's policy must not deny a request; the caller's policies and each ceiling must also allow it."""

    __slots__ = ("_user", "conditional", "tests")

    def __init__(self, user: User, action: Action, bucket_policy: str) -> None:
        self._user = user  # keeps its id from being used again
        self.tests: list[tuple[Callable[[str], bool], bool]] = []
        """Functions of a resource's ARN, and what each must give."""
        self.conditional: list[tuple[Policy, tuple[str, ...]]] = []
        """Policies that depend on the request; the bucket's with the caller's names."""
        policies: list[tuple[Policy, tuple[str, ...]]] = []
        if user.iam is not None:
            policies += [(combined(texts), ()) for texts in (user.iam.policies, *user.iam.ceilings)]
        if bucket_policy:
            policies.append((compiled(bucket_policy), user.names))
        context = Context(action, user, NO_FACTS, 0.0, None, user.account)
        for policy, names in policies:
            relevant = [one for one in policy.statements if one.covers(action) and not (names and one.allows)]
            if all(key.is_variable for one in relevant for key in one.keys.values()):
                denying, allowing = policy.parts(action, names, policy.values(context))
                if denying is not None:
                    self.tests.append((denying.applies, False))
                if not names:
                    self.tests.append((_never if allowing is None else allowing.applies, True))
            elif policy.is_tagged:
                self.tests.append((_never, True))
            else:
                self.conditional.append((policy, names))

    def conditions_allow(self, context: Context, arn: str) -> bool:
        """Whether the policies in `conditional` let a request pass."""
        for policy, names in self.conditional:
            denying, allowing = policy.parts(context.action, names, policy.values(context))
            if denying is not None and denying.applies(arn):
                return False
            if not names and (allowing is None or not allowing.applies(arn)):
                return False
        return True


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
