"""Gives the event loop's other tasks a turn during a long iteration that waits for nothing."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Generic, TypeVar

import trio

T = TypeVar("T")
ITEMS_PER_TURN: Final = 50


class in_turns(Generic[T]):  # noqa: N801 - it is used like a function
    """Iterates with `async for`, for items that take a millisecond at most. Unlike a generator, it needs no closing."""

    def __init__(self, items: Iterable[T]) -> None:
        self._items = enumerate(items, 1)

    def __aiter__(self) -> in_turns[T]:
        return self

    async def __anext__(self) -> T:
        for count, item in self._items:
            if count % ITEMS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
            return item
        raise StopAsyncIteration
