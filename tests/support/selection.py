"""A pytest plugin that decides which tests `make test` runs, and in which order.

Selection. A test gets the mark `fast` unless it has the mark `cluster` or `slow`. CI always runs these, and `make test`
runs those of them that are not marked `medium`. A few cluster tests carry `fast` themselves, so that `make test` also
starts a real cluster. A test gets `cluster` by itself if one of its fixtures asks for `real_processes`. A list of slow
files was rejected: it would be far from the tests, and age.

Order. Files with slow tests come first, so that no process is left alone with a long file at the end. `--order random`
shuffles the files and the tests of each file, and `--order SEED` repeats that. The tests of a file stay together, because
they share fixtures that take seconds to start.

Tasks. trio runs the tasks that are ready in a random order. Each test seeds that order with its name and `--order`, so a
test that depends on it has the same result in every run, and `--order random` finds it. Real I/O, threads and equal
deadlines can still change the order.
"""

from __future__ import annotations

import argparse
import random
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

LONGEST_FIRST = ("tests/nodes/", "tests/packages/", "tests/ringstead/commands/cloud/", "tests/faults/")
"""Folders whose files take minutes."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--order", type=_seed, metavar="random|SEED", help="run the tests in a random order")


def _seed(text: str) -> int:
    if text == "random":
        return random.SystemRandom().randrange(1_000_000)
    if not text.isdecimal():
        raise argparse.ArgumentTypeError(f"{text!r} is neither 'random' nor a number")
    return int(text)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Give xdist's workers the seed: they must all collect the same order."""
    node.workerinput["order"] = node.config.option.order


def _order_of(config: pytest.Config) -> int | None:
    return getattr(config, "workerinput", {}).get("order", config.option.order)


def _print_order(config: pytest.Config) -> None:
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter and (seed := _order_of(config)) is not None:
        reporter.write_line(f"random order; repeat it with ORDER={seed}")


def pytest_sessionstart(session: pytest.Session) -> None:
    _print_order(session.config)


def pytest_terminal_summary(config: pytest.Config) -> None:
    _print_order(config)


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Iterator[None]:
    """Add marks before `-m` selects, and sort afterwards."""
    for item in items:
        if "real_processes" in getattr(item, "fixturenames", ()):
            item.add_marker("cluster")
        if not is_costly(item):
            item.add_marker("fast")
    yield
    files: dict[Path, list[pytest.Item]] = defaultdict(list)
    for item in items:
        files[item.path].append(item)
    groups = list(files.values())
    if (seed := _order_of(config)) is None:
        groups.sort(key=_rank)
    else:
        random.Random(seed).shuffle(groups)
        for group in groups:  # a file has the same order when it is run alone
            random.Random(f"{seed} {group[0].path.name}").shuffle(group)
    items[:] = [item for group in groups for item in group]


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    trio._core._run._r.seed(f"{_order_of(item.config)} {item.nodeid}")  # trio has no public way to seed it


def is_costly(item: pytest.Item) -> bool:
    """Whether a test is marked `cluster` or `slow`."""
    return any(mark.name in ("cluster", "slow") for mark in item.iter_markers())


def _rank(tests: list[pytest.Item]) -> tuple[bool, bool, bool]:
    slow = any(test.get_closest_marker("slow") for test in tests)
    return not (slow and tests[0].nodeid.startswith(LONGEST_FIRST)), not slow, not any(map(is_costly, tests))
