"""The generations of the cluster key, and how two nodes' copies of them merge. Pure.

Problem: nodes learn of a rotation at different times, miss it, or are put back to an older state.

Idea: everything only grows: the set of generations, each one's stage, and whether it has ended the earlier ones. So a merge
needs no order and no leader. docs/decisions/nodes-have-keys-of-their-own.md has the argument.

Invariants:
- No key is ever dropped.
- Merging is commutative, associative and idempotent.
- A key that has ended never counts again.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Any, Final

from ringstead_common.cluster_keys import KeySet

VERSION: Final = 1
KEY_BYTES: Final = 32
GENERATIONS_MAX: Final = 1000
"""A reader may have to try each. That is a rotation a week for nineteen years."""


class Stage(IntEnum):
    """How far the rotation to a generation has come."""

    STAGED = 1
    """Nodes open and verify with it."""
    ACTIVE = 2
    """Nodes seal and sign with it."""
    RENEWED = 3
    """The keyring has new secrets under it. The rotation is complete."""


@dataclass(frozen=True)
class Generation:
    """One cluster key."""

    number: int
    key: bytes = field(repr=False)
    stage: Stage = Stage.STAGED
    made_s: int = 0
    """In seconds since 1970; 0 for the first key."""
    grace_s: int = 0
    """How long the earlier keys count after this one has become active."""
    active_s: int = 0
    """When it became active; 0 before that."""
    has_ended_earlier: bool = False
    excluded: Mapping[int, int] = field(default_factory=dict)
    """`NodeList.ended_serials` of the node that made it. Those can never get it."""

    @property
    def id(self) -> str:
        """A name for it that may be printed."""
        return hmac.digest(self.key, b"ringstead cluster key id", "sha256")[:4].hex()

    @property
    def order(self) -> tuple[int, bytes]:
        """Its place among the generations. Two rotations at once give the same number."""
        return self.number, self.key

    @property
    def earlier_end_s(self) -> int:
        """When the earlier keys are to end, once this one is active."""
        return self.active_s + self.grace_s

    def merged(self, other: Generation) -> Generation:
        """Return this generation with the progress that another node's copy of it has."""
        return replace(
            self,
            stage=max(self.stage, other.stage),
            grace_s=min(self.grace_s, other.grace_s),
            active_s=max(self.active_s, other.active_s),
            has_ended_earlier=self.has_ended_earlier or other.has_ended_earlier,
        )


@dataclass(frozen=True)
class Generations:
    """All cluster keys that one node has, the oldest first."""

    all: tuple[Generation, ...]

    @classmethod
    def of_key(cls, key: bytes) -> Generations:
        """Return the one generation of a cluster that has never rotated."""
        return cls((Generation(1, key, Stage.RENEWED),))

    @property
    def is_rotated(self) -> bool:
        """Whether a rotation has ever begun."""
        return len(self.all) > 1

    @property
    def first(self) -> Generation:
        return self.all[0]

    @property
    def newest(self) -> Generation:
        """The last one that was made. It may be only staged."""
        return self.all[-1]

    @property
    def present(self) -> Generation:
        """The one that seals and signs."""
        return next(each for each in reversed(self.all) if each.stage >= Stage.ACTIVE)

    @property
    def accepted(self) -> tuple[Generation, ...]:
        """Those whose signatures count, the oldest first."""
        start = max((index for index, each in enumerate(self.all) if each.has_ended_earlier), default=0)
        return self.all[start:]

    @property
    def next_end_s(self) -> int | None:
        """When the next of the earlier keys is to end; None if none is left."""
        ends = [each.earlier_end_s for each in self.accepted[1:] if each.stage >= Stage.ACTIVE]
        return min(ends, default=None)

    def key_set(self) -> KeySet:
        """Return the keys by what they are used for."""
        present = self.present.key
        accepted = [each.key for each in reversed(self.accepted) if each.key != present]
        known = [each.key for each in reversed(self.all) if each.key != present]
        return KeySet(present, (present, *accepted), (present, *known), self.accepted[0].key, self.first.key)

    def find(self, key: bytes) -> Generation | None:
        """Return the generation with this key, if there is one."""
        return next((each for each in self.all if each.key == key), None)

    def with_generation(self, added: Generation) -> Generations:
        """Return these generations with a new one, or with the progress of one that is there."""
        known = self.find(added.key)
        others = [each for each in self.all if each is not known]
        others.append(added if known is None else known.merged(added))
        return Generations(tuple(sorted(others, key=lambda each: each.order)))

    def merged(self, other: Generations) -> Generations:
        """Return all that either has. Raises ValueError if they belong to different clusters."""
        if other.first.key != self.first.key:
            raise ValueError("the keys are those of another cluster")
        by_key = {each.key: each for each in self.all}
        for each in other.all:
            by_key[each.key] = by_key.get(each.key, each).merged(each)
        return Generations(tuple(sorted(by_key.values(), key=lambda each: each.order)))

    def ended_until(self, now_s: float) -> Generations:
        """Return these generations after ending the keys whose time is over. `now_s` must be the time of a majority."""
        ended = self
        for each in self.accepted[1:]:
            if each.stage >= Stage.ACTIVE and each.earlier_end_s <= now_s:
                ended = ended.with_generation(replace(each, has_ended_earlier=True))
        return ended

    def as_plain(self) -> dict[str, Any]:
        """Return them as they are stored and sent."""
        return {"version": VERSION, "generations": [_as_plain(each) for each in self.all]}

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Generations:
        """The reverse of `as_plain`. Raises ValueError."""
        try:
            if plain["version"] != VERSION:
                raise ValueError("a newer version of Ringstead wrote the keys")
            found = sorted(map(_generation_of, plain["generations"]), key=lambda each: each.order)
        except (KeyError, TypeError, OverflowError) as error:
            raise ValueError(f"a generation is incomplete ({error})") from error
        if not found or (found[0].number, found[0].stage) != (1, Stage.RENEWED):
            raise ValueError("the first generation is missing")
        return cls(tuple(found))


def _as_plain(generation: Generation) -> dict[str, Any]:
    return {
        "number": generation.number,
        "id": generation.id,
        "key": generation.key.hex(),
        "stage": generation.stage.name.lower(),
        "made_s": generation.made_s,
        "grace_s": generation.grace_s,
        "active_s": generation.active_s,
        "has_ended_earlier": generation.has_ended_earlier,
        "excluded": [[number, serial] for number, serial in sorted(generation.excluded.items())],
    }


def _generation_of(plain: Mapping[str, Any]) -> Generation:
    generation = Generation(
        int(plain["number"]),
        bytes.fromhex(plain["key"]),
        Stage[str(plain["stage"]).upper()],
        int(plain["made_s"]),
        int(plain["grace_s"]),
        int(plain["active_s"]),
        bool(plain["has_ended_earlier"]),
        {int(number): int(serial) for number, serial in plain["excluded"]},
    )
    if len(generation.key) < KEY_BYTES or generation.id != plain["id"]:
        raise ValueError(f"the key of generation {generation.number} is damaged")
    if generation.has_ended_earlier and generation.stage < Stage.ACTIVE:
        raise ValueError(f"generation {generation.number} ends the earlier ones, but is not active")
    return generation
