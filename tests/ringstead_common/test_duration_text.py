"""The styles of durations."""

import pytest

from ringstead_common.duration_text import (
    clock_duration,
    compact_duration,
    exact_duration,
    forecast_duration,
    rounded_duration,
    short_duration,
)

HOUR_S = 3_600
DAY_S = 86_400


@pytest.mark.parametrize(
    ("duration_s", "short", "coarse", "compact"),
    [
        (0, "0 s", "0 s", "0s"),
        (59.6, "1 min", "60 s", "59s"),
        (119, "1 min 59 s", "119 s", "1m 59s"),
        (725, "12 min 5 s", "12 min", "12m 5s"),
        (HOUR_S + 61, "1 h 1 min", "1 h 1 min", "1h 1m"),
        (DAY_S + 5, "1 d", "1 d", "1d 5s"),
        (3 * DAY_S + 4 * HOUR_S + 60, "3 d 4 h", "3 d 4 h", "3d 4h"),
    ],
)
def test_two_units(duration_s: float, short: str, coarse: str, compact: str) -> None:
    assert short_duration(duration_s) == short
    assert short_duration(duration_s, coarse=True) == coarse
    assert compact_duration(duration_s) == compact


@pytest.mark.parametrize(
    ("duration_s", "symbols", "words"),
    [
        (61, "61 s", "61 seconds"),
        (5400, "90 min", "90 minutes"),
        (HOUR_S, "1 h", "1 hour"),
        (2 * DAY_S, "48 h", "2 days"),
    ],
)
def test_a_setting_is_exact(duration_s: int, symbols: str, words: str) -> None:
    assert exact_duration(duration_s) == symbols
    assert exact_duration(duration_s, in_words=True) == words


@pytest.mark.parametrize(
    ("duration_s", "nearest", "down", "forecast"),
    [
        (100.7, "101 seconds", "100 seconds", "an hour"),
        (5400, "90 minutes", "90 minutes", "an hour"),
        (2.8 * HOUR_S, "3 hours", "2 hours", "3 hours"),
        (59 * DAY_S, "59 days", "59 days", "59 days"),
        (60 * DAY_S, "60 days", "60 days", "2 months"),
        (1000 * DAY_S, "1000 days", "1000 days", "3 years"),
    ],
)
def test_a_sentence_has_the_largest_unit_that_fits_twice(
    duration_s: float, nearest: str, down: str, forecast: str
) -> None:
    assert rounded_duration(duration_s) == nearest
    assert rounded_duration(duration_s, down=True) == down
    assert forecast_duration(duration_s) == forecast


def test_a_stopwatch() -> None:
    assert clock_duration(6) == "0:00:06"
    assert clock_duration(3 * DAY_S + 4 * HOUR_S + 306) == "3 d 4:05:06"
    assert clock_duration(4 * HOUR_S + 306, in_minutes=True) == "245:06"
