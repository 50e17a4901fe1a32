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
    """Decides when the guest's clock steps, from the times that the controller sends."""

    def __init__(self) -> None:
        self._leads_s: list[float] = []
        self._is_first = True

    def step_s(self, own_s: float, told_s: float) -> float:
        """Note one reading of both clocks, and return the seconds to add to the guest's clock now. That is usually 0."""
        lead_s = own_s - told_s
        is_first = self._is_first
        self._is_first = False
        if lead_s > AHEAD_S_MAX:
            self._leads_s.append(lead_s)
        else:
            self._leads_s = []
        is_far_ahead_at_start = is_first and lead_s > DELAY_S_MAX
        if len(self._leads_s) == READING_COUNT or is_far_ahead_at_start:
            least_lead_s = min(self._leads_s)
            self._leads_s = []
            return -least_lead_s
        return -lead_s if lead_s < -BEHIND_S_MAX else 0.0
