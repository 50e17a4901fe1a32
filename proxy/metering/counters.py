"""Requests and traffic by account, counted where they survive the process.

Problem: a write for each request would halve the request rate, and counters in memory are lost with kill -9.

Idea: the counters are a mapped file, so counting is three additions and the kernel keeps the result. Each process starts a
new file every hour, under a name that is never used again. Counters only grow, so a file can be published any number of
times.

A file is an array of slots: an account's name, padded with NUL, and four 64-bit numbers. Its writer holds a lock on it.

Invariant: a file that nobody has locked is final.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import re
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import structlog

log = structlog.get_logger("proxy.metering")

HOUR_S: Final = 3600
SLOT_COUNT: Final = 128
"""In one file. A process that serves more accounts in an hour starts another."""
NAME_BYTES: Final = 264
_SLOT: Final = struct.Struct(f"={NAME_BYTES}s4Q")
_FILE: Final = re.compile(r"([0-9]+)-([0-9a-f]+)\.usage1")
"""The hour since 1970, a random ID, and the format's number."""
_READS: Final = frozenset({"GET", "HEAD"})


class Traffic(NamedTuple):
    """Requests, and their bytes on the wire with the HTTP heads."""

    writes: int = 0
    reads: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0


class Counts(NamedTuple):
    """What one file holds."""

    hour: int
    id: str
    by_account: dict[str, Traffic]
    is_final: bool


class Counters:
    """The counters of one process, in a folder that the processes of a machine share."""

    def __init__(
        self, folder: Path, clock: Callable[[], float] = time.time, random_bytes: Callable[[int], bytes] = os.urandom
    ) -> None:
        self._folder = folder
        self._clock = clock
        self._random_bytes = random_bytes
        self._hour = 0
        self._slots: dict[str, memoryview] = {}
        self._maps: dict[str, mmap.mmap] = {}
        self._unfiled: dict[str, tuple[int, mmap.mmap]] = {}
        """By ID: counters for which the disk had no room."""

    def count(self, account: str, method: str, received_bytes: int, sent_bytes: int) -> None:
        """Count one request. This is on the hot path."""
        try:
            slot = self._slots[account]
        except KeyError:
            slot = self._new_slot(account)
        slot[method in _READS] += 1
        slot[2] += received_bytes
        slot[3] += sent_bytes

    def follow_clock(self) -> float:
        """Close the files of an hour that is over; -> the seconds until this is due again."""
        hour, past_s = divmod(self._clock(), HOUR_S)
        if hour != self._hour:
            self.close()
        return HOUR_S - past_s

    def close(self) -> None:
        """Make this process's files final. A mapping, and with it the lock, ends with its last reference."""
        self._slots.clear()
        self._maps.clear()

    def all(self) -> Iterator[Counts]:
        """What all processes of this machine have counted and not yet forgotten."""
        for name, (hour, memory) in list(self._unfiled.items()):
            yield Counts(hour, name, _parse(memory[:]), name not in self._maps)
        for path in self._folder.glob("*.usage1"):
            with suppress(FileNotFoundError):
                if match := _FILE.fullmatch(path.name):
                    yield Counts(int(match[1]), match[2], *_read(path))

    def owns(self, counts: Counts) -> bool:
        """Whether this process still writes to them."""
        return counts.id in self._maps

    def forget(self, counts: Counts) -> None:
        """Remove a final file that is published."""
        self._unfiled.pop(counts.id, None)
        self._path(counts.hour, counts.id).unlink(missing_ok=True)

    def _path(self, hour: int, name: str) -> Path:
        return self._folder / f"{hour}-{name}.usage1"

    def _new_slot(self, account: str) -> memoryview:
        if not self._slots:
            self._hour = int(self._clock() // HOUR_S)
        start = len(self._slots) % SLOT_COUNT * _SLOT.size
        if not start:
            name = self._random_bytes(8).hex()
            self._maps[name] = self._new_map(name)
        memory = next(reversed(self._maps.values()))
        _SLOT.pack_into(memory, start, account.encode(errors="replace"), 0, 0, 0, 0)
        slot = self._slots[account] = memoryview(memory)[start + NAME_BYTES : start + _SLOT.size].cast("Q")
        return slot

    def _new_map(self, name: str) -> mmap.mmap:
        size_bytes = SLOT_COUNT * _SLOT.size
        path = self._path(self._hour, name)
        unlocked = path.with_suffix(".new")
        try:
            with unlocked.open("x+b") as file:
                fcntl.flock(file, fcntl.LOCK_EX)
                os.posix_fallocate(file.fileno(), 0, size_bytes)
                unlocked.rename(path)
                return mmap.mmap(file.fileno(), size_bytes)
        except OSError as error:
            log.warning("usage is counted in memory, where a crash loses up to a minute", reason=str(error))
            with suppress(OSError):
                unlocked.unlink()
            memory = mmap.mmap(-1, size_bytes)
            self._unfiled[name] = (self._hour, memory)
            return memory


def _read(path: Path) -> tuple[dict[str, Traffic], bool]:
    with path.open("rb") as file:
        is_final = False
        with suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            is_final = True
        return _parse(file.read()), is_final


def _parse(content: bytes) -> dict[str, Traffic]:
    slots = _SLOT.iter_unpack(content[: len(content) - len(content) % _SLOT.size])
    return {name.rstrip(b"\0").decode(errors="replace"): Traffic(*numbers) for name, *numbers in slots if any(numbers)}
