"""The record of passes keeps every line, whoever else writes to it."""

from __future__ import annotations

import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.suites import digests
from tests.suites.definitions import Size
from tests.suites.record import RECORD_FILE, Pass, changing_record, read_record

COMMITTED = Path(__file__).parents[2] / RECORD_FILE
PASS = Pass(datetime(2027, 1, 1, tzinfo=UTC), "own", 1, 2, 3, commit="0123456789ab", full_digest="wide")


@pytest.fixture(autouse=True)
def checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    RECORD_FILE.parent.mkdir()


def add_pass(name: str) -> None:
    with changing_record() as record:
        record[name, Size.FULL] = PASS


def test_a_new_pass_leaves_the_other_lines_as_they_are() -> None:
    """Lines with and without a commit stay letter for letter, so that branches merge."""
    shutil.copy(COMMITTED, RECORD_FILE)
    before = set(RECORD_FILE.read_text().splitlines())
    add_pass("new")
    assert before < set(RECORD_FILE.read_text().splitlines())
    assert read_record()["new", Size.FULL] == PASS


def test_writers_side_by_side_lose_no_line() -> None:
    """Each opens the lock itself, so threads contend for it as processes do."""
    names = [f"suite-{number}" for number in range(40)]
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add_pass, names))
    assert read_record() == {(name, Size.FULL): PASS for name in names}


def test_a_file_that_another_run_has_just_renamed_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """A run that lists the record's temporary file must still get to record its own pass."""
    add_pass("a")
    monkeypatch.setattr(digests, "working_files", lambda: [".ci/passes.new", str(RECORD_FILE)])
    assert list(digests.working_tree()) == [str(RECORD_FILE)]
