"""The records of bandwidth limits. Ports and networks name a policy, and a policy has the limits."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.records.mapping.stamps import Stamped
from scheduler.records.network.networks import Direction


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
