"""Volume types: names for sets of storage repositories, in any pools."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from old_imports import renamed_in


@dataclass(frozen=True, slots=True)
class VolumeTypeRecord:
    """The SRs of `sr_ids`, and every SR that has one of `tags` in its pool."""

    id: str
    name: str
    sr_ids: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    description: str = field(default="", kw_only=True)
    extra_specs: Mapping[str, str] = field(default_factory=dict, kw_only=True, hash=False)
    """They are only stored."""


def offered_types(sr_id: str, tags: frozenset[str], types: Iterable[VolumeTypeRecord]) -> frozenset[str]:
    """What a volume on an SR may ask for. A tag is a type by itself, unless a recorded type has its name."""
    matches = {each.name: sr_id in each.sr_ids or not tags.isdisjoint(each.tags) for each in types}
    return frozenset(name for name in (*tags, *matches) if matches.get(name, True))


__getattr__ = renamed_in(__name__)
