"""The BMCs of hosts. Their passwords are sealed like those of pools (`scheduler.records.secrets`)."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class BmcRecord:
    """`id` is the host's. `fence_after_s` is the silence after which the controller fences it; 0: never by itself."""

    id: str
    url: str
    user: str
    verify: str
    fence_after_s: float = 0.0
