"""What the verdict says, in words; and how much more can be stored."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import pytest

from proxy.monitoring.health.availability import DOWN, DeviceState
from proxy.monitoring.health.bodies import Census, Spread
from proxy.monitoring.health.capacity import room_of
from proxy.monitoring.health.names import Names, listed
from proxy.monitoring.health.verdict import Level, judge
from ring.builder.new_ring import build_ring
from ring.layouts import Layout
from ring.topology import Device
from storage_node.device.settings import GIB, DeviceSettings
from tests.support.small_cluster import ring_devices

TIB = 1024 * GIB
WELL = DeviceState(total_bytes=2 * TIB, free_bytes=TIB)
FENCED, FULL, FILLING = (replace(WELL, **{how: "why"}) for how in ("fenced", "full", "filling"))
REPLACED = replace(FILLING, replacement=True)
THREE = build_ring(ring_devices(3), part_power=6, replicas=3, seed=5)
SIX = build_ring(ring_devices(6), part_power=6, replicas=3, seed=5)


@pytest.mark.parametrize(
    ("devices", "ill", "level", "text"),
    [
        (3, {}, Level.WELL, "all data has 3 copies"),
        (3, {0: DOWN}, Level.FEWER_COPIES, "2 of 3 copies: do not stop z2 or z3"),
        (3, {0: FILLING}, Level.FEWER_COPIES, "2 of 3 copies: do not stop z2 or z3"),
        (6, {0: REPLACED, 3: REPLACED}, Level.FEWER_COPIES, "2 of 3 copies: do not stop z2 or z3"),
        (
            3,
            {0: REPLACED, 1: REPLACED},
            Level.FAILING,
            (
                "100% of the partitions are lost: 127.0.0.1/d0 and 127.0.0.2/d1 were replaced by empty devices; "
                "mount their former disks, or run `ringstead device accept-loss` if those are gone for good"
            ),
        ),
        (
            3,
            {0: DOWN, 1: DOWN},
            Level.FAILING,
            "writes fail: 127.0.0.1 and 127.0.0.2 are down; start one of them",
        ),
        (
            3,
            {0: FULL, 1: FULL, 2: FULL},
            Level.FAILING,
            "writes fail: every device is full; add devices or delete data",
        ),
        (
            3,
            {0: DOWN, 1: FENCED},
            Level.FAILING,
            "writes fail: 127.0.0.1 is down, 127.0.0.2/d1 takes no writes; start 127.0.0.1 or release 127.0.0.2/d1",
        ),
        (
            3,
            {0: FENCED},
            Level.ATTENTION,
            "all data has 3 copies, but 127.0.0.1/d0 takes no writes; new data gets 2 of 3",
        ),
        (6, {0: FULL}, Level.ATTENTION, "all data has 3 copies, but 127.0.0.1/d0 is full"),
        (6, {0: DOWN, 3: DOWN}, Level.FEWER_COPIES, "2 of 3 copies: do not stop z2 or z3"),
        (
            6,
            {0: DOWN, 3: DOWN, 1: DOWN, 4: DOWN},
            Level.FAILING,
            "writes fail: z1 and z2 are down; start one of them",
        ),
        (
            6,
            dict.fromkeys(range(6), FILLING),
            Level.ATTENTION,
            "all data has 3 copies, but its devices are new and still being compared with each other",
        ),
    ],
)
def test_one_sentence_says_what_is_so_and_what_to_do(
    devices: int, ill: Mapping[int, DeviceState], level: Level, text: str
) -> None:
    """Devices and machines are called by their addresses, zones by their numbers."""
    ring = THREE if devices == 3 else SIX
    verdict = judge([ring], {number: ill.get(number, WELL) for number in range(devices)})
    assert (verdict.level, str(verdict)) == (level, text)


def test_what_is_unsettled_or_not_followed_is_said_when_all_copies_are_there() -> None:
    """Neither of them is a missing copy; while data moves unsettled partitions are nothing special."""
    states = dict.fromkeys(range(6), WELL)
    assert "12 partitions are still being brought up to date" in str(judge([SIX], states, unsettled=12))
    assert "the ring: /etc is read-only" in str(judge([SIX], states, problem="/etc is read-only"))
    newer = build_ring(ring_devices(6), part_power=7, replicas=3, seed=5, epoch=2)
    assert str(judge([newer, SIX], states, unsettled=12)) == "all data has 3 copies"


def test_a_device_that_was_given_up_is_not_to_be_started() -> None:
    """It is down, and the newest ring has others in its place: until data is there some of it has a copy less."""
    newer = build_ring(ring_devices(6)[1:], part_power=6, replicas=3, seed=5, epoch=2)
    verdict = judge([newer, SIX], dict.fromkeys(range(1, 6), WELL))
    assert verdict.level == Level.FEWER_COPIES
    assert verdict.detail == "data is on its way to where the newest ring wants it"
    assert judge([SIX], dict.fromkeys(range(1, 6), WELL)).detail.startswith("127.0.0.1 is down: start it, or")


def test_room_is_that_of_the_disk_that_is_full_first() -> None:
    """Not the sum of what is free: each device has the same share here, and the smallest room decides."""
    states = dict.fromkeys(range(6), WELL)
    kept_back, _ = DeviceSettings().kept_back_bytes(2 * TIB)
    room = room_of(SIX, states)
    assert room is not None
    assert (room.size_bytes, room.at_least) == ((TIB - kept_back) * 2, False)
    small = room_of(SIX, {**states, 4: replace(WELL, free_bytes=TIB // 4)})
    assert small is not None
    assert (small.first_full.id, small.size_bytes) == (4, (TIB // 4 - kept_back) * 2)
    none = room_of(SIX, {**states, 4: FULL})
    assert none is not None
    assert none.size_bytes == 0
    assert room_of(SIX, {}) is None


def test_devices_that_share_a_disk_share_its_room() -> None:
    """Known by the file system here; elsewhere devices of a node with the same figures are taken to, and it is said."""
    one_node = [replace(device, node="10.0.0.1") for device in ring_devices(6)]
    ring = build_ring(one_node, part_power=6, replicas=3, seed=5)
    apart = room_of(ring, {number: replace(WELL, disk=str(number)) for number in range(6)})
    shared = room_of(ring, dict.fromkeys(range(6), replace(WELL, disk="8:1")))
    guessed = room_of(ring, dict.fromkeys(range(6), WELL))
    assert apart is not None
    assert shared is not None
    assert guessed is not None
    assert shared.size_bytes == guessed.size_bytes == pytest.approx(apart.size_bytes / 6)
    assert (apart.at_least, shared.at_least, guessed.at_least) == (False, False, True)


def test_names() -> None:
    """The largest domain that is meant as a whole; long lists end in a count."""
    names = Names([Device(n, 1, 1 + n // 4, f"10.0.0.{n // 2}", 6200, f"sd{'ab'[n % 2]}", 1.0) for n in range(8)])
    assert list(names.largest({0})) == ["10.0.0.0/sda"]
    assert list(names.largest({0, 1, 2})) == ["10.0.0.0", "10.0.0.1/sda"]
    assert list(names.largest({0, 1, 2, 3, 4})) == ["z1", "10.0.0.2/sda"]
    assert listed(["a"], "or") == "a"
    assert listed(["a", "b", "c"], "or") == "a, b or c"
    assert listed(list("abcdef"), "and") == "a, b, c and 3 more"


def test_bodies_that_would_outlive_their_records_need_attention() -> None:
    """A policy can be created while the replica count falls. Two lost disks then lose objects, in spite of 4+2."""
    census = Census(frozenset({Spread(Layout(4, 2), frozenset(range(6)))}))
    states = dict.fromkeys(range(6), WELL)
    assert judge([SIX], states, census=census).level == Level.WELL
    verdict = judge([build_ring(ring_devices(6), part_power=6, replicas=2, seed=5)], states, census=census)
    assert verdict.level == Level.ATTENTION
    assert "but 4+2 needs 3 copies of its records; raise the ring's replica count" in verdict.text
