"""Daemons, with a shell script as the program."""

from __future__ import annotations

import json
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from scheduler.libvirt.network.daemons import Daemon, Program
from scheduler.libvirt.network.namespaces import HOST, ProgramFailed
from scheduler.libvirt.network.parts import Place
from tests.support.network_hosts import needs_network_hosts
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_network_hosts]
SCRIPT = (
    """cd "$0"; trap 'cat echo/text >>events' HUP; echo start >>events; : >ready; sleep 600 & while :; do wait; done"""
)


def program(folder: Path, text: str = "first") -> Program:
    return Program(("sh", "-c", SCRIPT, str(folder)), folder / "ready", {"fixed": "a"}, {"text": f"{text}\n"})


@asynccontextmanager
async def daemon_in(folder: Path) -> AsyncIterator[Daemon]:
    """As one run of the agent has it. It is stopped at the end."""
    async with trio.open_nursery() as nursery:
        daemon = Daemon(Place(HOST, folder, nursery), "echo")
        try:
            yield daemon
        finally:
            await daemon.apply(None)
        nursery.cancel_scope.cancel()


async def test_it_is_adopted_reloaded_and_restarted_only_when_its_files_change(tmp_path: Path) -> None:
    """A second agent takes over the first one's process. Files that are no longer wanted are deleted."""
    events = tmp_path / "events"
    async with daemon_in(tmp_path) as first:
        await first.apply(program(tmp_path))
        async with daemon_in(tmp_path) as second:
            await second.apply(program(tmp_path))
            await second.apply(program(tmp_path, "second"))
            until(lambda: events.read_text().split() == ["start", "second"], events.read_text)
            await second.apply(replace(program(tmp_path), files={"other": "b"}))
            assert events.read_text().split() == ["start", "second", "start"]
            assert sorted(each.name for each in second.folder.iterdir()) == ["other", "text"]
        assert not second.runs


async def test_a_process_that_has_its_old_pid_is_left_alone(tmp_path: Path) -> None:
    """The start time tells the two apart."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as other:
        (tmp_path / "echo.json").write_text(json.dumps([other.pid, 1, "", ""]))
        async with daemon_in(tmp_path) as daemon:
            assert not daemon.runs
            await daemon.apply(program(tmp_path))
            assert daemon.runs
        assert other.poll() is None


async def test_a_program_that_does_not_start_says_why(tmp_path: Path) -> None:
    """With its last words, or that it is missing."""
    async with daemon_in(tmp_path) as daemon:
        with pytest.raises(ProgramFailed, match="sh did not start: bad line 3"):
            await daemon.apply(Program(("sh", "-c", "echo bad line 3 >&2; exit 1"), tmp_path / "ready"))
        with pytest.raises(ProgramFailed, match="no-such-program is not installed"):
            await daemon.apply(Program(("no-such-program",), tmp_path / "ready"))
