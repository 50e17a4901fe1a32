"""Host aggregates: named sets of hosts. Their metadata become tags of these hosts, which flavors can require."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from sqlalchemy import JSON, Column, Float, Integer, String, Table

from scheduler.metadata import METADATA


@dataclass(frozen=True, slots=True)
class AggregateRecord:
    """With a `zone`, it takes only hosts of that zone."""

    id: str
    name: str
    number: int
    created_s: float
    zone: str = ""
    host_ids: tuple[str, ...] = ()
    metadata: Mapping[str, str] = field(default_factory=dict)


def aggregate_tags(host_id: str, aggregates: Iterable[AggregateRecord]) -> set[str]:
    """`KEY=VALUE` for all metadata of the aggregates that a host is in."""
    return {f"{key}={value}" for each in aggregates if host_id in each.host_ids for key, value in each.metadata.items()}


AGGREGATES = Table(
    "aggregates",
    METADATA,
    Column("id", String(64), primary_key=True),
    Column("name", String(255), nullable=False, unique=True),
    Column("number", Integer, nullable=False, unique=True),
    Column("created_s", Float, nullable=False),
    Column("zone", String(32), nullable=False),
    Column("host_ids", JSON, nullable=False),
    Column("metadata", JSON, nullable=False),
)
