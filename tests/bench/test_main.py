"""What `python -m bench` says to arguments that can't be meant, and what it keeps when it is stopped."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.sizes import full_size_only

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]


def complaint(*arguments: str) -> str:
    """The last line of what it says, having failed."""
    command = [sys.executable, "-m", "bench", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT, timeout=60)
    assert done.returncode != 0
    assert "Traceback" not in done.stderr
    return done.stderr.splitlines()[-1]


@pytest.mark.parametrize("arguments", [("--seconds", "0"), ("--seconds", "-3"), ("--rounds", "0")])
def test_nothing_is_measured_in_no_time(arguments: tuple[str, str]) -> None:
    """Zero and less are refused."""
    assert "a second at least" in complaint(*arguments)


def test_a_system_that_is_not_known() -> None:
    """Which there are is said."""
    assert "no such system: 'nosuch'; there are ringstead, swift" in complaint("--systems", "ringstead,nosuch")


def test_another_version_needs_a_checkout(tmp_path: Path) -> None:
    """Otherwise this version would be compared with itself."""
    assert "is not a checkout" in complaint("--against", str(tmp_path))
    assert "need --against" in complaint("--systems", "other-nodes")


def test_a_text_that_no_title_holds() -> None:
    """And where to look."""
    assert "see --list" in complaint("--only", "nothing like it")


@pytest.mark.skipif(shutil.which("wrk") is None, reason="wrk is not installed (Debian: wrk)")
@pytest.mark.parametrize("option", ["--output", "--folder"])
def test_a_folder_that_cannot_be_written_to(tmp_path: Path, option: str) -> None:
    """Is found out before anything is measured, not at the end."""
    file = tmp_path / "file"
    file.touch()
    others = [] if option == "--output" else ["--output", str(tmp_path / "output")]
    assert "can't be written to" in complaint(option, str(file), *others)


@pytest.mark.skipif(shutil.which("wrk") is None, reason="wrk is not installed (Debian: wrk)")
@full_size_only
@pytest.mark.timeout(600)
def test_an_interrupted_run_keeps_its_results(tmp_path: Path) -> None:
    """The runs that had ended are in the report, which says that it is incomplete."""
    options = ["--systems=ringstead", "--only=PUT 4 KiB (1)", "--seconds=2", "--rounds=100", f"--output={tmp_path}"]
    with subprocess.Popen(
        [sys.executable, "-m", "bench", *options], stderr=subprocess.PIPE, text=True, cwd=ROOT
    ) as run:
        assert run.stderr is not None
        assert any("of CPU each" in line for line in run.stderr)
        run.terminate()
        assert run.wait() == 128 + signal.SIGTERM
    row = json.loads((tmp_path / "report.json").read_text())["workloads"]["PUT 4 KiB (1)"]["ringstead"]
    assert 1 <= row["runs"] < 100
    assert (tmp_path / "report.md").read_text().startswith("**Interrupted.**")
