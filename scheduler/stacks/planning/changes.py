"""Decides whether a resource is kept, updated or replaced. Pure.

The plan and the engine both decide here. A value that the plan does not know yet counts as changed, so applying a plan
can do less than it showed, but not more.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass
from typing import Literal

from scheduler.stacks.hot.schema import BadProperty, Values, first_unknown
from scheduler.stacks.resource_type import ResourceType


@dataclass(frozen=True, slots=True)
class Existing:
    """A resource as its stack has recorded it.

    type    the type's `name`, never an old one
    fault   why it can't stay: its creation failed, it is gone, or it was marked unhealthy
    stale   the properties that may differ from the record, after an unfinished update or an outside change
    """

    type: str
    properties: Values
    fault: str = ""
    stale: Set[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Decision:
    """`replacing` has those of the `changed` properties that force a replacement. `reason` is any other cause."""

    action: Literal["keep", "update", "replace"]
    changed: Set[str] = frozenset()
    replacing: Set[str] = frozenset()
    reason: str = ""


def decide(kind: ResourceType, existing: Existing, wanted: Values) -> Decision:
    """Compare an existing resource with the wanted properties, and say whether to keep, update or replace it.

    Raises BadProperty for a change that can't be made.
    """
    if existing.type != kind.name:
        return Decision("replace", reason=f"its type was {existing.type}")
    known = kind.properties or {}
    # A later release may have added a property. Its default is no change.
    old = {name: each.default for name, each in known.items()} | dict(existing.properties)
    changed = {name for name in old.keys() | wanted.keys() if old.get(name) != wanted.get(name)}
    if existing.fault:
        return Decision("replace", changed, reason=existing.fault)
    for name in sorted(changed & known.keys()):
        if known[name].on_change == "refuse" and not first_unknown(wanted.get(name)):
            raise BadProperty(f"{name} can't be changed; restore its value, or give the resource another name", name)
    changed |= existing.stale
    replacing = kind.replacing(old, wanted, changed)
    if replacing:
        return Decision("replace", changed, replacing)
    return Decision("update" if changed else "keep", changed, replacing)
