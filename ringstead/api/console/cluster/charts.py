"""Time series as SVG paths. Pure. They are part of the page, so they update with it and need no script."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import groupby
from statistics import fmean
from typing import Final, NamedTuple

from ringstead.api.console.frame.view import Custom
from ringstead_common.duration_text import short_duration

POINTS_MAX: Final = 120


class _Line(NamedTuple):
    name: str
    latest: str
    summary: str
    """What the line shows, for those who cannot see it."""
    pieces: list[tuple[str, str]]
    """The points of the line and of the area below it, for each stretch without a gap."""


class Mark(NamedTuple):
    """A label on the time axis. Its text is in UTC. The browser changes a clock time to its own zone."""

    at_s: float
    text: str
    is_clock: bool


def chart(
    title: str,
    times_s: Sequence[float],
    series: Mapping[str, Sequence[float | None]],
    text: Callable[[float], str],
    note: str,
    *,
    scale: float = 0,
    marks: Sequence[Mark] = (),
) -> Custom:
    """One or two series over the same times, which end now. None is a gap.

    The axis goes from zero to the peak, and at least to `scale`. Without a scale, a series of zeros draws nothing.
    With `marks`, the time axis has those instead of an age, and no samples are merged.
    """
    top = max([scale, *(value or 0 for values in series.values() for value in values)]) or 1
    lines = [
        _Line(
            name,
            "\N{EN DASH}" if values[-1] is None else text(values[-1]),
            _summary(name, values, text),
            _pieces(times_s, values, top, len(values) if marks else POINTS_MAX) if scale or any(values) else [],
        )
        for name, values in series.items()
        if values
    ]
    span = f"{short_duration(times_s[-1] - times_s[0])} ago" if times_s else ""
    ticks = [text(top), text(top / 2), text(0)]
    placed = [(round(100 * (each.at_s - times_s[0]) / (times_s[-1] - times_s[0]), 1), each) for each in marks]
    return Custom(
        "chart.html", {"title": title, "lines": lines, "ticks": ticks, "span": span, "note": note, "marks": placed}
    )


def _summary(name: str, values: Sequence[float | None], text: Callable[[float], str]) -> str:
    known = [value for value in values if value is not None]
    return f"{name}: average {text(fmean(known))}, peak {text(max(known))}." if known else f"{name}: not measured."


def _pieces(
    times_s: Sequence[float], values: Sequence[float | None], top: float, points_max: int
) -> list[tuple[str, str]]:
    """Draw each unbroken stretch of the values in a box of 100 by 100. Where samples are merged, the peak stays."""
    step, span_s = -(-(len(values) - 1) // points_max) or 1, times_s[-1] - times_s[0] or 1
    merged = [
        ((times_s[at] - times_s[0]) / span_s, max((v for v in values[at : at + step] if v is not None), default=None))
        for at in range(0, len(values), step)
    ]
    pieces = []
    for _, stretch in groupby([*merged, (1, values[-1])], key=lambda point: point[1] is None):
        if points := [(100 * x, 100 - 100 * value / top) for x, value in stretch if value is not None]:
            # The first point is doubled, so that a lone sample shows as a dot.
            line = " ".join(f"{x:.1f},{y:.1f}" for x, y in (points[0], *points))
            pieces.append((line, f"{points[0][0]:.1f},100 {line} {points[-1][0]:.1f},100"))
    return pieces
