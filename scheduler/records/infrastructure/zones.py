"""The zones of hosts and SRs in pools whose hosts report their own. All others are in the zone of their pool's record."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ReportedZonesRecord:
    """`id` is a host's or an SR's. `zones` are names (`r1z2`) joined by commas; only a shared SR has several."""

    id: str
    pool_id: str
    zones: str
