"""A pytest plugin that turns unexpected skips into failures: `--expected-skips FILE`.

A skipped test looks like a passed one, so a program that CI fails to install could hide its tests for months. The file
lists the skips that are expected, each with its reason. Reports are changed in the process that makes them, so this also
works with xdist's workers.
"""

from __future__ import annotations

import tomllib
from collections.abc import Generator
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import pytest

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)


@dataclass(frozen=True)
class ExpectedSkip:
    """One `[[skip]]` of the file."""

    tests: list[str]
    """Beginnings of test ids."""
    message: str
    """A part of the message with which they are skipped."""
    why: str
    """Why that is acceptable."""

    def covers(self, test_id: str, message: str) -> bool:
        return test_id.startswith(tuple(self.tests)) and self.message in message


def read_expected(path: Path) -> list[ExpectedSkip]:
    return [ExpectedSkip(**entry) for entry in tomllib.loads(path.read_text()).get("skip", [])]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--expected-skips", type=Path, metavar="FILE", help="fail on each skip that FILE does not list")


def pytest_configure(config: pytest.Config) -> None:
    if path := config.option.expected_skips:
        config.pluginmanager.register(_StrictSkips(path))


class _StrictSkips:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._expected = read_expected(path)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        return self._checked((yield))

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        return self._checked((yield))

    def _checked(self, report: Report) -> Report:
        if report.skipped and not hasattr(report, "wasxfail"):
            _, _, message = report.longrepr
            if not any(skip.covers(report.nodeid, message) for skip in self._expected):
                report.outcome = "failed"
                report.longrepr = f"{message}\nThis skip is not listed in {self._path}."
        return report
