"""Host aggregates: named sets of hosts. Their metadata become tags of these hosts, which flavors can require."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from old_imports import renamed_in


@dataclass(frozen=True, slots=True)
class AggregateRecord:
    """A named set of hosts. With a `zone`, it takes only hosts of that zone."""

    id: str
    name: str
    number: int
    created_s: float
    zone: str = ""
    host_ids: tuple[str, ...] = ()
    metadata: Mapping[str, str] = field(default_factory=dict)
    updated_s: float = field(default=0.0, compare=False)
    """0 until it is changed."""


def aggregate_tags(host_id: str, aggregates: Iterable[AggregateRecord]) -> set[str]:
    """`KEY=VALUE` for all metadata of the aggregates that a host is in."""
    return {f"{key}={value}" for each in aggregates if host_id in each.host_ids for key, value in each.metadata.items()}


__getattr__ = renamed_in(__name__)
