"""A supervisor executes its program anew, and what `node restart` says about guests."""

from __future__ import annotations

import os
import select
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from ringstead.commands.node.interruption import guest_warnings
from ringstead.node.in_place import UNIT, unit_settings
from ringstead.processes.pidfd import pidfd_open

ROOT = Path(__file__).parents[3]
PAUSES = ("1 disk keeps 2 of 3 copies", "server web pauses until this node's disk service is back")


@pytest.fixture
def command():
    """Runs a supervisor; see restarting.py."""
    with TemporaryDirectory(prefix="rs-", dir="/tmp") as folder:
        yield [sys.executable, "-m", "tests.ringstead.node.restarting", f"{folder}/held.sock"]


def test_the_service_outlives_the_program_of_its_supervisor(command):
    done = subprocess.run([*command, *command], cwd=ROOT, capture_output=True, text=True, check=True)
    before, inherited, replaced = (line.split() for line in done.stdout.splitlines())
    assert inherited == before
    assert replaced[0] == before[0]
    assert replaced[1] != before[1]


@pytest.mark.parametrize("broken", ["/bin/false", "/no/such/python"])
def test_a_program_that_fails_leaves_no_service_behind(command, broken):
    """It would keep the next start from its folder."""
    done = subprocess.run([*command, broken], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    _, service_pid = done.stdout.split()
    with suppress(ProcessLookupError), open(pidfd_open(int(service_pid)), "rb") as service:
        assert select.select([service], [], [], 30)[0]


@pytest.mark.parametrize("moment", ["end", "start"])
def test_a_stop_between_the_programs_is_neither_fatal_nor_lost(command, moment):
    environment = {**os.environ, "SIGNAL_AT": moment}
    done = subprocess.run([*command, *command], cwd=ROOT, env=environment, capture_output=True, text=True, check=True)
    assert done.stdout.endswith("asked to stop\n")
    assert Path(command[-1]).with_name("first.err").read_text() == "stopped in order\n"


@pytest.mark.parametrize("can_execute", [True, False])
def test_a_supervisor_that_gives_up_stops_the_service_in_order(command, can_execute):
    """After a kill, the host's servers would fail over."""
    successor = [*command, "fail"] if can_execute else ["/no/such/python"]
    done = subprocess.run([*command, *successor], cwd=ROOT, capture_output=True, check=False)
    assert done.returncode == 1
    assert Path(command[-1]).with_name("first.err").read_text() == "stopped in order\n"


def test_a_drop_in_changes_the_unit(tmp_path):
    (tmp_path / UNIT).write_text("[Service]\n")
    before = unit_settings((tmp_path,))
    (tmp_path / UNIT).touch()
    assert unit_settings((tmp_path,)) == before
    (tmp_path / f"{UNIT}.d").mkdir()
    (tmp_path / f"{UNIT}.d/limit.conf").write_text("[Service]\nLimitNOFILE=1024\n")
    assert unit_settings((tmp_path,)) != before


def test_only_a_stop_and_start_warns_of_a_pause():
    assert guest_warnings(PAUSES, "", keeps_majority=True) == []
    (warning,) = guest_warnings(PAUSES, "the node runs an earlier release", keeps_majority=True)
    assert "as the node runs an earlier release: server web pauses" in warning


def test_a_restart_warns_of_a_disk_that_needs_this_copy():
    line = "1 disk would have no majority of current copies, so guests would wait: web"
    (warning,) = guest_warnings([line], "", keeps_majority=False)
    assert line in warning
    assert "node may-stop --wait" in warning
