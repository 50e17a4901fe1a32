"""A value on a LUN that any host can replace atomically, with nothing but reads and writes of single blocks.

Problem: hosts die or stall at any point, so none may hold a lock. COMPARE AND WRITE is optional, and tgt lacks it. A SCSI
reservation would stop the guests.

Idea: Disk Paxos (Gafni and Lamport, 2003) on one disk. Each host has a seat, a block that only it writes, and two slots for
values. To replace the value, a host writes to its seat three times, and reads all seats after the first two:

    promise   a ballot higher than any other; it gives way if it then finds a higher one
    accept    the slot with its value; it gives way likewise, and whoever comes next finishes this change first
    decide    readers take the decided value with the highest ballot

A host gets its seat through a splitter (Lamport, "A fast mutual exclusion algorithm", 1987), which has at most one winner.
Seats and slots are kept twice, with checksums.

    1 MiB  seats     2 MiB  their copies     3 and 4 MiB  splitters     5 MiB  slots     69 MiB  their copies

Invariants:
- No host writes a block that another host relies on, so a write that stalls can damage nothing.
- A host's own writes arrive in order: it makes one at a time, and a new session ends its old one (see `Lun`).
"""

from __future__ import annotations

import random
import struct
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Final, Protocol

import trio
import xxhash

from ringstead_common.waiting import backoff_s
from scheduler.drivers.hypervisor import NextSr, Refused, Unreachable
from scheduler.libvirt.agent.files import Unreadable

MIB: Final = 1 << 20
SEAT_COUNT: Final = 256
SLOT_BYTES: Final = 128 << 10
SEATS: Final = (1 * MIB, 2 * MIB)
NAMES, DOORS = 3 * MIB, 4 * MIB
SLOTS: Final = (5 * MIB, 5 * MIB + 2 * SEAT_COUNT * SLOT_BYTES)
END: Final = 5 * MIB + 4 * SEAT_COUNT * SLOT_BYTES
ROUNDS_MAX: Final = 200
BACKOFF_S_MAX: Final = 1.0
_SEAT: Final = struct.Struct(">16sQQ" + "QHIQ" * 2)
_CHANGES: Final = struct.Struct(f">{SEAT_COUNT}Q")
"""Before each value: for each seat, the id of its last change that the value includes."""


class Blocks(Protocol):
    """A LUN. A write of one block is atomic, and each write is durable when it returns."""

    name: str
    block_bytes: int

    async def read(self, offset: int, length: int) -> bytes:
        """Read `length` bytes at the offset. Raises Refused if the blocks are unreadable."""
        ...

    async def write(self, offset: int, data: bytes) -> None:
        """Write at the offset, padded with zeros to whole blocks."""
        ...


@dataclass(frozen=True)
class Version:
    """The slot, length and checksum of a stored value. The first version is the empty value, which needs no slot."""

    slot: int = 0
    length: int = 0
    checksum: int = 0


@dataclass(frozen=True)
class Vote:
    ballot: int = 0
    version: Version = Version()


@dataclass(frozen=True)
class Seat:
    """`serial` counts its writes, and tells the newer of its copies."""

    host: bytes
    serial: int = 0
    promised: int = 0
    accepted: Vote = Vote()
    decided: Vote = Vote()

    def pack(self) -> bytes:
        """The packed seat includes a checksum."""
        votes = (self.accepted, self.decided)
        numbers = [n for v in votes for n in (v.ballot, v.version.slot, v.version.length, v.version.checksum)]
        fields = _SEAT.pack(self.host, self.serial, self.promised, *numbers)
        return fields + xxhash.xxh3_64_digest(fields)

    @classmethod
    def of(cls, block: bytes) -> Seat | None:
        host, serial, promised, *n = _SEAT.unpack_from(block)
        seat = cls(host, serial, promised, Vote(n[0], Version(*n[1:4])), Vote(n[4], Version(*n[5:])))
        return seat if block.startswith(seat.pack()) else None


def last_decided(seats: Mapping[int, Seat]) -> Vote:
    """The vote that readers take."""
    return max((seat.decided for seat in seats.values()), key=lambda vote: vote.ballot, default=Vote())


def undecided(seats: Mapping[int, Seat]) -> Vote | None:
    """A change that may have succeeded, and must be finished before another."""
    last = max((seat.accepted for seat in seats.values()), key=lambda vote: vote.ballot, default=Vote())
    return last if last.ballot > last_decided(seats).ballot else None


