"""One run of pytest, followed from outside through the events of `tests.suites.plugin`."""

from __future__ import annotations

import json
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

_OPTIONS = ("-ptests.suites.plugin", "--expected-skips=.ci/expected-skips.toml", "--continue-on-collection-errors")
_POLL_S = 1
_NO_TESTS = 5
"""pytest's exit code if it selects no test. That is no failure where `make test` has run all tests of the suites."""


@dataclass(frozen=True)
class Outcome:
    test: str
    """The id of a test, or the path of a file or folder that could not be collected."""
    kind: str
    """`passed`, `failed` or `skipped`."""
    seconds: float


class PytestRun:
    def __init__(self, folder: Path) -> None:
        self.options = [*_OPTIONS, f"--suite-run={folder}"]
        """What the command must pass to pytest."""
        self.pending: set[str] | None = None
        """The tests that have no outcome yet. None until pytest has collected them."""
        self.counts: Counter[str] = Counter()
        self.seconds: float | None = None
        """None until the process has ended."""
        self.has_failed = False
        self._events, self._output = folder / "events", folder / "output"
        self._process: subprocess.Popen[bytes] | None = None
        self._began = time.time()

    def start(self, command: Sequence[str], environment: Mapping[str, str], *, holds_output: bool = False) -> None:
        """With `holds_output`, what it prints appears at its end, so that other work can print meanwhile."""
        for file in (self._events, self._events.with_name("crashes")):
            file.touch()
            file.chmod(0o666)  # pytest may run as another user
        with self._output.open("wb") as held:
            output = held if holds_output else None
            self._process = subprocess.Popen(command, env=environment, stdout=output, stderr=output)

    def outcomes(self) -> Iterator[list[Outcome]]:
        """The new outcomes, once a second and after the process has ended."""
        assert self._process
        unread = b""
        with self._events.open("rb") as events:
            while self.seconds is None:
                with suppress(subprocess.TimeoutExpired):
                    self.has_failed = self._process.wait(_POLL_S) not in (0, _NO_TESTS)
                    self.seconds = max(0, self._events.stat().st_mtime - self._began)  # it may have ended long ago
                    print(self._output.read_text(errors="replace"), end="", flush=True)
                *lines, unread = (unread + events.read()).split(b"\n")
                yield list(self._read(lines))

    def wait(self) -> None:
        if self._process:
            self._process.wait()

    def _read(self, lines: list[bytes]) -> Iterator[Outcome]:
        for event in map(json.loads, lines):
            if "collected" in event:
                self.pending = set(event["collected"])
                continue
            outcome = Outcome(**event)
            self.counts[outcome.kind] += 1
            if self.pending:
                self.pending.discard(outcome.test)
            yield outcome


@contextmanager
def pytest_run(files: list[list[str]] | None = None) -> Iterator[PytestRun]:
    """A run of these test files, one list for each suite, or of all files."""
    with tempfile.TemporaryDirectory(prefix="ringstead-suites-", dir="/tmp") as name:
        folder = Path(name)
        folder.chmod(0o755)
        if files is not None:
            (folder / "files.json").write_text(json.dumps(files))
        run = PytestRun(folder)
        try:
            yield run
        finally:
            run.wait()  # after Ctrl-C, pytest stops its clusters
