"""Trials agree with real claims, and parallel claims keep a soft policy."""

from __future__ import annotations

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from scheduler.errors import NoValidHost
from scheduler.placement.request import Membership, Policy, ServerRequest
from scheduler.placement.settings import PlacementSettings
from scheduler.pools.chooser import RingChooser
from tests.scheduler.placement.worlds import claims_of, flavor, host

HOSTS = [host(number, zone=1 + number % 3, pool="p") for number in range(4)]


def chooser_of(**settings: str) -> RingChooser:
    chooser = RingChooser(claims_of(HOSTS, []), time.monotonic, settings=PlacementSettings(**settings))
    chooser.follow(HOSTS, [])
    return chooser


def request(number: int) -> ServerRequest:
    """A host takes three of these."""
    size = flavor(HOSTS[0].memory_limit_mib // 3, 1)
    return ServerRequest(f"s{number}", "demo", size, membership=Membership("g", Policy.SOFT_ANTI_AFFINITY))


def test_a_trial_keeps_the_same_reserve_as_claims() -> None:
    """With room kept for one of four hosts, both take nine servers."""
    chooser = chooser_of(keep_room_for="host")
    trial = chooser.trial()
    for number in range(10):
        trial.add(f"t{number}", request(0))
        assert trial.keeps_reserve() == (number < 9)
    for number in range(9):
        chooser.book(request(number), str(number))
    with pytest.raises(NoValidHost, match="kept free"):
        chooser.book(request(9), "9")


def test_parallel_members_spread_until_zones_are_full() -> None:
    """Then the zone with room takes the rest."""
    chooser, zones = chooser_of(), {each.host_id: each.zone[1] for each in HOSTS}

    def book(number: int) -> int:
        return zones[chooser.book(request(number), str(number)).host_id]

    with ThreadPoolExecutor(9) as threads:
        assert Counter(threads.map(book, range(9))) == {1: 3, 2: 3, 3: 3}
        assert list(threads.map(book, range(9, 12))) == [1, 1, 1]
