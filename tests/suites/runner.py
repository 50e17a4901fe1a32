"""Runs suites, and records the pass of each as soon as its last test ends. Nothing stops at a failure.

xdist gives each worker whole files, so a run of its own for each suite would leave cores idle at every end. Suites
therefore share a run of pytest, those with the longest files first. A suite's seconds are then its share of that run: the
time of its tests, divided by the number of workers. At full size only suites with the same setup share a run, so that
each setup happens when it is needed.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import cache

from tests.suites.definitions import Definitions, Size, Suite, contains, is_test_file
from tests.suites.digests import Tree, digests, digests_of, head_commit, tree_of, working_tree
from tests.suites.pytest_run import PytestRun, pytest_run
from tests.suites.record import Pass, changing_record, counting_for

WORKERS = {Size.USUAL: 3, Size.FULL: 2}
"""For two cores. At the usual size, tests often wait. At full size, many keep a core busy with an emulated guest."""


@dataclass
class Result:
    """Of a suite, or of a step such as `make check`."""

    name: str = ""
    size: Size | None = None
    stated_seconds: int | None = None
    seconds: float = 0
    counts: Counter[str] = field(default_factory=Counter)
    problem: str = ""
    """Why it failed."""
    remark: str = ""
    """Why a pass was not recorded."""


class Runner:
    def __init__(self, definitions: Definitions, arguments: Sequence[str] = (), workers: int | None = None) -> None:
        self._definitions, self._arguments, self._workers = definitions, arguments, workers
        tree = working_tree()
        self.digests = digests(definitions, tree)
        self._commit = head_commit()
        self.results: list[Result] = []
        self.counts: Counter[str] = Counter()
        """Of all tests, and of failures outside tests."""
        self._suite_of = {
            file: owner.name for file in filter(is_test_file, tree) if (owner := definitions.owner_of(file))
        }
        self._running: dict[str, Result] = defaultdict(Result)
        self._has_run_fast_tests = False
        self._made: dict[str, bool] = {}
        self._planned_count = 0
        self._ended_count = 0
        self._not_whole = "with ARGS or PYTEST_ADDOPTS" if arguments or os.environ.get("PYTEST_ADDOPTS") else ""

    def make(self, target: str) -> None:
        """Run a make target as a step of its own."""
        began = time.monotonic()
        is_done = self._call(["make", "--no-print-directory", target], Size.USUAL)
        self._add(Result(f"make {target}", seconds=time.monotonic() - began, problem="" if is_done else "see above"))

    def run_fast_tests(self) -> None:
        """Run `make test`, with the tests that are marked `medium`. Later suites leave them out, and count them."""
        with pytest_run() as run:
            _say("make test")
            arguments = shlex.join([*run.options, "-m", "fast"])
            run.start([".ci/offline", "make", "test", f"ARGS={arguments}"], _environment(Size.USUAL))
            self._follow(run, [], Size.USUAL, workers=2)
        if run.pending is None or run.pending:
            self._not_whole = "`make test` broke off"
        self._has_run_fast_tests = True
        stated, problem = self._definitions.budget.test_seconds, "see above" if run.has_failed else ""
        self._add(Result("make test", None, stated, run.seconds or 0, run.counts, problem))

    def run(self, chosen: Sequence[tuple[Suite, Size]], meanwhile: Callable[[], None] = lambda: None) -> None:
        """Run suites with their setup. `meanwhile` is work for one core; it overlaps the ordinary user's tests."""
        self._planned_count += len(chosen)
        batches = _batches(chosen)

        @cache
        def prepare_once() -> None:
            meanwhile()
            for suite, size in chosen:
                if size is Size.USUAL:
                    self._missing_setup(suite, size)

        for as_user, size, suites in batches:
            overlaps = as_user and size is Size.USUAL and len(batches) > 1
            if not overlaps:
                prepare_once()
            ready = self._set_up(suites, size)
            if ready and ready[0].commands:
                self._run_commands(ready[0], size, self._arguments if len(chosen) == 1 else ())
            elif ready:
                self._run_tests(ready, size, as_user, prepare_once if overlaps else None)
        prepare_once()

    def _set_up(self, suites: Sequence[Suite], size: Size) -> list[Suite]:
        """Those whose setup succeeds. The others have failed."""
        ready = []
        for suite in suites:
            if target := self._missing_setup(suite, size):
                self._end(suite, size, Result(problem=f"setup: make {target}"))
            else:
                ready.append(suite)
        return ready

    def _missing_setup(self, suite: Suite, size: Size) -> str:
        """Make a suite's setup, each target once in a run. Returns the target that failed, if any."""
        for target in suite.setup_at(size):
            if target not in self._made:
                self._made[target] = self._call(["make", "--no-print-directory", target], size)
            if not self._made[target]:
                return target
        return ""

    def _call(self, command: Sequence[str], size: Size) -> bool:
        _say(shlex.join(command))
        return subprocess.run(command, env=_environment(size), check=False).returncode == 0

    def _run_commands(self, suite: Suite, size: Size, arguments: Sequence[str]) -> None:
        result, began = Result(), time.monotonic()
        for command in suite.commands:
            words = [sys.executable if word == "python" else word for word in shlex.split(command)]
            outcome = "passed" if self._call(["env", *words, *arguments], size) else "failed"
            result.counts[outcome] += 1
            self.counts[outcome] += 1
        result.seconds = time.monotonic() - began
        self._judge(suite, size, result)

    def _run_tests(self, suites: list[Suite], size: Size, as_user: bool, beside: Callable[[], None] | None) -> None:
        counts = Counter(self._suite_of.values())
        suites = sorted(suites, key=lambda suite: -suite.seconds_at(size) / max(counts[suite.name], 1))
        files = [[file for file, name in self._suite_of.items() if name == suite.name] for suite in suites]
        file_count = sum(map(len, files))
        workers = min(WORKERS[size], file_count) if self._workers is None else self._workers
        options = [f"--numprocesses={workers if workers > 1 else 0}", "--dist=loadfile", "--no-loadscope-reorder"]
        options += ["--durations=10", *(["-m", "not fast"] if self._has_run_fast_tests else []), *self._arguments]
        pytest = [".ci/as-user"] if as_user else [".ci/offline", sys.executable, "-m", "pytest"]
        _say(f"{size} size{', as an ordinary user' if as_user else ''}: {' '.join(suite.name for suite in suites)}")
        with pytest_run(files) as run:
            run.start([*pytest, *run.options, *options], _environment(size), holds_output=beside is not None)
            if beside:
                beside()
            self._follow(run, suites, size, max(workers, 1))
        if run.has_failed and not any(result.problem for result in self.results[-len(suites) :]):
            self._add(Result("pytest", problem="see above"))

    def _follow(self, run: PytestRun, suites: list[Suite], size: Size, workers: int) -> None:
        """Count the results of a run until it ends, and judge each suite."""
        waiting = list(suites)
        for outcomes in run.outcomes():
            for outcome in outcomes:
                self.counts[outcome.kind] += 1
                for name in self._suites_of(outcome.test):
                    self._running[name].counts[outcome.kind] += 1
                    self._running[name].seconds += outcome.seconds / workers
            if run.pending is None or (len(suites) == 1 and run.seconds is None):
                continue
            busy = {name for test in run.pending for name in self._suites_of(test)}
            for suite in [suite for suite in waiting if suite.name not in busy]:
                waiting.remove(suite)
                result = self._running.pop(suite.name, Result())
                if len(suites) == 1:
                    result.seconds = run.seconds or 0
                self._judge(suite, size, result)
        for suite in waiting:
            result = self._running.pop(suite.name, Result())
            result.problem = "pytest broke off"
            self._end(suite, size, result)

    def _suites_of(self, test: str) -> list[str]:
        """The suite of a test. A folder that can't be collected concerns every suite with a file in it."""
        path = test.partition("::")[0]
        if path in self._suite_of:
            return [self._suite_of[path]]
        return list({name for file, name in self._suite_of.items() if path in ("", ".") or contains(path, file)})

    def _judge(self, suite: Suite, size: Size, result: Result) -> None:
        """End a suite whose tests have all run. A failure withdraws the passes that it contradicts."""
        if result.counts["failed"]:
            result.problem = "see above"
        elif not result.counts["passed"]:
            result.problem = "no test passed"
        if self._not_whole:
            result.remark = self._not_whole
        elif self._differs(suite, size, working_tree()):
            result.remark = "its files changed during the run"
        elif (suite.uses_commit or suite.as_user) and self._differs(suite, size, tree_of("HEAD")):
            result.remark = "it tests the last commit, and its files have changed since"
        elif result.problem:
            self._withdraw_passes(suite, size)
        else:
            self._record_pass(suite, size, result)
        self._end(suite, size, result)

    def _differs(self, suite: Suite, size: Size, tree: Tree) -> bool:
        """Tell whether the suite's files in a tree differ from those with which this run began."""
        return digests_of(self._definitions, suite, tree).at(size) != self.digests[suite.name].at(size)

    def _withdraw_passes(self, suite: Suite, size: Size) -> None:
        failed_digest = self.digests[suite.name].at(size)
        with changing_record() as record:
            for key in [(suite.name, each) for each in counting_for(size)]:
                if key in record and record[key].digest_at(size) == failed_digest:
                    del record[key]

    def _record_pass(self, suite: Suite, size: Size, result: Result) -> None:
        tested = self.digests[suite.name]
        with changing_record() as record:
            record[suite.name, size] = Pass(
                date=datetime.now(UTC),
                commit=self._commit,
                digest=tested.usual,
                full_digest=tested.full if size is Size.FULL else "",
                seconds=round(result.seconds),
                passed=result.counts["passed"],
                skipped=result.counts["skipped"],
            )

    def _end(self, suite: Suite, size: Size, result: Result) -> None:
        result.name, result.size, result.stated_seconds = suite.name, size, suite.seconds_at(size)
        self._add(result)
        self._ended_count += 1
        outcome = "FAILED" if result.problem else "passed"
        _say(f"{self._ended_count} of {self._planned_count}: {suite.name} {outcome} in {result.seconds:.0f} s")

    def _add(self, result: Result) -> None:
        self.results.append(result)
        if result.problem and not result.counts["failed"]:
            self.counts["failed"] += 1


def _batches(chosen: Sequence[tuple[Suite, Size]]) -> list[tuple[bool, Size, list[Suite]]]:
    """Suites that share a run, with whether an ordinary user runs them and at which size. That user's come first."""
    groups: dict[tuple[bool, Size, Sequence[str], str], list[Suite]] = defaultdict(list)
    for suite, size in sorted(chosen, key=lambda each: not each[0].as_user):
        setup = suite.setup_at(size) if size is Size.FULL else ()
        groups[suite.as_user and os.geteuid() == 0, size, setup, suite.name if suite.commands else ""].append(suite)
    return [(as_user, size, suites) for (as_user, size, *_), suites in groups.items()]


def _environment(size: Size) -> dict[str, str]:
    return os.environ | {"RINGSTEAD_FULL_SIZE": "1" if size is Size.FULL else ""}


def _say(text: str) -> None:
    print(f"\n=== {text}", flush=True)
