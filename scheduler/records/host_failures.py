"""The failures of libvirt hosts. See `scheduler.lifecycle.failover.rejoining`."""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import JSON, Boolean, Column, String, Table

from scheduler.metadata import METADATA


@dataclass(frozen=True, slots=True)
class HostFailuresRecord:
    """`id` is the host's."""

    id: str
    times_s: tuple[float, ...] = ()
    """When its latest failures were noticed."""
    is_down: bool = False
    """The last one is not over."""
    rejoins: bool = False
    """A fence, and not the operator, has put it into maintenance."""
    is_kept_out: bool = False
    """It was disabled because it failed repeatedly."""


HOST_FAILURES = Table(
    "host_failures",
    METADATA,
    Column("id", String(64), primary_key=True),
    Column("times_s", JSON, nullable=False),
    Column("is_down", Boolean, nullable=False),
    Column("rejoins", Boolean, nullable=False),
    Column("is_kept_out", Boolean, nullable=False),
)
