"""The rounds of one case as Markdown: costs by process, their spread, and the most frequent calls."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final

from bench.cost.meters import C_CALLS, FIGURES, PYTHON_CALLS, SYSTEM_CALLS, Key
from bench.cost.passes import Costs

SERVING: Final = ("proxy", "storage")


def summary(title: str, ours: Sequence[Costs], other: Sequence[Costs]) -> str:
    """A row for each process and for the sum of those that serve. `other` is another checkout's rounds, or empty."""
    keys = {key for costs in (*ours, *other) for key in costs}
    figures = [figure for figure in FIGURES if any(key.figure == figure for key in keys)]

    def keys_of(figure: str, processes: Sequence[str]) -> list[Key]:
        return [key for key in keys if key.figure == figure and key.process in processes]

    rows = [[title, *figures], ["---", *["---:"] * len(figures)]]
    for processes in (*([process] for process in sorted({key.process for key in keys})), SERVING):
        cells = (_cell(ours, other, keys_of(figure, processes)) for figure in figures)
        rows.append([" + ".join(processes), *cells])
    if len(ours) > 1:
        rows.append(["spread", *(_spread(ours, keys_of(figure, SERVING)) for figure in figures)])
    return _table(rows)


def top(ours: Sequence[Costs], other: Sequence[Costs], row_count: int) -> str:
    """Each process's most frequent functions and system calls; beside another checkout, those that changed most."""
    groups: dict[tuple[str, str], list[tuple[float, str, str]]] = defaultdict(list)
    keys: set[Key] = {key for costs in (*ours, *other) for key in costs}
    for key in keys:
        weight = abs(_typical(ours, [key]) - _typical(other, [key]))
        if key.figure in (PYTHON_CALLS, C_CALLS, SYSTEM_CALLS) and weight >= 0.01:
            groups[key.process, key.figure].append((-weight, _cell(ours, other, [key]), key.detail))
    return "\n\n".join(
        _table([["each", f"{process}: {figure}"], ["---:", "---"], *(row[1:] for row in sorted(rows)[:row_count])])
        for (process, figure), rows in sorted(groups.items())
    )


def _typical(rounds: Sequence[Costs], keys: Sequence[Key]) -> float:
    """The sum of each key's lower quartile. Timers only add, and on a busy machine most rounds hold some."""
    return sum(sorted(costs.get(key, 0.0) for costs in rounds)[len(rounds) // 4] for key in keys) if rounds else 0.0


def _cell(ours: Sequence[Costs], other: Sequence[Costs], keys: Sequence[Key]) -> str:
    now, before = _typical(ours, keys), _typical(other, keys)
    if not other:
        return _number(now)
    return f"{_number(before)} -> {_number(now)}" + (f" ({now / before - 1:+.1%})" if before >= 0.01 else "")


def _spread(rounds: Sequence[Costs], keys: Sequence[Key]) -> str:
    """The median absolute deviation of the rounds' sums, as a share of their median."""
    sums = [_typical([costs], keys) for costs in rounds]
    middle = median(sums)
    return f"±{median(abs(value - middle) for value in sums) / middle:.1%}" if middle >= 0.01 else ""


def _number(value: float) -> str:
    return f"{value:,.{0 if value >= 1000 else 1 if value >= 10 else 2}f}"


def _table(rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
