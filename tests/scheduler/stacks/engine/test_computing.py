"""Where the work on templates runs."""

from __future__ import annotations

import os
import threading

import pytest
import trio

from scheduler.errors import RequestError
from scheduler.parsing.parser_pool import open_parser_pool
from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.engine.computing import Computing
from scheduler.stacks.hot import pacing
from scheduler.stacks.hot.library import Library
from scheduler.stacks.hot.limits import Meter


def place_of_work(size_bytes: int) -> tuple[int, int]:
    """Pay the meter, and return the process and the thread."""
    Meter().spend(size_bytes)
    return os.getpid(), threading.get_ident()


def endless() -> None:
    while True:
        pacing.pace()


@pytest.mark.slow
async def test_only_expensive_work_leaves_the_loop() -> None:
    """A step goes to a thread, and a parser to another process."""
    computing = Computing()
    here = place_of_work(0)
    async with open_parser_pool():
        assert await computing.compute(lambda: place_of_work(1000), "demo") == here
        assert await computing.parse(place_of_work, 1000, project="demo", what="it") == here
        process, thread = await computing.compute(lambda: place_of_work(pacing.BRIEF_BYTES + 1), "demo")
        assert process == here[0]
        assert thread != here[1]
        process, _ = await computing.parse(place_of_work, pacing.BRIEF_BYTES + 1, project="demo", what="it")
        assert process != here[0]


async def test_work_without_end_is_refused(monkeypatch) -> None:
    """No meter has to notice it."""
    monkeypatch.setattr(pacing, "CPU_S_MAX", 0.02)
    async with open_parser_pool():
        with pytest.raises(RequestError, match="to compute; split the stack"):
            await Computing().compute(endless, "demo")


async def test_cheap_work_does_not_wait_for_expensive_work_which_can_be_cancelled() -> None:
    """That holds within one project too."""
    computing = Computing()
    in_thread = threading.Event()

    def expensive() -> None:
        pacing.pace(pacing.BRIEF_BYTES + 1)
        in_thread.set()
        endless()

    async with open_parser_pool(), trio.open_nursery() as nursery:
        nursery.start_soon(computing.compute, expensive, "demo")
        await trio.to_thread.run_sync(in_thread.wait)
        assert await computing.compute(lambda: 7, "demo") == 7
        nursery.cancel_scope.cancel()


def test_a_stopped_try_at_a_nested_template_uses_up_no_limit() -> None:
    """All members of a group try it in the loop, until a thread has finished it."""
    empty = "heat_template_version: 2018-08-31\n"
    outputs = f"  many: {{value: {[0] * 40_000}}}\n"
    source = StackSource(empty, files={"large.yaml": f"{empty}outputs:\n{outputs}"})
    library = Library(source, {}, need_values=True)
    library.read()
    size_bytes = library.size_bytes
    with pytest.raises(pacing.Overrun):
        pacing.briefly(lambda: library.template("large.yaml", ""))
    assert library.size_bytes == size_bytes
    assert len(library.template("large.yaml", "").template.outputs) == 1
