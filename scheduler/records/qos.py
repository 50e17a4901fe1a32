"""The records of bandwidth limits and their tables. Ports and networks name a policy, and a policy has the limits."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import JSON, Boolean, Column, Integer, String, Table, UniqueConstraint

from scheduler.metadata import METADATA
from scheduler.records.networks import Direction
from scheduler.records.stamps import Stamped, stamp_columns


@dataclass(frozen=True, slots=True)
class QosPolicyRecord(Stamped):
    """Bandwidth limits under one name, which may be empty and may repeat.

    shared       all projects may use it
    is_default   the project's new networks get it
    """

    id: str
    name: str
    project: str
    shared: bool = False
    is_default: bool = False
    description: str = ""
    tags: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class BandwidthLimitRecord:
    """A policy's limit for what each port sends (egress) or receives. A rate of 0 is no limit; hosts choose a burst of 0."""

    id: str
    policy_id: str
    direction: Direction
    rate_kbps: int
    burst_kbit: int = 0


TABLES: Final[Mapping[type[Any], Table]] = {
    QosPolicyRecord: Table(
        "qos_policies",
        METADATA,
        Column("id", String(64), primary_key=True),
        Column("name", String(255), nullable=False),
        Column("project", String(255), nullable=False),
        Column("shared", Boolean, nullable=False),
        Column("is_default", Boolean, nullable=False),
        Column("description", String(255), nullable=False),
        Column("tags", JSON, nullable=False),
        *stamp_columns(),
    ),
    BandwidthLimitRecord: Table(
        "bandwidth_limits",
        METADATA,
        Column("id", String(64), primary_key=True),
        Column("policy_id", String(64), nullable=False),
        Column("direction", String(8), nullable=False),
        Column("rate_kbps", Integer, nullable=False),
        Column("burst_kbit", Integer, nullable=False),
        UniqueConstraint("policy_id", "direction"),
    ),
}
NOUNS: Final[Mapping[type[Any], str]] = {QosPolicyRecord: "QoS policy", BandwidthLimitRecord: "bandwidth limit"}
