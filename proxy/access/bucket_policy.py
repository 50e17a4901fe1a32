"""Bucket policies: compiled once for each text, and checked against their bucket when they are set.

The language is in `policy_language`, its evaluation in `policy`. As at AWS, a statement that could never apply to the bucket
is refused: its author meant something else.

Invariant: pure.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from proxy.access.actions import ON_OBJECTS, Action
from proxy.access.conditions import MalformedPolicy, Patterns
from proxy.access.policy import BUCKET_ARN, UNREADABLE, Policy, Statement
from proxy.access.policy_language import BUCKET_ACTIONS, PolicyKind, parse_policy
from proxy.access.variables import as_wildcards
from ringstead_common.messages import short

POLICY_BYTES_MAX: Final = 20 * 1024


@lru_cache(256)
def compiled(text: str) -> Policy:
    """The policy that is stored as this text."""
    try:
        return parse(text)
    except MalformedPolicy:
        return UNREADABLE


def parse(text: str, bucket: str | None = None) -> Policy:
    """A policy, for this bucket if one is given. Raises MalformedPolicy with a message for whoever wrote it."""
    policy = parse_policy(text, PolicyKind.BUCKET)
    if bucket is not None:
        for statement in policy.statements:
            _check(statement, bucket)
    return policy


def _check(statement: Statement, bucket: str) -> None:
    actions = frozenset(filter(statement.covers, BUCKET_ACTIONS))
    if not statement.not_resource:
        _check_places([as_wildcards(arn).removeprefix(BUCKET_ARN) for arn in statement.resources], actions, bucket)
    if actions and any(key.actions is not None and not actions & key.actions for key in statement.keys.values()):
        raise MalformedPolicy("Conditions do not apply to combination of actions and resources in statement")


def _check_places(places: Sequence[str], actions: frozenset[Action], bucket: str) -> None:
    """Whether each resource is in this bucket, and an action goes with one of them."""
    objects = buckets = False
    for place in places:
        is_bucket, has_objects = Patterns([place]).match(bucket), reaches(place, f"{bucket}/")
        if not is_bucket and not has_objects:
            raise MalformedPolicy(f"Policy has invalid resource: {short(place, 128)} is not in the bucket {bucket}")
        objects, buckets = objects or has_objects, buckets or is_bucket
    if actions and not (objects and actions & ON_OBJECTS) and not (buckets and actions - ON_OBJECTS):
        kind = "arn:aws:s3:::BUCKET/*" if actions <= ON_OBJECTS else "arn:aws:s3:::BUCKET"
        raise MalformedPolicy(f"Action does not apply to any resource(s) in statement; it is about {kind}")


def reaches(pattern: str, beginning: str) -> bool:
    """Whether a pattern matches any text that begins so."""
    for index, character in enumerate(pattern):
        if index == len(beginning) or character == "*":
            return True
        if character not in ("?", beginning[index]):
            return False
    return False
