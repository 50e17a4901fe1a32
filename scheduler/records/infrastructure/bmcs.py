"""The BMCs of hosts and machines. Their passwords are sealed like those of pools (`scheduler.records.secrets`)."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class BmcRecord:
    """The BMC of a host or a machine, under that one's id.

    The controller fences the host after `fence_after_s` of silence; 0: never.
    """

    id: str
    url: str
    user: str
    verify: str
    fence_after_s: float = 0.0
