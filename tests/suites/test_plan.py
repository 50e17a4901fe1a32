"""What makes a suite changed, and which suites CI chooses."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from tests.suites.definitions import Budget, Definitions, Size, Suite
from tests.suites.digests import Digests, digests
from tests.suites.plan import has_passed, next_optional, plan_ci
from tests.suites.record import Pass, Record


def defined(*suites: Suite) -> Definitions:
    """With room for 1,000 stated seconds."""
    return Definitions("", Budget(1401, 100, 100, 100), {suite.name: suite for suite in suites})


def usual(name: str, seconds: int = 100, **keys) -> Suite:
    return Suite(name, full_seconds=9000, seconds=seconds, **keys)


def passed(digest: str, day: int = 1) -> Pass:
    return Pass(datetime(2027, 1, day, tzinfo=UTC), digest, 1, 1, 0)


def planned(definitions: Definitions, record: Record, *edited: str) -> dict[str, list[str]]:
    """The plan's groups that are not empty. Edited suites have the digest `new`; the release has `old` for all."""
    released = dict.fromkeys(definitions.suites, Digests("old", "old"))
    plan = plan_ci(definitions, record, released | dict.fromkeys(edited, Digests("new", "new")), released)
    return {group: [suite.name for suite in suites] for group, suites in vars(plan).items() if suites}


def test_changed_suites_fit_beside_the_core_or_are_overdue() -> None:
    """The shortest go first, and a pass with the present files settles one that does not fit."""
    definitions = defined(usual("core", 400, core=True), usual("a", 500), usual("b", 300), usual("c", 300))
    assert planned(definitions, {}, "a", "b", "c") == {"core": ["core"], "changed": ["b", "c"], "overdue": ["a"]}
    settled = planned(definitions, {("a", Size.USUAL): passed("new")}, "a", "b", "c")
    assert settled == {"core": ["core"], "changed": ["b", "c"], "optional": ["a"]}


def test_a_recorded_pass_replaces_the_release() -> None:
    """Going back to the released files is a change, once other files have passed."""
    assert planned(defined(usual("a")), {("a", Size.USUAL): passed("new")}) == {"changed": ["a"]}


def test_unchanged_suites_wait_in_the_order_of_their_last_pass() -> None:
    """One that has never passed is the oldest, and a pass at full size counts."""
    record = {
        ("a", Size.USUAL): passed("old", 1),
        ("a", Size.FULL): passed("old", 3),
        ("b", Size.USUAL): passed("old", 2),
    }
    assert planned(defined(usual("a"), usual("b"), usual("c")), record) == {"optional": ["c", "b", "a"]}


def test_ci_neither_runs_nor_demands_a_suite_that_has_only_a_full_size() -> None:
    """That holds however short it is, and whether it has changed or not."""
    definitions = defined(Suite("a", full_seconds=1))
    assert planned(definitions, {}) == {"long_only": ["a"]}
    assert planned(definitions, {}, "a") == {"long_only": ["a"]}
    assert planned(definitions, {("a", Size.FULL): passed("old")}, "a") == {"long_only": ["a"]}


def test_a_usual_pass_does_not_count_for_the_full_size() -> None:
    """The other way round it does, unless it is too old."""
    suite, last = usual("a"), passed("new", 2)
    now = Digests("new", "new")
    assert not has_passed(suite, Size.FULL, now, {("a", Size.USUAL): last})
    assert has_passed(suite, Size.USUAL, now, {("a", Size.FULL): last})
    assert not has_passed(suite, Size.USUAL, now, {("a", Size.FULL): last}, since=passed("", 3).date)


@pytest.mark.parametrize(
    ("recorded_full_digest", "now", "sizes"),
    [
        ("wide", Digests("own", "wide"), [Size.USUAL, Size.FULL]),
        ("wide", Digests("own", "changed"), [Size.USUAL]),
        ("wide", Digests("changed", "changed"), []),
        ("", Digests("own", "wide"), [Size.USUAL]),
    ],
)
def test_a_full_pass_expires_for_each_size_apart(recorded_full_digest: str, now: Digests, sizes: list[Size]) -> None:
    """A line without a digest for the full size says nothing about the code that the suite exercises."""
    record = {("a", Size.FULL): replace(passed("own"), full_digest=recorded_full_digest)}
    assert [size for size in Size if has_passed(usual("a"), size, now, record)] == sizes


def test_ci_ignores_changes_in_what_a_suite_only_exercises() -> None:
    """It does so with a recorded pass, and without one."""
    definitions = defined(usual("a"), usual("b"))
    released = dict.fromkeys("ab", Digests("old", "old"))
    now = dict.fromkeys("ab", Digests("old", "new"))
    plan = plan_ci(definitions, {("a", Size.USUAL): passed("old")}, now, released)
    assert plan.changed == plan.overdue == []


@pytest.mark.parametrize(("left", "pace", "expected"), [(500, 0.5, "abc"), (500, 1, "ac"), (500, 2, "c"), (-5, 1, "")])
def test_optional_suites_follow_the_pace_of_the_run(left: int, pace: float, expected: str) -> None:
    """A faster machine starts more of them in the same time, and a short one may pass a long one."""
    chosen = next_optional([usual("a", 250), usual("b", 250), usual("c", 100)], left, pace)
    assert "".join(suite.name for suite in chosen) == expected


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ("src/top.py", ["wide"]),
        ("src/deep/inner.py", ["narrow", "long"]),
        ("src/deeper.txt", []),
        ("src/deep/README.md", []),
        ("docs/recipe.md", ["narrow"]),
        ("t/helper.py", ["wide"]),
        ("t/deep/test_a.py", ["narrow"]),
        ("t/deep/test_long.py", ["long"]),
    ],
)
def test_a_file_changes_the_suites_that_cover_or_own_it(file: str, expected: list[str]) -> None:
    """Pages count only where they are named."""
    definitions = defined(
        usual("wide", tests=["t"], covers=["src/*.py"]),
        usual("narrow", tests=["t/deep"], covers=["src/deep", "docs/recipe.md"]),
        Suite("long", 1, tests=["t/deep/test_long.py"], covers=["src/deep/inner.py"]),
    )
    absent, before, after = (digests(definitions, tree) for tree in ({}, {file: "1"}, {file: "2"}))
    assert [name for name in before if absent[name] != before[name] != after[name]] == expected
