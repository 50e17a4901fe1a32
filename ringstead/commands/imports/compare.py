"""What to do with each name: source, Ringstead and the last import, held against each other.

Problem: an import is repeated, after an interruption and for a last time when clients switch. Meanwhile clients write to
either server. Comparing the two listings alone cannot tell what changed where, and comparing times loses changes: an object
that is overwritten at the source while it is being copied is older there than its copy here.

Idea: a merge of three. `Copied` remembers what was copied, as the source and as Ringstead named it. What still has these
names is unchanged, on that side. No clock is involved.

Versions are simpler: they never change, and each has an id in Ringstead that follows from the source's listing.

Invariants:
- Nothing that a client wrote to or deleted from Ringstead is replaced, brought back or deleted, unless `overwrite` says so.
- Without any memory (the file was lost) the same holds; equal objects are recognized by etag and size.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import TypeVar

from proxy.migration.history import SourceRow, stamped
from proxy.store.version_names import NULL, parse_id
from ringstead.errors import RingsteadError


@dataclass(frozen=True, slots=True)
class Listed:
    """An object in a listing."""

    key: str
    etag: str
    size_bytes: int
    modified_s: int


@dataclass(frozen=True, slots=True)
class Copied:
    """What the import did with a key the last time."""

    key: str
    source_etag: str
    source_modified_s: int
    """The time of the version that was copied, or that was being copied when the import ended."""
    etag: str | None
    """The ETag of the last complete copy here."""
    complete: bool
    """The copy of that version was completed."""


class KeyVerdict(Enum):
    """What to do with a key."""

    SAME = "there already"
    COPY = "to copy"
    KEPT = "changed or deleted in Ringstead since it was copied"
    CONFLICT = "differs from the source, and the import did not write it"
    GONE = "deleted at the source"
    OTHER = "only in Ringstead"
    OBSOLETE = "to remove before its key is copied (see `undo`)"


@dataclass(frozen=True, slots=True)
class CopiedVersion:
    """A version that is, or was, in Ringstead."""

    identity: str
    """At the source (`SourceRow.identity`)."""
    version_id: str
    etag: str
    locks: str = ""
    """The source's, when they were last verified (`Locks.note`)."""


@dataclass(frozen=True, slots=True)
class Step:
    """What to do with one object or version."""

    verdict: KeyVerdict
    source: Listed | None
    here: Listed | None
    version: SourceRow | None = None
    """The source's version; None without versions."""
    here_id: str = ""
    """The id of the version in Ringstead."""
    note: Copied | CopiedVersion | None = None
    receipt: str = ""
    """If a lifecycle rule has deleted the copy: what identifies that deletion."""
    replaces_plain: bool = False
    """It takes the place of a copy from before the bucket had versions (see `plain_copies`)."""

    @property
    def undoes_rule(self) -> bool:
        """Whether it restores what a lifecycle rule deleted, or removes a rule's delete marker."""
        return bool(self.receipt) or (
            self.verdict is KeyVerdict.OBSOLETE and self.here is not None and not self.here.etag
        )


Row = TypeVar("Row", Listed, SourceRow)


def decide_versions(
    source: Sequence[SourceRow], here: Sequence[SourceRow], notes: Sequence[CopiedVersion], overwrite: bool = False
) -> list[Step]:
    """What to do with the versions of one key: first the source's, newest first, then those that only Ringstead has."""
    noted = {note.identity: note for note in notes}
    stored = {row.version_id: row for row in here}
    plain = {row.version_id for row in source}
    plain = {NULL} & plain or plain  # which of them an import without versions may have copied
    steps = []
    for row in stamped(source, {note.identity: parse_id(note.version_id) for note in notes}):
        note, copy = noted.pop(row.identity, None), stored.pop(row.new_id, None)
        if copy is None and NULL in stored and row.version_id in plain and _holds(stored[NULL], row, note):
            copy = stored.pop(NULL)  # copied before the bucket had versions
        if copy is None:
            steps.append(
                Step(
                    KeyVerdict.KEPT if note and not overwrite else KeyVerdict.COPY,
                    _listed(row),
                    None,
                    row,
                    row.new_id,
                    note,
                )
            )
            continue
        equal = (copy.delete_marker, copy.size_bytes) == (row.delete_marker, row.size_bytes)
        equal = equal and (note is None or copy.etag in (row.etag, note.etag))  # an etag that is no MD5 changes
        steps.append(
            Step(
                KeyVerdict.SAME if equal else KeyVerdict.CONFLICT,
                _listed(row),
                _listed(copy),
                row,
                copy.version_id,
                note,
            )
        )
    gone = {note.version_id for note in noted.values()}
    return steps + [
        Step(KeyVerdict.GONE if name in gone else KeyVerdict.OTHER, None, _listed(copy), None, name)
        for name, copy in stored.items()
    ]


