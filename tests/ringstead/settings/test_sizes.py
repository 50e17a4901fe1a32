"""Sizes: one parser with two bases, the printers that it reads back, and the base that each option has."""

from __future__ import annotations

import click
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ringstead.commands.output import SizeType
from ringstead.commands.sizes import LIMIT, SIZE
from ringstead.settings.figures import parse_rate
from ringstead.settings.sizes import Base, decimal_size_text, exact_size, parse_size, short_size_text, size_text


@pytest.mark.parametrize(
    ("text", "binary", "decimal"),
    [
        ("1TB", 1 << 40, 10**12),
        ("1T", 1 << 40, 10**12),
        (" 1.5 TiB ", 3 << 39, 3 << 39),
        ("2k", 2048, 2000),
        ("4096", 4096, 4096),
        ("20gb", 20 << 30, None),
        ("100MB/s", None, 10**8),
        ("1Gbit/s", None, 125 * 10**6),
        ("50Mb/s", None, None),
        ("-1G", None, None),
        ("1e3", None, None),
        ("", None, None),
    ],
)
def test_the_base_decides_what_a_unit_means(text: str, binary: int | None, decimal: int | None) -> None:
    """A unit with `i` is the same in both, and only the decimal base reads rates."""
    assert (parse_size(text, Base.BINARY), parse_size(text, Base.DECIMAL)) == (binary, decimal)


def test_options_keep_their_base() -> None:
    """Disks and quotas count in 1024s; rates and the data of a ring plan count in 1000s."""
    assert [kind.convert("1TB", None, None) for kind in (SIZE, LIMIT)] == [1 << 40, 1 << 40]
    assert [SizeType().convert("1TB", None, None), parse_rate("1TB")] == [1e12, 1e12]


@pytest.mark.parametrize("kind", [SIZE, SizeType()])
def test_a_number_beyond_a_float_is_refused(kind: click.ParamType[float]) -> None:
    """It gets the usual message instead of a traceback or an infinite size."""
    with pytest.raises(click.BadParameter, match="is not a size"):
        kind.convert("9" * 400, None, None)


def test_each_printer_has_its_form() -> None:
    """A size just below the next unit is not printed with an exponent."""
    printed = [printer(3 << 29) for printer in (size_text, decimal_size_text, short_size_text, exact_size)]
    assert printed == ["1.5 GiB", "1.61 GB", "1.5G", "1536 MiB"]
    assert [decimal_size_text(size) for size in (999, 1500, 999_900)] == ["999 B", "1.5 kB", "1 MB"]
    assert (short_size_text(4096), exact_size(1025), exact_size(None)) == ("4096", "1025 B", "")


@given(st.integers(0, 1 << 53))
def test_what_is_printed_is_read_back(size_bytes: int) -> None:
    """Exactly from `exact_size`, and within their rounding from the others."""
    for base in Base:
        assert parse_size(exact_size(size_bytes), base) == size_bytes
        assert parse_size(size_text(size_bytes), base) == pytest.approx(size_bytes, rel=0.05)
    assert parse_size(decimal_size_text(size_bytes), Base.DECIMAL) == pytest.approx(size_bytes, rel=0.005)
    assert parse_size(short_size_text(size_bytes), Base.BINARY) == pytest.approx(size_bytes, rel=0.0005)
