"""Time series as SVG paths. Pure. They are part of the page, so they update with it and need no script."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from ringstead.api.console.frame.view import Custom
from ringstead.settings.figures import age_text

POINTS_MAX: Final = 120


def chart(
    title: str,
    times_s: Sequence[float],
    series: Mapping[str, Sequence[float]],
    text: Callable[[float], str],
    note: str,
) -> Custom:
    """One or two series over the same times, which end now. The scale begins at zero."""
    top = max((value for values in series.values() for value in values), default=0) or 1
    lines = [(name, text(values[-1]), _points(times_s, values, top)) for name, values in series.items() if values]
    span = f"{age_text(times_s[-1] - times_s[0])} ago" if times_s else ""
    return Custom("chart.html", {"title": title, "lines": lines, "top": text(top), "span": span, "note": note})


def _points(times_s: Sequence[float], values: Sequence[float], top: float) -> str:
    """In a box of 100 by 100. Where samples are merged, the peak stays. A series of zeros draws nothing."""
    if not any(values):
        return ""
    step, span_s = -(-len(values) // POINTS_MAX), times_s[-1] - times_s[0] or 1
    points = [((times_s[at] - times_s[0]) / span_s, max(values[at : at + step])) for at in range(0, len(values), step)]
    return " ".join(f"{100 * x:.1f},{100 - 100 * value / top:.1f}" for x, value in [*points, (1, values[-1])])
