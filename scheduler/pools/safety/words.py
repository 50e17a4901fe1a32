"""The words about safety that commands and the console share."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from scheduler.drivers.origins import FetchFacts
    from scheduler.drivers.replication import LostRange

NAMES_MAX: Final = 4
ANSWERS: Final = {True: "yes", False: "no", None: "unknown"}


def fetch_text(fetch: FetchFacts, size_text: Callable[[int], str]) -> str:
    """Say how far a disk has fetched its origin: `40% of backup nightly (4 GiB fetched, 6 GiB left), paused`."""
    amounts = f"{size_text(fetch.fetched_bytes)} fetched"
    if fetch.left_bytes is not None:
        amounts += f", {size_text(fetch.left_bytes)} left"
    text = f"{int(fetch.progress * 100)}% of {fetch.origin.title} ({amounts})"
    if fetch.is_paused:
        text += ", paused"
    return f"{text}; it waits: {fetch.problem}" if fetch.problem else text


def storage_answer(*, copies: int, shared: bool, is_store: bool) -> str:
    if copies > 1:
        return f"yes ({copies} copies)"
    return "yes" if shared else "no (also holds ring copies)" if is_store else "no"


def listed(names: Sequence[str], word: str = "and") -> str:
    """Join names for a sentence: `a`, `a and b`, `a, b, c and 5 more`."""
    shown = [*names[: NAMES_MAX - 1], f"{len(names) - NAMES_MAX + 1:,} more"] if names[NAMES_MAX:] else names
    return f" {word} ".join(filter(None, (", ".join(shown[:-1]), *shown[-1:])))


def named(noun: str, names: Sequence[str], singular: str = "", plural: str = "") -> str:
    """Write a noun with names and a verb that agrees: `server a is`, `servers a and b are`."""
    return (f"{noun} {names[0]} {singular}" if len(names) == 1 else f"{noun}s {listed(names)} {plural}").rstrip()


def counted(count: int, singular: str, plural: str) -> str:
    """Write a count with its noun: `1 copy`, `1,200 copies`."""
    return f"{count:,} {singular if count == 1 else plural}"


def amount(size_bytes: int) -> str:
    """Write a size: `512 bytes`, `4 KiB`, `1.5 GiB`."""
    for unit, shift in (("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)):
        if size_bytes >> shift:
            return f"{size_bytes / (1 << shift):,.1f}".removesuffix(".0") + f" {unit}"
    return f"{size_bytes} bytes"


def utc_minute(time_s: float) -> str:
    """Write a time to the minute: `2026-11-26 19:30 UTC`."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M} UTC"


def lost_text(ranges: Sequence[LostRange]) -> str:
    """Describe lost ranges: `4 KiB at offset 8192 and 512 bytes at offset 65536`.

    Offsets are plain bytes, as `dd` and `debugfs` take them.
    """
    shown = [f"{amount(each.length)} at offset {each.offset}" for each in ranges[: NAMES_MAX - 1]]
    if more := ranges[NAMES_MAX - 1 :]:
        shown.append(counted(len(more), "more range", "more ranges"))
    return listed(shown)


def checksums_text(*, has_checksums: bool, unverified_block_count: int) -> str:
    """Say whether reads of a disk on the ring are verified."""
    answer = "yes" if has_checksums else "not yet"
    if not unverified_block_count:
        return answer
    return f"{answer}; {unverified_text(unverified_block_count)}"


def unverified_text(block_count: int) -> str:
    return f"{counted(block_count, 'block was', 'blocks were')} not confirmed by a second copy"


def copy_problems(problem: str, *, is_full: bool, is_slow: bool, bad_block_count: int, bad_block_s: float) -> str:
    """Say all that is wrong with one copy. `problem` is what its host says."""
    found = [problem] if problem else []
    if is_full and not problem:
        found.append("its file system is full")
    if is_slow:
        found.append("left out, because it is too slow")
    if bad_block_count:
        found.append(f"{counted(bad_block_count, 'bad block', 'bad blocks')}, the last at {utc_minute(bad_block_s)}")
    return "; ".join(found)
