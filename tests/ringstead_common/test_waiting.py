"""Polling and back-off. Both kinds of polling run the same cases, on clocks that only pretend to pass."""

import math
from collections.abc import Callable
from dataclasses import dataclass

import pytest
import trio
from trio.testing import MockClock, assert_no_checkpoints

from ringstead_common import trio_waiting, waiting
from ringstead_common.waiting import Backoff, backoff_s

Rounds = Callable[[float, float | Backoff, float], list[float]]
"""Polls with a timeout, an interval and a duration of each round. Returns when the rounds began; five at most."""


@dataclass
class Clock:
    now_s: float = 0.0

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, duration_s: float) -> None:
        self.now_s += duration_s


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(waiting, "time", clock)
    return clock


@pytest.fixture(params=["blocking", "trio"])
def rounds(request: pytest.FixtureRequest, clock: Clock) -> Rounds:
    def blocking(timeout_s: float, interval_s: float | Backoff, round_s: float) -> list[float]:
        began = []
        for _ in waiting.polls(timeout_s, interval_s):
            began.append(clock.now_s)
            clock.now_s += round_s
            if len(began) == 5:
                break
        return began

    async def under_trio(timeout_s: float, interval_s: float | Backoff, round_s: float) -> list[float]:
        began = []
        async for _ in trio_waiting.polls(timeout_s, interval_s):
            began.append(trio.current_time())
            await trio.sleep(round_s)
            if len(began) == 5:
                break
        return began

    if request.param == "blocking":
        return blocking
    return lambda *arguments: trio.run(under_trio, *arguments, clock=MockClock(autojump_threshold=0))


def test_the_last_round_is_at_or_after_the_deadline(rounds: Rounds) -> None:
    assert rounds(4, 2, 0) == [0, 2, 4]


def test_a_pause_is_not_shortened(rounds: Rounds) -> None:
    assert rounds(3, 2, 0) == [0, 2, 4]


@pytest.mark.parametrize("timeout_s", [0, -1])
def test_there_is_always_one_round(rounds: Rounds, timeout_s: float) -> None:
    assert rounds(timeout_s, 2, 0) == [0]


def test_the_time_of_the_rounds_counts(rounds: Rounds) -> None:
    assert rounds(6, 1, 3) == [0, 4]


def test_pauses_can_back_off_without_a_deadline(rounds: Rounds) -> None:
    assert rounds(math.inf, Backoff(1, 5), 0) == [0, 1, 3, 7, 12]


def test_only_the_pauses_are_checkpoints() -> None:
    async def poll_once() -> None:
        with assert_no_checkpoints():
            async for _ in trio_waiting.polls(0, 1):
                pass

    trio.run(poll_once)


def test_a_negative_pause_is_none(clock: Clock) -> None:
    waiting.pause(-1)
    waiting.pause(2)
    assert clock.now_s == 2


def test_a_backoff_doubles_up_to_its_limit() -> None:
    assert [backoff_s(failures, 0.5, 3) for failures in (1, 2, 3, 4, 10**6)] == [0.5, 1, 2, 3, 3]


def test_a_backoff_begins_again_after_a_reset() -> None:
    backoff = Backoff(1, 60)
    assert [backoff.next_s() for _ in range(3)] == [1, 2, 4]
    backoff.reset()
    assert backoff.next_s() == 1
