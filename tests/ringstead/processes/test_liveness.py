"""Services that are there and do not answer."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest.mock import patch

from ringstead.errors import ClusterDown
from ringstead.processes import liveness
from ringstead.processes.control import control_path
from ringstead.processes.liveness import SilentService, is_suspended, silent_services
from ringstead.processes.sockets import listen


async def test_a_listener_that_says_nothing_is_silent_and_an_ended_one_is_not(tmp_path: Path) -> None:
    """The socket that a dead process has left is the supervisor's to report."""
    listen(f"unix:{control_path(tmp_path, 'ended')}").close()
    with listen(f"unix:{control_path(tmp_path, 'frozen')}"):
        assert await silent_services(tmp_path, 0.01) == [SilentService("frozen")]


async def test_the_supervisor_adds_pids_and_suspended_children(tmp_path: Path) -> None:
    """A service without a socket is found too, and one that is still starting is not blamed."""
    services = [
        {"name": "proxy-1", "state": "ready", "pid": 11},
        {"name": "proxy-2", "state": "ready", "pid": 12},
        {"name": "controller", "state": "starting", "pid": 13},
        {"name": "xensim", "state": "ready", "pid": 14, "suspended": True},
    ]
    answers = {"supervisor": {"services": services}, "proxy-1": {"error": "no such operation"}}

    def ask(path: Path, *_: object) -> Mapping[str, Any]:
        if path.stem not in answers:
            raise ClusterDown("no answer") from TimeoutError()
        return answers[path.stem]

    for name in ("supervisor", "proxy-1", "proxy-2", "controller"):
        control_path(tmp_path, name).touch()
    with patch.object(liveness, "ask", ask):
        assert await silent_services(tmp_path) == [SilentService("proxy-2", 12), SilentService("xensim", 14)]


def test_a_stopped_process_is_suspended() -> None:
    """A running one and one that has ended are not."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        assert not is_suspended(process.pid)
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
        suspended = is_suspended(process.pid)
        process.kill()
    assert suspended
    assert not is_suspended(process.pid)
