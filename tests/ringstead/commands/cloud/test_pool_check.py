"""`ringstead pool check` against a running cluster."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ringstead.cli import cli
from tests.ringstead.commands.cloud.test_servers import Cloud
from tests.ringstead.commands.cloud.test_servers import own_cloud as own_cloud
from tests.support.command_line import call

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


def test_a_check_an_interrupted_exercise_and_a_failure(own_cloud: Cloud, tmp_path: Path) -> None:
    """Exit codes, the terminal's text, `--json`, and the report in the working directory."""
    words = ["pool", "check", "pool1", "--data", str(own_cloud.cluster.data)]
    checked = call(cli, words)
    assert (checked.code, "pool pool1: 0 failures" in checked.out, "Remedy: " in checked.out) == (0, True, True)
    assert "need --exercise" in call(cli, [*words, "--image", "debian"]).error
    assert "cannot write" in call(cli, [*words, "--exercise", "--report", str(tmp_path / "no" / "file")]).error

    command = [sys.executable, "-m", "ringstead", *words, "--exercise", "--image", "debian"]
    command = ["env", "--default-signal=INT", *command]  # a test run in a shell's background inherits SIGINT ignored
    with subprocess.Popen(
        command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
    ) as process:
        assert any(line.startswith("  ok       create a volume") for line in process.stdout)
        process.send_signal(signal.SIGINT)
        assert "remove the scratch objects: nothing is left" in process.stdout.read()
    (report,) = tmp_path.glob("pool-check-pool1-*.json")
    written = json.loads(report.read_text())
    assert (process.returncode, written["complete"], written["counts"]["failure"]) == (130, False, 0)
    assert "OpaqueRef" not in report.read_text()

    own_cloud.simulator("hosts/pool1-h2/kill", "POST")
    failed = call(cli, [*words, "--json"])
    subjects = {each["subject"] for each in json.loads(failed.out)["findings"] if each["status"] == "failure"}
    assert (failed.code, subjects) == (3, {"host pool1-h2"})
