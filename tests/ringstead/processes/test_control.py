"""The control socket never ends the process that it belongs to."""

from __future__ import annotations

import errno
from functools import partial

import trio

from ringstead.processes import control
from ringstead.processes.control import ask, serve_control


async def test_an_operation_that_is_no_text_is_refused(tmp_path):
    """Also a list, which can't be looked up."""
    async with trio.open_nursery() as nursery:
        await nursery.start(serve_control, tmp_path / "c", {})
        answer = await trio.to_thread.run_sync(ask, tmp_path / "c", [])
        assert answer == {"error": "no such operation; there are ping"}
        nursery.cancel_scope.cancel()


async def test_a_shortage_of_descriptors_only_delays_the_answer(tmp_path, monkeypatch):
    """The connection waits in the listener's queue."""
    with trio.socket.socket() as some:
        kind = type(some)
    accept, failures = kind.accept, [OSError(errno.EMFILE, "Too many open files")]

    async def fail_once(listener):
        if failures:
            raise failures.pop()
        return await accept(listener)

    monkeypatch.setattr(kind, "accept", fail_once)
    monkeypatch.setattr(control, "ACCEPT_PAUSE_S", 0.0)
    async with trio.open_nursery() as nursery:
        await nursery.start(serve_control, tmp_path / "c", {})
        assert await trio.to_thread.run_sync(partial(ask, tmp_path / "c", "ping", timeout_s=60)) == {}
        nursery.cancel_scope.cancel()
    assert not failures
