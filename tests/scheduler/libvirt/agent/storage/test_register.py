"""Disk Paxos under seeded histories: hosts interleave, stall and die at any block, and sectors go bad."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest
import trio
import trio.testing

from scheduler.libvirt.agent.files import Unreadable
from scheduler.libvirt.agent.storage.iscsi.register import SEATS, SLOT_BYTES, SLOTS, Register
from tests.support.sizes import full_size_only

BLOCK_BYTES = 512


class Died(Exception):
    """The host's process was killed."""


@dataclass
class MemoryLun:
    """Each block is read or written at its own moment. `risk` is that of a crash at each write."""

    chance: random.Random
    blocks: dict[int, bytes] = field(default_factory=dict)
    risk: float = 0.0
    name: str = "the LUN"
    block_bytes: int = BLOCK_BYTES

    async def _delay(self) -> None:
        await trio.sleep(self.chance.expovariate(1000) + (self.chance.random() < 0.02) * self.chance.random())

    async def read(self, offset: int, length: int) -> bytes:
        data = bytearray(length)
        await self._delay()
        for start in sorted(start for start in self.blocks if offset <= start < offset + length):
            data[start - offset : start - offset + BLOCK_BYTES] = self.blocks[start]
            await self._delay()
        return bytes(data)

    async def write(self, offset: int, data: bytes) -> None:
        for start in range(0, len(data), BLOCK_BYTES):
            await self._delay()
            if self.chance.random() < self.risk:
                raise Died
            self.blocks[offset + start] = data[start : start + BLOCK_BYTES].ljust(BLOCK_BYTES, b"\0")


async def history(seed: int) -> None:
    """Three hosts append words to the value. All start at the same seat."""
    chance = random.Random(seed)
    lun, acknowledged, refused, seen = MemoryLun(chance, risk=0.01), [], [], []

    async def host(name: bytes) -> None:
        for count in range(8):
            access, word = Register(lun, name.rjust(16, b"\0"), chance), b"%s%d" % (name, count)
            try:
                known = list(acknowledged)
                value, version = await access.load()
                seen.append(value)
                assert set(known) <= set(value.split()), "a read has missed an acknowledged change"
                (acknowledged if await access.store(value + word + b" ", version) else refused).append(word)
            except Died:
                await trio.sleep(chance.random())

    async with trio.open_nursery() as nursery:
        for name in (b"a", b"b", b"c"):
            nursery.start_soon(host, name)
    lun.risk = 0
    await (last := Register(lun, bytes(16), chance)).settle()
    value, _ = await last.load()
    words = value.split()
    assert acknowledged
    assert set(acknowledged) <= set(words), "a change was lost"
    assert not set(refused) & set(words), "a refused change took effect"
    assert len(words) == len(set(words))
    assert all(value.startswith(each) for each in seen), "a value was read and then undone"


def run(seed: int) -> None:
    trio.run(history, seed, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(6), pytest.param(range(6, 60), marks=full_size_only)])
def test_no_change_is_lost_doubled_or_undone(seeds: range) -> None:
    """And a change that was refused never appears."""
    for seed in seeds:
        print("seed", seed)
        run(seed)


def test_the_histories_find_a_host_that_does_not_give_way(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the second reading of the seats, changes are lost."""
    monkeypatch.setattr(Register, "_unless_outbid", lambda self, ballot: self._seats())
    with pytest.raises((AssertionError, ExceptionGroup)):
        [run(seed) for seed in range(20)]


@pytest.mark.parametrize("areas", [SEATS, SLOTS])
async def test_one_damaged_copy_is_survived_and_two_are_refused(areas: tuple[int, int], autojump_clock: object) -> None:
    """Damage never makes the register look empty or older."""
    lun = MemoryLun(random.Random(1))
    writer = Register(lun, bytes(16))
    for value in (b"old", b"new"):
        assert await writer.store(value, (await writer.load())[1])
    starts = [area + (areas is SLOTS) * (await writer.load())[1].slot * SLOT_BYTES for area in areas]
    for start in starts:
        whole, lun.blocks[start] = lun.blocks[start], b"\xee" * BLOCK_BYTES
        assert (await Register(lun, bytes(16)).load())[0] == b"new"
        lun.blocks[start] = whole
    lun.blocks |= dict.fromkeys(starts, b"\xee" * BLOCK_BYTES)
    with pytest.raises(Unreadable):
        await Register(lun, bytes(16)).load()
