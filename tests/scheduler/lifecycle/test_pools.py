"""What the controller remembers of a pool when several reads of it overlap."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from scheduler.drivers.hypervisor import PoolInventory
from scheduler.pools.links import PoolLink, Pools
from scheduler.records.types import PoolRecord


class SlowPool:
    """Each read is answered when the test says so, with the read's number as the pool's name."""

    def __init__(self) -> None:
        self.reads: list[trio.Event] = []

    async def inventory(self, *, fresh: bool = False) -> PoolInventory:
        name, answered = str(len(self.reads)), trio.Event()
        self.reads.append(answered)
        await answered.wait()
        return PoolInventory("p", name, "", (), (), (), (), ())


@pytest.mark.parametrize("answer_order", [(0, 1), (1, 0)])
@pytest.mark.parametrize(
    ("fresh", "kept"), [((False, False), "1"), ((False, True), "1"), ((True, False), "0"), ((True, True), "1")]
)
async def test_a_read_is_not_replaced_by_an_older_one(
    fresh: tuple[bool, bool], kept: str, answer_order: tuple[int, int]
) -> None:
    """A read that is not fresh may show the pool as it was before a fresh one that began earlier."""
    pool = SlowPool()
    pools = Pools(lambda _: pool, {"p": PoolLink(PoolRecord("p", "p", "", "", "off", 1, 1, 0.0), pool)})

    async def poll(fresh: bool) -> None:
        await pools.poll("p", fresh=fresh)

    async with trio.open_nursery() as nursery:
        for each in fresh:
            nursery.start_soon(poll, each)
            await trio.testing.wait_all_tasks_blocked()
        for number in answer_order:
            pool.reads[number].set()
            await trio.testing.wait_all_tasks_blocked()
        assert pools.seen("p").name == kept
        nursery.start_soon(poll, False)
        await trio.testing.wait_all_tasks_blocked()
        pool.reads[2].set()
    assert pools.seen("p").name == "2"