def _holds(null: SourceRow, row: SourceRow, note: CopiedVersion | None) -> bool:
    return not null.delete_marker and null.etag in (row.etag, note and note.etag)


def plain_notes(source: Sequence[SourceRow], copied: Copied | None) -> list[CopiedVersion]:
    """The note from before the bucket had versions, as a note on the source's null version."""
    if copied is None or not copied.complete:
        return []
    return [
        CopiedVersion(row.identity, row.new_id, copied.etag or "")
        for row in stamped(source)
        if row.version_id == NULL and _is_version(_listed(row), copied)
    ]


def _listed(row: SourceRow) -> Listed:
    return Listed(row.key, row.etag, row.size_bytes, row.modified_us // 1_000_000)


def decide(source: Listed | None, here: Listed | None, copied: Copied | None, overwrite: bool = False) -> KeyVerdict:
    """What to do with a key, from what is known of it. At least one of the three is there."""
    if source is None:
        return (
            KeyVerdict.GONE if here is not None and copied is not None and _is_ours(here, copied) else KeyVerdict.OTHER
        )
    if here is None:
        unchanged = copied is not None and copied.complete and _is_version(source, copied)
        return KeyVerdict.KEPT if unchanged and not overwrite else KeyVerdict.COPY
    equal = here.etag == source.etag and here.size_bytes == source.size_bytes
    if copied is None:
        return KeyVerdict.SAME if equal else KeyVerdict.COPY if overwrite else KeyVerdict.CONFLICT
    ours = _is_ours(here, copied)
    if not _is_version(source, copied):
        return KeyVerdict.COPY if ours or overwrite else KeyVerdict.CONFLICT
    if copied.complete:
        if here.etag == copied.etag and here.size_bytes == source.size_bytes:
            return KeyVerdict.SAME
        return KeyVerdict.COPY if overwrite else KeyVerdict.KEPT
    if copied.etag is None and equal:
        return KeyVerdict.SAME  # the import ended between the copy and the note that it was complete
    return KeyVerdict.COPY if ours or overwrite else KeyVerdict.CONFLICT


def _is_version(source: Listed, copied: Copied) -> bool:
    return (source.etag, source.modified_s) == (copied.source_etag, copied.source_modified_s)


def _is_ours(here: Listed, copied: Copied) -> bool:
    """The import wrote it. An interrupted copy of the newer version may have been completed."""
    return here.etag in (copied.etag, copied.source_etag)


def joined(
    source: Iterable[Listed], here: Iterable[Listed], copied: Iterable[Copied]
) -> Iterator[tuple[Listed | None, Listed | None, Copied | None]]:
    """Three sorted streams as one: for each key what each of them knows. Holds a row of each."""
    streams: list[Iterator[Listed | Copied]] = [iter(source), iter(here), iter(copied)]
    heads = [next(stream, None) for stream in streams]
    while present := [head.key for head in heads if head is not None]:
        key = min(present)
        found = [head if head is not None and head.key == key else None for head in heads]
        yield found[0], found[1], found[2]  # type: ignore[misc]
        for index, row in enumerate(found):
            if row is not None:
                heads[index] = next(streams[index], None)


def in_order(rows: Iterable[Row], server: str) -> Iterator[Row]:
    """The rows, as long as their keys ascend. Raises RingsteadError: comparing needs sorted listings."""
    before = ""
    for row in rows:
        if row.key < before or (row.key == before and isinstance(row, Listed)):
            raise RingsteadError(
                f"{server} does not list its objects in the order of their names: {row.key!r} is out of order"
            )
        before = row.key
        yield row
