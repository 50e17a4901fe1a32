"""A compiled policy of any kind: which of its statements deny and which allow one request.

Problem: every request asks its bucket's and its caller's policies, which may have fifty statements each.

Idea: requests of the same action and caller, with the same values of the keys that a policy uses, meet the same statements.
These are chosen once, their variables filled in and their resources merged (`Part`). A request costs one look-up and one
comparison of its resource, however long the policy is.

Invariants:
- Pure. How the answers of several policies combine is decided in `authorization` and `identity_policy`.
- A stored text that can't be compiled, perhaps written by a later version, denies everything (`UNREADABLE`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Final

from proxy.access.actions import Action
from proxy.access.conditions import EXISTING_TAG, Condition, Context, Key, Patterns
from proxy.access.operations import NEW_OBJECT
from proxy.access.variables import Value, fill

BUCKET_ARN: Final = "arn:aws:s3:::"
_OF_NEW_OBJECTS: Final = tuple(key.lower() for key in NEW_OBJECT)
_KINDS_MAX: Final = 512
"""Kinds of requests that are remembered for each policy."""
_KIND_CHARS_MAX: Final = 256
"""Longer values, which a client can make up, are not remembered."""
_NAMES: Final[Mapping[Action | str, str]] = {
    action: "s3:" if action is Action.MANAGE_BUCKET else f"s3:{action.value.lower()}" for action in Action
}
"""MANAGE_BUCKET has no name at AWS, so only `s3:*`, `*` and NotAction cover it."""


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class Statement:
    """One statement, ready to be compared with requests."""

    label: str
    allows: bool
    principals: frozenset[str] | None = None
    """Projects and ARNs, as `User.names` has them; None: everybody."""
    not_principal: bool = False
    actions: Patterns
    """In lower case, with their service."""
    not_action: bool = False
    resources: tuple[str, ...] = ("*",)
    """ARNs with wildcards."""
    not_resource: bool = False
    has_variables: bool = False
    """In its resources."""
    conditions: tuple[Condition, ...] = ()
    keys: Mapping[str, Key] = field(default_factory=dict)
    """Of its conditions and variables."""

    def covers(self, action: Action | str) -> bool:
        """Whether it is about an action of S3, or one such as "iam:CreateUser"."""
        return self.actions.match(_NAMES.get(action) or str(action).lower()) is not self.not_action

    def is_about(self, names: Sequence[str], values: Mapping[str, Value]) -> bool:
        """Whether it is about somebody's requests with these values of condition keys, as far as the resource fits."""
        return self.names_caller(names) and all(condition.holds(values) for condition in self.conditions)

    def names_caller(self, names: Sequence[str]) -> bool:
        """Whether its principals include a caller with these names."""
        return self.principals is None or self.principals.isdisjoint(names) is self.not_principal


class Part:
    """The statements that apply to one kind of request, as few comparisons with what it is about."""

    __slots__ = ("_excepted", "_resources", "_statements", "applies")

    def __init__(self, statements: Sequence[Statement]) -> None:
        self._statements = statements
        self._resources = Patterns([arn for one in statements if not one.not_resource for arn in one.resources])
        self._excepted = [Patterns(one.resources) for one in statements if one.not_resource]
        self.applies: Callable[[str], bool] = self._with_exceptions if self._excepted else self._resources.match
        """Whether one of them is about the resource with this ARN."""

    def _with_exceptions(self, arn: str) -> bool:
        return self._resources.match(arn) or any(not resources.match(arn) for resources in self._excepted)

    def label(self, arn: str) -> str:
        """The first of them that is."""
        return next(one.label for one in self._statements if Patterns(one.resources).match(arn) is not one.not_resource)


class Policy:
    """The statements of one or several documents."""

    def __init__(self, statements: Sequence[Statement]) -> None:
        self.statements = statements
        self._keys = {name: key for statement in statements for name, key in statement.keys.items()}
        self._readers = [key.read if key.actions is None else key.value for key in self._keys.values()]
        self._parts = lru_cache(_KINDS_MAX)(self._choose)
        self._part = lru_cache(_KINDS_MAX)(Part)
        self.is_public = any(
            one.allows and one.principals is None and not any(condition.narrows for condition in one.conditions)
            for one in statements
        )
        """Whether it lets in people whom nobody has listed, as AWS defines it for a bucket's policy."""
        self.is_tagged = any(name.lower().startswith(EXISTING_TAG) for name in self._keys)
        """Whether it depends on the tags of objects."""
        self.sees_new_objects = any(name.lower().startswith(_OF_NEW_OBJECTS) for name in self._keys)
        """Whether it depends on the tags, ACL, locks, encryption or class that a new object gets."""
        self.is_conditional = bool(self._keys)
        """Whether `parts` needs `values`."""
        self.principals = frozenset(name for one in statements for name in one.principals or ())

    def values(self, context: Context) -> tuple[Value, ...]:
        """What a request has of the condition keys that the policy asks for."""
        return tuple([read(context) for read in self._readers])

    def parts(
        self, action: Action | str, names: tuple[str, ...] = (), values: tuple[Value, ...] = ()
    ) -> tuple[Part | None, Part | None]:
        """What denies and what allows such a request, as far as the resource fits; None: nothing."""
        if values and sum(map(len, filter(None, values))) > _KIND_CHARS_MAX:
            return self._choose(action, names, values)
        return self._parts(action, names, values)

    def decide(self, context: Context, arn: str, names: tuple[str, ...] = ()) -> tuple[str, bool]:
        """The label of a statement that denies a request ("": none does), and whether one allows it."""
        denying, allowing = self.parts(context.action, names, self.values(context) if self.is_conditional else ())
        denial = denying.label(arn) if denying is not None and denying.applies(arn) else ""
        return denial, allowing is not None and allowing.applies(arn)

    def allows_some(self, action: Action, names: tuple[str, ...] = ()) -> bool:
        """Whether a statement allows a caller this action, on any resource and under any conditions."""
        return any(one.allows and one.covers(action) and one.names_caller(names) for one in self.statements)

    def _choose(
        self, action: Action | str, names: tuple[str, ...], values: tuple[Value, ...]
    ) -> tuple[Part | None, Part | None]:
        known = dict(zip(self._keys, values, strict=True))
        found = [
            replace(one, resources=tuple(fill(one.resources, known, patterns=True))) if one.has_variables else one
            for one in self.statements
            if one.covers(action) and one.is_about(names, known)
        ]
        denying = tuple(one for one in found if not one.allows)
        allowing = tuple(one for one in found if one.allows)
        return self._part(denying) if denying else None, self._part(allowing) if allowing else None


UNREADABLE: Final = Policy(
    [Statement(label="a policy that this version can't read", allows=False, actions=Patterns(["*"]))]
)
