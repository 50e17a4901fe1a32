"""The marks of tasks on hosts that come and go."""

from __future__ import annotations

import random

import pytest

from scheduler.libvirt import marks

HOSTS = ("a", "b", "c")


@pytest.mark.parametrize("seed", range(20))
def test_the_newest_mark_is_seen_and_no_replaced_one_comes_back(seed: int) -> None:
    """Any one host may be away, or lose a write. Tombstones grow only with absences, and go once all are back."""
    chance, stored = random.Random(seed), dict.fromkeys(HOSTS, ())
    away, newest, absences = "", [], 0
    for number in range(200):
        if chance.random() < 0.1 or number >= 195:
            away = chance.choice(("", *HOSTS)) if number < 195 else ""
            absences += 1
        seen = {host: entries for host, entries in stored.items() if host != away}
        assert marks.current(seen) == newest
        change = marks.plan(seen, {away}, str(number), newest)
        lost = chance.choice(HOSTS) if not away and number < 195 and chance.random() < 0.2 else ""
        stored |= {host: marks.applied(entries, change) for host, entries in seen.items() if host != lost}
        newest = [str(number)]
        assert max(map(len, stored.values())) <= 6 + absences
    assert [[entry.text for entry in entries] for entries in stored.values()] == [["198", "199"]] * 3
