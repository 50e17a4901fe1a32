"""`make quick`: an answer about a change within two minutes, without root.

Problem: the fast tests take several minutes, and merely collecting them takes half of one.

Idea: choose test files by their distance from the changed files, and run them nearest first until the time is up. The
linters and mypy run meanwhile. So the answer is a first one, and it says what it left out.

Rejected: a fixed set of tests, which misses most changes. Recorded coverage, which a new clone does not have.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Final

import pytest

TESTS_END_S: Final = 90
"""No test begins later. That leaves time for the last one, and for pytest's report."""
FILES_MAX: Final = 120
"""More files would take longer to collect than to run."""
ALWAYS: Final = (
    "tests/test_architecture.py",
    "tests/ringstead_common",
    "tests/ring/test_ring.py",
    "tests/storage_node/wire",
    "tests/scheduler/records",
    "tests/scheduler/service/test_service.py",
)
"""They follow the tests of the change."""
MANUAL: Final = "tests/test_manual.py"


def changed_files(base: str) -> list[str]:
    """Return the files that differ from where the branch left `base`, committed or not."""
    differing = _git("diff", "--name-only", "--merge-base", base)
    return sorted({*differing, *_git("ls-files", "--others", "--exclude-standard")})


def _git(*words: str) -> list[str]:
    done = subprocess.run(["git", *words], capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"git can't tell what has changed ({done.stderr.strip()}); name a commit with BASE=…")
    return done.stdout.splitlines()


def nearest_first(changed: Collection[str], tests: Mapping[str, str]) -> list[str]:
    """Order the test files that concern the changed files. `tests` has the text of each test file, by its path.

    First come changed tests and those named after a changed module. Then those that import one, then those in the
    folder that mirrors its folder, and then `ALWAYS`.
    """
    modules = [PurePosixPath(path) for path in changed if path.endswith(".py")]
    namesakes = {f"tests/{module.parent}/test_{module.name}" for module in modules}
    if any(path.endswith(".md") for path in changed):
        namesakes.add(MANUAL)
    dotted = {".".join(module.with_suffix("").parts) for module in modules}
    mirrors = {"tests" / module.parent for module in modules}

    ranks = {}
    for path, text in tests.items():
        if path in changed or path in namesakes:
            ranks[path] = 0
        elif dotted & _imported(text):
            ranks[path] = 1
        elif PurePosixPath(path).parent in mirrors:
            ranks[path] = 2
        elif any(PurePosixPath(path).is_relative_to(place) for place in ALWAYS):
            ranks[path] = 3
    return sorted(ranks, key=lambda path: (ranks[path], path))


def _imported(text: str) -> set[str]:
    """Return the dotted names in a file's `from` imports that may be modules."""
    names = set()
    for package, members in re.findall(r"^from ([\w.]+) import (\([^)]*\)|.*)", text, re.MULTILINE):
        names.add(package)
        names.update(f"{package}.{member}" for member in re.findall(r"\w+", members))
    return names


class Deadline:
    """A pytest plugin that runs files in the given order, and begins no test after a moment of the monotonic clock."""

    def __init__(self, files: Sequence[str], end_s: float) -> None:
        self._files = files
        self._end_s = end_s
        self.left_count = 0
        self.is_reached = False

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        places = {path: index for index, path in enumerate(self._files)}
        session.items.sort(key=lambda item: places[item.nodeid.partition("::")[0]])
        self.left_count = len(session.items)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> bool | None:
        if time.monotonic() > self._end_s:
            self.is_reached = True
            return True  # tells pytest that the test needs no running
        self.left_count -= 1
        return None


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.suites.quick", description=__doc__)
    parser.add_argument("--base", default="HEAD", help="the commit to compare with")
    end_s = time.monotonic() + TESTS_END_S
    changed = changed_files(parser.parse_args().base)
    listed = _git("ls-files", "--cached", "--others", "--exclude-standard", "tests/test_*.py", "tests/*/test_*.py")
    tests = {path: Path(path).read_text() for path in listed if Path(path).exists()}
    files = nearest_first(changed, tests)
    deadline = Deadline(files[:FILES_MAX], end_s)

    with tempfile.TemporaryFile("w+") as output:
        command = ["make", "--silent", "--no-print-directory", "check-python"]
        checks = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT)
        print(f"Changed files: {len(changed)}. Running the nearest tests, with ruff and mypy beside them.", flush=True)
        tests_code = pytest.main(["-m", "fast and not medium", *files[:FILES_MAX]], plugins=[deadline])
        checks.wait()
        output.seek(0)
        print(output.read(), end="")

    if deadline.is_reached or len(files) > FILES_MAX:
        further_files = max(0, len(files) - FILES_MAX)
        print(f"The time did not reach for {deadline.left_count} related tests, and {further_files} further files.")
    has_failed = bool(tests_code or checks.returncode)
    print("FAILED: see above." if has_failed else "Passed. `make check test` gives the whole answer.")
    return 1 if has_failed else 0


if __name__ == "__main__":
    sys.exit(main())
