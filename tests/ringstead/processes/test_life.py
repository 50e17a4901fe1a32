"""What signals do to a service."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys

import pytest

PROGRAM = """
import signal
from ringstead.processes.life import run_until_stopped

async def main(stop):
    {hook}
    print("ready", flush=True)
    await stop.wait()
    print("stopped", flush=True)

signal.signal(signal.SIGHUP, signal.{inherited})  # not that of pytest, which may itself run under nohup
run_until_stopped(main)
"""
READS_AGAIN = 'stop.on_hangup = lambda: print("again", flush=True)'


def start(hook: str, terminal: int | None = None, *, nohup: bool = False) -> subprocess.Popen[str]:
    """A service in a session of its own, with a terminal if one is given; returns when it is ready."""
    command = [sys.executable, "-c", PROGRAM.format(hook=hook, inherited="SIG_IGN" if nohup else "SIG_DFL")]
    if terminal is not None:  # the first terminal that a session's leader opens is the session's
        command = ["sh", "-c", f'exec 3<>{os.ttyname(terminal)}; exec "$@"', "sh", *command]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True)
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    return process


def rest(process: subprocess.Popen[str]) -> str:
    """What it says until its end."""
    return process.communicate(timeout=60)[0]


def test_a_hangup_makes_a_service_read_its_files_again() -> None:
    """As often as it comes; SIGTERM still ends the service."""
    process = start(READS_AGAIN)
    assert process.stdout is not None
    for _ in range(2):
        process.send_signal(signal.SIGHUP)
        assert process.stdout.readline() == "again\n"
    process.terminate()
    assert rest(process) == "stopped\n"


def test_a_hangup_ends_a_service_that_has_nothing_to_read() -> None:
    """As SIGTERM does."""
    process = start("pass")
    process.send_signal(signal.SIGHUP)
    assert rest(process) == "stopped\n"


@pytest.mark.parametrize("closed", [True, False])
def test_a_closed_terminal_ends_what_ran_in_it(closed: bool) -> None:
    """The same signal in a terminal that is still there does not."""
    ours, theirs = pty.openpty()
    process = start(READS_AGAIN, theirs)
    os.close(theirs)
    if closed:
        os.close(ours)  # the kernel sends the signal
    else:
        assert process.stdout is not None
        process.send_signal(signal.SIGHUP)
        assert process.stdout.readline() == "again\n"
        process.terminate()
    assert rest(process) == "stopped\n"
    if not closed:
        os.close(ours)


def test_a_service_under_nohup_outlives_its_terminal() -> None:
    """The signal of the closed terminal only makes it read its files again."""
    ours, theirs = pty.openpty()
    process = start(READS_AGAIN, theirs, nohup=True)
    os.close(theirs)
    os.close(ours)
    assert process.stdout is not None
    assert process.stdout.readline() == "again\n"
    process.terminate()
    assert rest(process) == "stopped\n"
