"""Interruptions that count a request's writes, not its waits.

A completion waits some twenty-five times and writes four objects. A fault that is placed by writes hits the moment before a
commit, or the one after its row, in a few tries.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from proxy.store.replicas.quorum import WriteResult, write, write_together
from storage_node.wire.operations import PutRow

_WRITERS = ("replicas.quorum", "replicas.locking", "writes.object_commits", "listings.containers")


@dataclass
class Strike:
    """What happens to the request of the current task."""

    after_row: bool
    """It strikes after a row is written; otherwise before an object or a container is."""
    countdown: int
    strike: Callable[[], Awaitable[None]]
    counts: Callable[[PutRow], bool] = bool
    """Which rows count; by default all."""

    async def reach(self, *, after_row: bool) -> None:
        """Count one such moment."""
        if after_row == self.after_row:
            self.countdown -= 1
            if self.countdown == 0:
                await self.strike()


planned: ContextVar[Strike | None] = ContextVar("planned", default=None)


async def _write(cluster: Any, placement: Any, operation: Any, *arguments: Any, **keywords: Any) -> WriteResult:
    strike, is_row = planned.get(), isinstance(operation, PutRow)
    if strike is not None and not is_row:
        await strike.reach(after_row=False)
    result = await write(cluster, placement, operation, *arguments, **keywords)
    if strike is not None and is_row and strike.counts(operation):
        await strike.reach(after_row=True)
    return result


async def _write_together(cluster: Any, rows: Any, *arguments: Any) -> Any:
    results, strike = await write_together(cluster, rows, *arguments), planned.get()
    if strike is not None and any(strike.counts(row) for _, row in rows):
        await strike.reach(after_row=True)
    return results


async def _in_the_requests_task(_: object, work: Callable[[], Awaitable[Any]], *__: object, **___: object) -> Any:
    return await work()


@contextmanager
def strikes() -> Iterator[None]:
    """Let planned strikes happen. Completions run in their request's task, where other interruptions reach them too."""
    with ExitStack() as stack:
        for module in _WRITERS:
            stack.enter_context(patch(f"proxy.store.{module}.write", _write))
        stack.enter_context(patch("proxy.store.listings.containers.write_together", _write_together))
        stack.enter_context(patch("proxy.s3.slow.answer_slowly", _in_the_requests_task))
        yield
