"""The stored format, and merging and expiry under seeded faults: first safety, then convergence once they end."""

from __future__ import annotations

import os
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random

import numpy as np
import pytest
import trio
from trio.testing import MockClock

from scheduler.drivers.hypervisor import TryAgain
from scheduler.lifecycle.metrics import blocks
from scheduler.lifecycle.metrics.archive import Archive, combined
from scheduler.lifecycle.metrics.points import POINT, Points, Subject, series_key, union
from scheduler.lifecycle.metrics.retention import DAY_S, HOUR_S, LAST_TIER, TIERS
from tests.scheduler.lifecycle.metrics.faulty_store import FaultyStore

KEY = series_key(b"s", Subject("web", "demo", 1.5))
WINDOW_S = TIERS[LAST_TIER].window_s
START_S = 1300 * WINDOW_S
SAMPLE = Path(__file__).with_name("sample-1.block")
SEEDS = int(os.environ.get("METRICS_SEEDS", "5"))


def point(at_s: int, value: float, key: bytes = KEY) -> Points:
    return np.array([(key, at_s, 30, [value, 0, *[np.nan] * 4])], POINT)


def archive_on(store: FaultyStore, writer: object = "") -> Archive:
    return Archive(store, (f"{writer}.{number}" for number in count()).__next__)


async def days_of(store: FaultyStore) -> dict[int, float]:
    found = {}
    assert await archive_on(store).series(KEY, LAST_TIER, 0, 1 << 40, found)
    points = combined(((name.tier, each) for name, each in found.items()), LAST_TIER)
    assert np.isnan(points["values"][:, 2:]).all()
    return {int(each["start_s"]): float(each["values"][0]) for each in points}


def test_the_sample_of_version_1_is_read_and_all_damage_is_noticed() -> None:
    """It also fixes how keys are derived."""
    stored = SAMPLE.read_bytes()
    assert blocks.unpack(stored).tobytes() == union([point(START_S, 0.25), point(START_S + 30, 2)]).tobytes()
    for at in range(len(stored)):
        for damaged in (stored[:at], stored[:at] + bytes([stored[at] ^ 2]) + stored[at + 1 :]):
            with pytest.raises(blocks.UnreadableBlock):
                blocks.unpack(damaged)


async def test_one_series_is_read_without_the_others() -> None:
    """Each key is found in its own page."""
    store, keys = FaultyStore(), [series_key(b"s", Subject(str(number))) for number in range(5000)]
    await archive_on(store).write(0, START_S, union(point(START_S, number, key) for number, key in enumerate(keys)))
    for number in range(0, len(keys), 50):
        found, store.read_bytes = {}, 0
        await archive_on(store).series(keys[number], 0, 0, 1 << 40, found)
        assert union(found.values())["values"][:, 0].tolist() == [number]
        assert store.read_bytes < sum(map(len, store.objects.values())) / 6


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.slow
async def test_faults_and_rival_controllers_lose_no_day(seed: int, autojump_clock: MockClock) -> None:
    """Three controllers merge at once, with clocks wrong by years, and die at any step. Samples are stored twice."""
    store, random, expected = FaultyStore(seed), Random(seed), {}

    async def compact(now_s: int) -> None:
        with trio.move_on_after(random.expovariate(0.005)), suppress(TryAgain):
            await archive_on(store, random.random()).compact(now_s + random.choice([0, 0, 0, -3650, 3650]) * DAY_S)

    for day_s in range(START_S, START_S + 130 * DAY_S, 9 * DAY_S):
        samples = {day_s + random.randrange(5) * HOUR_S + random.randrange(8) * 60: random.random() for _ in range(6)}
        expected[day_s], store.fault_share = np.mean(list(samples.values())), 0
        for at_s in [*samples, min(samples)]:
            await archive_on(store, random.random()).write(0, at_s, point(at_s, samples[at_s]))
        store.fault_share = 0.03
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(compact, day_s + 2 * DAY_S)
    store.fault_share = 0
    for effect in store.late:
        effect()
    await archive_on(store, "healed").compact(day_s + WINDOW_S + DAY_S)
    assert await days_of(store) == pytest.approx(expected, rel=1e-5)
    settled = dict(store.objects)
    await archive_on(store, "idle").compact(day_s + WINDOW_S + DAY_S)
    assert store.objects == settled
    assert len(settled) < 60


@pytest.mark.parametrize("jump_days", [0, 3650, -3650])
async def test_expiry_keeps_13_months_whatever_the_clock_says(jump_days: int) -> None:
    """It works in a full store, and leaves objects alone that it does not know."""
    store, now_s = FaultyStore(), START_S + 40 * WINDOW_S
    archive, wrong_s = archive_on(store), now_s + jump_days * DAY_S
    for at_s in range(START_S, now_s + 1, WINDOW_S):
        await archive.write(LAST_TIER, at_s, point(at_s, 1))
    await archive.write(0, wrong_s, point(wrong_s, 1))
    store.objects["7/0/-of-a-later-release"], store.is_full = b"", True
    for at_s in (wrong_s, now_s):
        await archive.compact(at_s)
    assert 397 <= (now_s - min(await days_of(store))) / DAY_S <= 397 + 32
    assert "7/0/-of-a-later-release" in store.objects


async def test_an_unreadable_block_is_kept_and_holds_up_nothing() -> None:
    """The other blocks of its hour are merged once, and stay."""
    store, name = FaultyStore(), f"0/{START_S}/-damaged"
    archive, store.objects[name] = archive_on(store), b"RSMETRIC\x02\0\0\0"
    for at_s in range(START_S, START_S + 5 * HOUR_S, HOUR_S):
        await archive.write(0, at_s, point(at_s, 1))
    await archive.compact(START_S + 6 * HOUR_S)
    settled = dict(store.objects)
    await archive.compact(START_S + 6 * HOUR_S)
    assert [each[0] for each in settled if f"/{START_S}/" in each] == ["0", "0", "1"]
    assert store.objects == settled
