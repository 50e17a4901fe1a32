"""A pytest plugin through which several suites share one run: `--suite-run FOLDER`.

FOLDER/files.json lists the test files of each suite. The plugin collects only those, and runs them suite after suite. It
appends a line of JSON to FOLDER/events for what was collected and for each result, so that the runner can record a
suite's pass while later suites still run. Without files.json, it only reports.

xdist says only that a worker crashed, and Python's traceback is far up in the output. Workers therefore write it to
FOLDER/crashes, and the failure shows it with the exit code.
"""

from __future__ import annotations

import faulthandler
import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite-run", type=Path, metavar="FOLDER", help="take files from FOLDER, and report there")


@pytest.hookimpl(trylast=True)  # after pytest has set up faulthandler
def pytest_configure(config: pytest.Config) -> None:
    if folder := config.option.suite_run:
        if (files := folder / "files.json").exists():
            config.pluginmanager.register(_Chooser(config.rootpath, json.loads(files.read_text())))
        if hasattr(config, "workerinput"):  # xdist's workers pass their reports on
            faulthandler.enable((folder / "crashes").open("a"))
        else:
            config.pluginmanager.register(_Reporter(folder))


class _Chooser:
    def __init__(self, root: Path, suites: list[list[str]]) -> None:
        self._ranks = {root / file: rank for rank, files in enumerate(suites) for file in files}
        self._wanted = {path for file in self._ranks for path in (file, *file.parents)}

    def pytest_ignore_collect(self, collection_path: Path) -> bool:
        return collection_path not in self._wanted

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> Iterator[None]:
        yield
        items.sort(key=lambda item: self._ranks.get(item.path, 0))


class _Reporter:
    def __init__(self, folder: Path) -> None:
        self._events, self._crashes = folder / "events", folder / "crashes"
        self._has_collected = False
        self._phases: dict[str, list[pytest.TestReport]] = {}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if not report.passed:
            self._write(test=report.nodeid, kind=report.outcome, seconds=0)

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self._collected([item.nodeid for item in session.items])

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: Sequence[str]) -> None:
        self._collected(ids)

    @pytest.hookimpl(optionalhook=True)
    def pytest_handlecrashitem(self, report: pytest.TestReport) -> None:
        with suppress(subprocess.TimeoutExpired):
            report.longrepr = f"{report.longrepr}, with exit code {report.node.gateway._io.popen.wait(5)}"
        report.longrepr = f"{report.longrepr}\n{self._crashes.read_text(errors='replace')}"
        self._crashes.write_text("")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._phases.setdefault(report.nodeid, []).append(report)
        if report.when not in ("setup", "call"):  # the teardown, or xdist's report of a crashed worker
            phases = self._phases.pop(report.nodeid)
            kind = min((phase.outcome for phase in phases), key=("failed", "skipped", "passed").index)
            self._write(test=report.nodeid, kind=kind, seconds=sum(phase.duration for phase in phases))

    def _collected(self, ids: Sequence[str]) -> None:
        if not self._has_collected:
            self._has_collected = True
            self._write(collected=list(ids))

    def _write(self, **event: object) -> None:
        with self._events.open("a") as file:
            print(json.dumps(event), file=file)
