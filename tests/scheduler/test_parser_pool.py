"""Parsers run in real worker processes, under limits and in fair turns."""

import operator
import os
import re
import signal
from types import MappingProxyType

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from scheduler.errors import ErrorKind, QuotaExceeded, ServiceError
from scheduler.parsing.parser_pool import IDLE_S, FairTurns, open_parser_pool, run_parser


async def run(function, *arguments, project="ann", **limits):
    return await run_parser(function, *arguments, project=project, what="the file", **limits)


def refuse():
    raise QuotaExceeded("too many", project="ann", resource="cores", limit=1, used=1, asked=2)


def read_only():
    print("a library's chatter")
    return MappingProxyType({"a": 1})


async def test_without_a_pool_the_function_runs_here():
    """The simulator starts no process."""
    assert await run(os.getpid) == os.getpid()


async def test_results_and_errors_come_from_one_other_process():
    """A worker is used again, also after an error, and ends with the pool."""
    async with open_parser_pool():
        pid = await run(os.getpid)
        assert pid != os.getpid()
        assert await run(read_only) == {"a": 1}
        with pytest.raises(QuotaExceeded, match="too many") as refusal:
            await run(refuse)
        assert refusal.value.asked == 2
        with pytest.raises(UnicodeDecodeError, match="position 0"):
            await run(bytes.decode, b"\xff")
        assert await run(os.getpid) == pid
    assert not os.path.exists(f"/proc/{pid}")


@pytest.mark.parametrize(
    ("call", "cpu_s_max", "kind", "message"),
    [
        ((re.fullmatch, "(a+)+b", "a" * 64), 0.05, ErrorKind.INVALID, "the file takes more than 0.05 s"),
        ((operator.mul, b"a", 2 << 30), 30, ErrorKind.INVALID, "the file needs too much memory"),
        ((operator.mul, b"a", 65 << 20), 30, ErrorKind.INVALID, "the file needs too much memory"),
        ((signal.raise_signal, signal.SIGKILL), 30, ErrorKind.UNAVAILABLE, "has ended; try again"),
    ],
)
async def test_a_call_beyond_a_limit_fails_alone(call, cpu_s_max, kind, message):
    """Time, memory and the result's size are limited, and the next call gets a new worker."""
    async with open_parser_pool():
        with pytest.raises(ServiceError, match=message) as refusal:
            await run(*call, cpu_s_max=cpu_s_max)
        assert refusal.value.kind is kind
        assert await run(len, "abc") == 3


async def test_a_hanging_call_delays_no_other_project_and_can_be_cancelled():
    """One project's calls take one worker, however many they are."""
    async with open_parser_pool():
        pid = await run(os.getpid)
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(run, signal.pause)
            await wait_all_tasks_blocked()
            assert await run(os.getpid, project="bob") != pid
            nursery.cancel_scope.cancel()
        assert not os.path.exists(f"/proc/{pid}")
        assert await run(len, "abc") == 3


async def test_idle_workers_end(mock_clock):
    """An idle controller keeps no worker's memory."""
    async with open_parser_pool():
        pid = await run(os.getpid)
        for _ in range(2):
            await wait_all_tasks_blocked()
            assert os.path.exists(f"/proc/{pid}")
            mock_clock.jump(IDLE_S)
        await wait_all_tasks_blocked()
        assert await run(os.getpid) != pid


async def test_projects_share_the_time_and_not_the_calls(autojump_clock):
    """Short calls of one project don't each wait for a long call of another."""
    turns = FairTurns(1)
    order = []

    async def call(project, duration_s):
        async with turns.turn(project):
            order.append(project)
            await trio.sleep(duration_s)

    async with trio.open_nursery() as nursery:
        for project, duration_s in [("ann", 10)] * 3 + [("bob", 3)] * 6:
            nursery.start_soon(call, project, duration_s)
            await wait_all_tasks_blocked()
    assert order == ["ann", "bob", "bob", "bob", "bob", "ann", "bob", "bob", "ann"]
