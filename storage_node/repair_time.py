"""How repair and clients share the time (docs/decisions/repair-takes-turns-with-clients.md).

Problem: repair should use whatever clients leave of the disks, the network and the processors. Only proxies see all that
clients do, and they may be on other machines than the daemons that repair.

Idea: all daemons work in the first part of each second of the cluster's time. A busy proxy compares its own progress at the
start and at the end of a second, and so knows what repair costs its clients. It tells each node how long repair may work.

Invariants: pure; a limit ends by itself; no limit stops repair.
"""

from __future__ import annotations

from typing import Final

PERIOD_US: Final = 1_000_000
SHARE_MIN: Final = 0.2
"""Repair always gets this part of a period."""
BUSY_SHARE_MAX: Final = 0.7
"""With clients it gets no more, so that proxies can measure them without it."""
LOSS_MAX: Final = 0.18
"""The part of their rate that clients may lose. It is below 30 %, because transfers outlast the end of repair's turn."""
RISE_MAX: Final = 0.05
"""For each period. The share falls at once."""
LIMIT_S: Final = 3.0
"""How long a limit holds unless it is repeated."""
_NOISE_CORES: Final = 0.005


def phase_of(now_us: int) -> float:
    """How much of the present period has passed, from 0 to 1."""
    return now_us % PERIOD_US / PERIOD_US


def next_share(share: float, beside_cores: float, alone_cores: float) -> float:
    """Repair's share of the next period, from the CPU that a proxy has used beside repair and without it."""
    loss = 1 - (beside_cores + _NOISE_CORES) / (alone_cores + _NOISE_CORES)
    return max(SHARE_MIN, min(share + RISE_MAX, LOSS_MAX / max(loss, LOSS_MAX / BUSY_SHARE_MAX)))


class RepairLimits:
    """The limits that proxies have told one storage server."""

    def __init__(self) -> None:
        self._until_s: dict[int, float] = {}

    def note(self, percent: int, now_s: float) -> int:
        """Add a limit, and return the lowest that holds."""
        self._until_s[percent] = now_s + LIMIT_S
        return min(limit for limit, until_s in self._until_s.items() if until_s > now_s)
