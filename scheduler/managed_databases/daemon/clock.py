"""Keeps the guest's clock near the controller's, because moments to restore are read from it.

Problem: the controller's time arrives late, by an unknown delay. A step back also puts commits out of order.

Idea: a clock that is behind a late time is surely behind, and steps forward at once. One that seems ahead steps back only
when several readings in a row agree, and by the least of them.
"""

from __future__ import annotations

from typing import Final

BEHIND_S_MAX: Final = 2.0
AHEAD_S_MAX: Final = 5.0
READING_COUNT: Final = 4
DELAY_S_MAX: Final = 120.0
"""No call takes this long. A first reading beyond it is believed, so that new data gets no times from the future."""


class Clock:
    def __init__(self) -> None:
        self._leads_s: list[float] = []
        self._is_first = True

    def step_s(self, own_s: float, told_s: float) -> float:
        """What to add to the clock now; usually 0."""
        lead_s, is_first, self._is_first = own_s - told_s, self._is_first, False
        self._leads_s = [*self._leads_s, lead_s] if lead_s > AHEAD_S_MAX else []
        if len(self._leads_s) == READING_COUNT or (is_first and lead_s > DELAY_S_MAX):
            lead_s, self._leads_s = min(self._leads_s), []
            return -lead_s
        return -lead_s if lead_s < -BEHIND_S_MAX else 0.0
