"""What may be true of a right, given the changes that were sent and the answers that they got.

A change that failed may take effect at any time, until a change that began after it is acknowledged.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from tests.sim.world import Violation


@dataclass
class Change:
    """One request that grants or revokes."""

    began_s: float
    ended_s: float = math.inf
    acknowledged: bool = False


@dataclass
class Right:
    """Something that a client may or may not do. Rights that end together share one list of revocations."""

    name: str
    grants: list[Change] = field(default_factory=list)
    revocations: list[Change] = field(default_factory=list)
    lasts: bool = True
    """False for what is derived from a read, such as a token: an earlier failed change may still end it."""

    def check(self, worked: bool, began_s: float, delay_s: float) -> None:
        """Raises Violation unless a request that began then could have this result, by what was true `delay_s` before."""
        causes, opposites = (self.grants, self.revocations) if worked else (self.revocations, self.grants)
        settled = [one.began_s for one in opposites if one.acknowledged and one.ended_s + delay_s < began_s]
        if not settled or any(cause.ended_s >= max(settled) for cause in causes):
            return
        if worked:
            raise Violation(f"{self.name} works at {began_s:.1f} s, though it was revoked at {max(settled):.1f} s")
        if self.lasts:
            raise Violation(f"{self.name} is refused at {began_s:.1f} s, though it was granted at {max(settled):.1f} s")