class Register:
    """One host's access. That host runs one `store` or `settle` at a time. Methods raise HypervisorError."""

    def __init__(self, lun: Blocks, host: bytes, chance: random.Random | None = None) -> None:
        """Use the register on that LUN as the host with the uuid `host`."""
        self._lun = lun
        self._host = host
        self._chance = chance or random.SystemRandom()
        self._last = Version(), bytes(_CHANGES.size)

    async def load(self) -> tuple[bytes, Version]:
        body, version = await self._current()
        return body[_CHANGES.size :], version

    async def store(self, value: bytes, loaded: Version) -> bool:
        """Replace the value, unless another one has followed `loaded`.

        Return whether it was replaced. After an error, this one may still take effect.
        """
        if _CHANGES.size + len(value) > SLOT_BYTES:
            raise NextSr(f"{self._lun.name} has no room for the records of more disks")
        change_id = self._chance.getrandbits(63) + 1
        for round_count in range(ROUNDS_MAX):
            seats = await self._seats()
            index = await self._seat_index(seats)
            if undecided(seats) is None and last_decided(seats).version != loaded:
                return bool(_CHANGES.unpack_from((await self._current())[0])[index] == change_id)
            if (promised := await self._promise(index, seats)) is not None:
                if (vote := undecided(promised)) is not None:
                    await self._propose(index, promised[index], vote.version)
                elif last_decided(promised).version == loaded and (old := await self._body(loaded)) is not None:
                    version = await self._write_slot(index, loaded, _with_change(old, index, change_id) + value)
                    if await self._propose(index, promised[index], version):
                        return True
            longest_s = backoff_s(round_count + 1, 0.01, BACKOFF_S_MAX)
            await trio.sleep(self._chance.uniform(0, longest_s))
        raise Unreachable(f"too many hosts change the records on {self._lun.name} at once")

    async def settle(self) -> None:
        """Finish the change of a host that has died, so that it does not appear much later."""
        if undecided(seats := await self._seats()) is not None:
            index = await self._seat_index(seats)
            if (promised := await self._promise(index, seats)) is not None and (vote := undecided(promised)):
                await self._propose(index, promised[index], vote.version)

    # ---------------------------------------------------------------------------------------------------------- voting

    async def _promise(self, index: int, seats: Mapping[int, Seat]) -> dict[int, Seat] | None:
        ballot = (max(seat.promised for seat in seats.values()) // SEAT_COUNT + 1) * SEAT_COUNT + index
        await self._write_seat(index, replace(seats[index], promised=ballot))
        return await self._unless_outbid(ballot)

    async def _propose(self, index: int, seat: Seat, version: Version) -> bool:
        seat = await self._write_seat(index, replace(seat, accepted=Vote(seat.promised, version)))
        if await self._unless_outbid(seat.promised) is None:
            return False
        await self._write_seat(index, replace(seat, decided=seat.accepted))
        return True

    async def _unless_outbid(self, ballot: int) -> dict[int, Seat] | None:
        seats = await self._seats()
        return seats if max(seat.promised for seat in seats.values()) == ballot else None

    # ----------------------------------------------------------------------------------------------------------- seats

    async def _seats(self) -> dict[int, Seat]:
        """The seats that are taken. A seat with one empty copy and no whole one was never finished."""
        size = self._lun.block_bytes
        areas, empty, found = [await self._read(start, SEAT_COUNT * size) for start in SEATS], bytes(size), {}
        for index in range(SEAT_COUNT):
            blocks = [area[index * size : (index + 1) * size] for area in areas if area]
            if whole := [seat for block in blocks if block != empty and (seat := Seat.of(block))]:
                found[index] = max(whole, key=lambda seat: seat.serial)
            elif empty not in blocks:
                raise self._damaged()
        return found

    async def _write_seat(self, index: int, seat: Seat) -> Seat:
        seat = replace(seat, serial=seat.serial + 1)
        for start in SEATS:
            await self._lun.write(start + index * self._lun.block_bytes, seat.pack())
        return seat

    async def _seat_index(self, seats: dict[int, Seat]) -> int:
        """A host without a seat wins one, which is added to `seats`. Hosts start at different seats, and rarely meet."""
        for index, seat in seats.items():
            if seat.host == self._host:
                return index
        for step in range(SEAT_COUNT):
            index = (self._host[0] + step) % SEAT_COUNT
            if index not in seats and await self._wins(index):
                seats[index] = await self._write_seat(index, Seat(self._host))
                return index
        raise Refused(f"{self._lun.name} has been used by {SEAT_COUNT} hosts, which is the limit; add another LUN")

    async def _wins(self, index: int) -> bool:
        lun, size = self._lun, self._lun.block_bytes
        await lun.write(NAMES + index * size, self._host)
        if any(await lun.read(DOORS + index * size, size)):
            return False
        await lun.write(DOORS + index * size, b"closed")
        return (await lun.read(NAMES + index * size, size)).startswith(self._host)

    # ----------------------------------------------------------------------------------------------------------- slots

    async def _current(self) -> tuple[bytes, Version]:
        vote = last_decided(await self._seats())
        while (body := await self._body(vote.version)) is None:
            before, vote = vote, last_decided(await self._seats())  # its slot is reused after a later change
            if vote == before:
                raise self._damaged()
        return body, vote.version

    async def _body(self, version: Version) -> bytes | None:
        if version == Version():
            return bytes(_CHANGES.size)
        if version == self._last[0]:
            return self._last[1]
        for start in SLOTS:
            length = version.length + -version.length % self._lun.block_bytes
            body = (await self._read(start + version.slot * SLOT_BYTES, length))[: version.length]
            if xxhash.xxh3_64_intdigest(body) == version.checksum:
                self._last = version, body
                return body
        return None

    async def _write_slot(self, index: int, current: Version, body: bytes) -> Version:
        slot = 2 * index + (current.slot == 2 * index)
        for start in SLOTS:
            await self._lun.write(start + slot * SLOT_BYTES, body)
        return Version(slot, len(body), xxhash.xxh3_64_intdigest(body))

    async def _read(self, offset: int, length: int) -> bytes:
        """Read from the LUN. The result is empty for a bad sector."""
        try:
            return await self._lun.read(offset, length)
        except Refused:
            return b""

    def _damaged(self) -> Unreadable:
        return Unreadable(f"both copies of the records on {self._lun.name} are unreadable; restore the LUN")


def _with_change(body: bytes, index: int, change_id: int) -> bytes:
    changes = list(_CHANGES.unpack_from(body))
    changes[index] = change_id
    return _CHANGES.pack(*changes)
