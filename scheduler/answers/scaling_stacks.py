"""The stacks that depend on their user's rights between operations, and the warning when those are taken away."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Final

NAMES_MAX: Final = 20
UNCHECKED: Final = "the controller has not answered, so it is not known whether this stops the scaling of a stack"


@dataclass(frozen=True, slots=True)
class ScalingStack:
    """A stack with a scaling group. It scales and heals only while its `user` `has_rights` in its project."""

    name: str
    project: str
    user: str
    has_rights: bool


def stopped_between(before: Iterable[ScalingStack], after: Iterable[ScalingStack]) -> list[ScalingStack]:
    """Find the stacks whose user has lost the rights between two lists."""
    earlier = set(before)
    return [each for each in after if not each.has_rights and replace(each, has_rights=True) in earlier]


def warning_of(stacks: Sequence[ScalingStack]) -> str:
    """Say which stacks stop, and how to take them over."""
    names = ", ".join(f"{each.name} in {each.project}" for each in stacks[:NAMES_MAX])
    if len(stacks) > NAMES_MAX:
        names += f" and {len(stacks) - NAMES_MAX} more"
    return (
        f"these stacks stop scaling and healing without their user's rights: {names}. Another member takes one over"
        " by updating it, as with `openstack stack update --existing NAME`"
    )
