"""The outcomes that the manual explains. Its tables are the only list of expected failures."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NamedTuple

MANUAL = Path(__file__).parents[2] / "docs/reference/s3-conformance.md"
_ROW = re.compile(r"^\| (\d+) (failed|skipped) \| (`.*?`) \| \S.* \|$", re.MULTILINE)


class Row(NamedTuple):
    """Tests that don't pass for one reason."""

    test_count: int
    outcome: str
    patterns: list[str]

    def names(self, test: str) -> bool:
        """Whether the row is about a test, given as FILE::test_NAME."""
        return any(fnmatchcase(test.partition("::test_")[2], pattern) for pattern in self.patterns)


def rows_of(manual: str, part: str) -> list[Row]:
    """The table below the heading that names a part."""
    section = manual.partition(f" (`{part}`)\n")[2].partition("\n#")[0]
    return [
        Row(int(count), outcome, [one for name in re.findall("`(.*?)`", names) for one in _expand(name)])
        for count, outcome, names in _ROW.findall(section)
    ]


def _expand(name: str) -> list[str]:
    """Braces as the shell expands them."""
    braces = re.fullmatch(r"(.*?)\{(.*?)\}(.*)", name)
    return [braces[1] + one + rest for one in braces[2].split(",") for rest in _expand(braces[3])] if braces else [name]


def differences(manual: str, part: str, outcomes: Mapping[str, str], *, complete: bool) -> Iterator[str]:
    """Where the manual says something else. A test that it does not name must pass. Counts need a `complete` run."""
    rows = rows_of(manual, part)
    for test, outcome in outcomes.items():
        expected = next((row.outcome for row in rows if row.names(test)), "passed")
        if outcome != expected:
            yield f"{test}: {outcome}, expected {expected}"
    if not complete:
        return
    for row in rows:
        if (count := sum(map(row.names, outcomes))) != row.test_count:
            yield f"{part}: the row of {row.patterns[0]} names {count} tests, not {row.test_count}"
    total = f"| `{part}` | {list(outcomes.values()).count('passed')} of {len(outcomes)} |"
    if total not in manual:
        yield f"{part}: the manual lacks the total {total}"
