"""Figures for people."""

from __future__ import annotations

import pytest

from ringstead.commands.figures import age_text, parse_expiry, parse_rate, rate_text, size_text
from ringstead.errors import UsageError
from ringstead.settings.figures import parse_named_rate


def test_sizes_ages_and_rates_are_short() -> None:
    """The largest unit that fits, and what is below it where that says something."""
    assert [size_text(size) for size in (0, 1023, 1536, 5 * 1024**3)] == ["0 B", "1023 B", "1.5 KiB", "5.0 GiB"]
    assert [age_text(age) for age in (0.4, 59, 60, 3_725, 90_000)] == ["0 s", "59 s", "1 min", "1 h 2 min", "1 d 1 h"]
    assert rate_text("device_bytes_per_s", 128 * 1024**2) == "128.0 MiB/s"
    assert [rate_text("rows_per_s", rate) for rate in (0.5, 2_000.0)] == ["0.5/s", "2,000/s"]
    assert rate_text("work_s_per_s", 0.3) == "30%"
    assert [parse_named_rate("work_s_per_s", text) for text in ("30%", "0.3")] == [0.3, 0.3]


def test_rates_are_read_as_people_write_them() -> None:
    """Binary and decimal units, with and without what follows them."""
    for text, value in (("2000", 2_000), ("1.5k", 1_500), ("50MiB", 50 * 1024**2), ("50 MB/s", 50e6), ("0.5", 0.5)):
        assert parse_rate(text) == value


@pytest.mark.parametrize("text", ["", "0", "-1", "fast", "1e3", "nan", "5 MiB per second"])
def test_what_is_no_rate_is_refused(text: str) -> None:
    """With an example of one."""
    with pytest.raises(UsageError, match="write 2000"):
        parse_rate(text)


NOW_S = 1_797_609_600.0
"""2026-12-18, 16:00 UTC."""


@pytest.mark.parametrize(
    ("text", "after_s"),
    [
        ("30d", 30 * 86_400),
        ("12h", 43_200),
        ("90 min", 5_400),
        ("2 weeks", 14 * 86_400),
        ("1y", 365 * 86_400),
        ("2026-12-19", 8 * 3_600),
        ("2026-12-18T17:00", 3_600),
        ("2026-12-18 18:00+01:00", 3_600),
    ],
)
def test_times_of_expiry(text: str, after_s: int) -> None:
    """From now on, or a day or time, in UTC unless it says otherwise."""
    assert parse_expiry(text, NOW_S) == NOW_S + after_s


@pytest.mark.parametrize("text", ["", "6m", "soon", "-3d", "30", "999999999y", "2026-13-01", "31.1.2027"])
def test_what_is_no_time_of_expiry_is_refused(text: str) -> None:
    """Months, too: nobody should have to guess whether `m` is a minute."""
    with pytest.raises(UsageError, match="write 30d"):
        parse_expiry(text, NOW_S)


@pytest.mark.parametrize("text", ["0d", "2026-12-18", "2020-01-31", "0001-01-01"])
def test_an_expiry_in_the_past_is_refused(text: str) -> None:
    """Today as a date, too: a day is meant from its beginning."""
    with pytest.raises(UsageError, match="passed already"):
        parse_expiry(text, NOW_S)
