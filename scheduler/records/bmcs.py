"""The BMCs of hosts. Their passwords are sealed like those of pools (`scheduler.records.secrets`)."""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import Column, Float, String, Table, Text

from scheduler.metadata import METADATA


@dataclass(frozen=True, slots=True)
class BmcRecord:
    """`id` is the host's. `fence_after_s` is the silence after which the controller fences it; 0: never by itself."""

    id: str
    url: str
    user: str
    verify: str
    fence_after_s: float = 0.0


HOST_BMCS = Table(
    "host_bmcs",
    METADATA,
    Column("id", String(64), primary_key=True),
    Column("url", Text, nullable=False),
    Column("user", String(255), nullable=False),
    Column("verify", Text, nullable=False),
    Column("fence_after_s", Float, nullable=False),
)
