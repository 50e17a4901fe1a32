"""The committed record of each suite's last pass at each size. One line is one pass, so that branches merge."""

from __future__ import annotations

import fcntl
import os
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from tests.suites.definitions import Size, SuitesError

RECORD_FILE = Path(".ci/passes.toml")
_HEADER = "# The last pass of each suite at each size. Only a run of the suite writes here: see CONTRIBUTING.md.\n"


@dataclass(frozen=True)
class Pass:
    date: datetime
    digest: str
    """The suite's digest for the usual size, whatever size has passed."""
    seconds: int
    passed: int
    skipped: int
    commit: str = ""
    """The last commit when the run began. Only the digests decide whether a pass counts. Old lines have none."""
    full_digest: str = ""
    """The suite's digest for the full size, if that size has passed. Old lines have none."""

    def digest_at(self, size: Size) -> str:
        """Return the digest with which this pass counts for a size."""
        if size is Size.FULL and self.full_digest:
            return self.full_digest
        return self.digest


Record = dict[tuple[str, Size], Pass]


def counting_for(size: Size) -> tuple[Size, ...]:
    """The sizes at which a pass also counts for this one."""
    return tuple(Size) if size is Size.USUAL else (Size.FULL,)


def read_record() -> Record:
    try:
        table = tomllib.loads(RECORD_FILE.read_text()) if RECORD_FILE.exists() else {}
        return {(name, Size(size)): Pass(**keys) for name, sizes in table.items() for size, keys in sizes.items()}
    except (ValueError, TypeError, AttributeError) as error:
        raise SuitesError(f"{RECORD_FILE} is not valid; after a merge, keep each suite's newer line: {error}") from None


@contextmanager
def changing_record() -> Iterator[Record]:
    """The record, to be changed in place. Runs that overlap take turns, and a killed run leaves a whole file."""
    folder = os.open(RECORD_FILE.parent, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        record = read_record()
        yield record
        lines = (_line(name, size, last) for (name, size), last in sorted(record.items()))
        new = RECORD_FILE.with_suffix(".new")
        new.write_text(_HEADER + "".join(lines))
        new.replace(RECORD_FILE)
    finally:
        os.close(folder)


def _line(name: str, size: Size, last: Pass) -> str:
    texts = {"commit": last.commit, "digest": last.digest, "full_digest": last.full_digest}
    numbers = {"seconds": last.seconds, "passed": last.passed, "skipped": last.skipped}
    pairs = [f"date = {last.date:%Y-%m-%dT%H:%M:%SZ}"]
    pairs += [f'{key} = "{text}"' for key, text in texts.items() if text]
    pairs += [f"{key} = {number}" for key, number in numbers.items()]
    return f"{name}.{size} = {{ {', '.join(pairs)} }}\n"
