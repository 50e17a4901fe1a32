"""Runs the requests of a transfer side by side. The first error is raised as itself, not in a group."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing
from typing import Final, TypeVar

import trio

T = TypeVar("T")
R = TypeVar("R")

BLOCKS_AT_ONCE: Final = 8
"""Hides the store's latency, and bounds the memory of a transfer."""


def batches(items: Sequence[T]) -> Iterable[Sequence[T]]:
    """Split the items into batches of the size that a transfer works on at once."""
    return (items[start : start + BLOCKS_AT_ONCE] for start in range(0, len(items), BLOCKS_AT_ONCE))


async def gather(work: Callable[[T], Awaitable[R]], items: Sequence[T]) -> list[R]:
    """Work on all items at once, and return the results in order. An error is raised once all have ended."""
    results: dict[int, R] = {}
    errors: list[Exception] = []

    async def run(position: int) -> None:
        try:
            results[position] = await work(items[position])
        except Exception as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for position in range(len(items)):
            nursery.start_soon(run, position)
    if errors:
        raise errors[0]
    return [results[position] for position in range(len(items))]


async def for_each(work: Callable[[T], Awaitable[object]], items: Iterable[T] | AsyncGenerator[T]) -> None:
    """Work on each item, on BLOCKS_AT_ONCE of them at a time. After an error no further one is begun."""
    slots = trio.Semaphore(BLOCKS_AT_ONCE)
    errors: list[Exception] = []

    async def run(item: T) -> None:
        try:
            await work(item)
        except Exception as error:
            errors.append(error)
        finally:
            slots.release()

    async with trio.open_nursery() as nursery:
        try:
            async with aclosing(items if isinstance(items, AsyncGenerator) else _generate(items)) as source:
                async for item in source:
                    await slots.acquire()
                    if errors:
                        break
                    nursery.start_soon(run, item)
        except Exception as error:
            errors.append(error)
    if errors:
        raise errors[0]


async def _generate(items: Iterable[T]) -> AsyncGenerator[T]:
    for item in items:
        yield item
