"""What to do with one name, from the rows that both servers list for it and the notes of earlier runs.

Problem: a POST changes an object in Swift but not its ETag, and a manifest's hash differs from server to server. And
Swift's current version need not be the newest, while Ringstead's always is.

Idea: a copy keeps its source's time, which every change in Swift renews, so the time alone says which state an object is in.
A client's write to Ringstead has the time of the present. A version keeps its id, which is its time. Where Swift shows an
older version or none as current, a copy of that version or a delete marker is put on top.

Invariants: pure; a listing that is older than the copy is not a change.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from proxy.store.version_names import NULL, id_of
from proxy.store.writes.archives import SWIFT_MARKER_TYPE
from ringstead.commands.imports.compare import Copied, CopiedVersion, KeyVerdict, Listed, decide
from storage_node.timestamp import from_microseconds

TICK_US: Final = 10
"""The precision of Swift's times."""


@dataclass(frozen=True, slots=True)
class Row:
    """An object, a version or a delete marker in a listing."""

    key: str
    modified_us: int
    version_id: str = ""
    """On its own server; empty in a listing without versions."""
    written_us: int = 0
    """What orders a version, and is its id in Ringstead."""
    etag: str = ""
    size_bytes: int = 0
    """What has to be transferred: nothing for a manifest."""
    marker: bool = False
    latest: bool = False
    refers: bool = False
    """It is known to be a manifest or a symlink."""

    @property
    def identity(self) -> str:
        """A version's timestamp in Ringstead, as the notes and the import's header have it."""
        return timestamp_text(self.written_us)

    @property
    def state(self) -> str:
        """Changes with its metadata, and when it stops being current, which ends its expiry."""
        return f"{self.modified_us}{'+' if self.latest else ''}"


@dataclass(frozen=True, slots=True)
class Step:
    """What to do with one object or version."""

    verdict: KeyVerdict
    source: Row | None
    here: Row | None
    note: Copied | CopiedVersion | None = None
    versioned: bool = False

    @property
    def row(self) -> Row:
        """The source's, else Ringstead's."""
        row = self.source or self.here
        assert row is not None
        return row

    @property
    def transfer_bytes(self) -> int:
        """What a copy is expected to send: nothing where only metadata has changed."""
        return 0 if self.here is not None and self.here.etag == self.row.etag else self.row.size_bytes

    @property
    def noted_digest(self) -> str:
        """The digest of a version's metadata as it was copied."""
        return self.note.etag.partition(" ")[2] if isinstance(self.note, CopiedVersion) else ""


def row_of(item: Mapping[str, Any]) -> Row:
    """A row of a JSON listing. Raises ValueError, KeyError, TypeError."""
    since = datetime.fromisoformat(item["last_modified"]).replace(tzinfo=UTC) - datetime.fromtimestamp(0, UTC)
    modified_us = since // timedelta(microseconds=TICK_US) * TICK_US
    version_id = item.get("version_id", "")
    refers = "slo_etag" in item or "symlink_path" in item
    return Row(
        item["name"],
        modified_us,
        version_id,
        modified_us if version_id in ("", NULL) else parse_time(version_id),
        str(item["hash"]),
        0 if refers else int(item["bytes"]),
        marker=bool(version_id) and item["content_type"] == SWIFT_MARKER_TYPE,
        latest=bool(item.get("is_latest", True)),
        refers=refers,
    )


def parse_time(text: str) -> int:
    """Microseconds, from a version id or X-Timestamp. Raises ValueError."""
    seconds, _, fraction = text.partition("_")[0].partition(".")
    return int(seconds) * 1_000_000 + int(fraction[:5].ljust(5, "0")) * TICK_US


def time_text(us: int) -> str:
    """The reverse of `parse_time`."""
    return f"{us // 1_000_000}.{us % 1_000_000 // TICK_US:05d}"


def timestamp_text(us: int) -> str:
    """A time as the import's header has it."""
    return id_of(from_microseconds(us, 0))


def listed(key: str, modified_us: int) -> Listed:
    """An object for `compare.decide` and the notes, to which its time is its etag."""
    return Listed(key, str(modified_us), 0, modified_us // 1_000_000)


def version_note(row: Row, digest: str) -> CopiedVersion:
    """The note on a version of the source that was copied with metadata of that digest."""
    return CopiedVersion(row.identity, time_text(row.written_us), f"{row.state} {digest}")


def newest_first(rows: Sequence[Row]) -> list[Row]:
    """A name's versions, each once: a stale listing may still show a null version that has got an id since."""
    by_time = {row.written_us: row for row in sorted(rows, key=lambda row: row.version_id != NULL)}
    return sorted(by_time.values(), key=lambda row: -row.written_us)


def is_usual(rows: Sequence[Row]) -> bool:
    """The listing says that the newest version is the current one, and no other."""
    return rows[0].latest and not any(row.latest for row in rows[1:])


def marker_above(newest: Row) -> Row:
    """The delete marker that says that no version is current."""
    above_us = newest.written_us + TICK_US
    return Row(newest.key, above_us, "", above_us, marker=True, latest=True)


def with_current(rows: Sequence[Row], version_id: str | None, since_us: int) -> list[Row]:
    """The versions with that one on top which has been current since that time; None: none is."""
    newest, older = rows[0], [replace(row, latest=False) for row in rows]
    if version_id is None and not newest.marker:
        return [marker_above(newest), *older]
    if current := next((row for row in rows[1:] if row.version_id == version_id), None):
        return [replace(current, written_us=max(newest.written_us + TICK_US, since_us), latest=True), *older]
    return [replace(newest, latest=True), *older[1:]]


def object_step(source: Row | None, here: Row | None, note: Copied | None, overwrite: bool) -> Step:
    """What to do with an object without versions."""
    noted_us = int(note.source_etag) if note else 0
    there = listed(source.key, max(source.modified_us, noted_us)) if source else None
    verdict = decide(there, listed(here.key, here.modified_us) if here else None, note, overwrite)
    if verdict is KeyVerdict.SAME and note is not None and not note.complete:
        verdict = KeyVerdict.COPY  # it was written, but not read back
    return Step(verdict, source, here, note)


def version_steps(
    source: Sequence[Row], here: Sequence[Row], notes: Sequence[CopiedVersion], plain: Copied | None, overwrite: bool
) -> list[Step]:
    """What to do with a name's versions: the source's, newest first, then those that only Ringstead has.

    `plain`: the note on a copy from before there were versions.
    """
    null = next((row for row in here if row.version_id == NULL), None)
    if len(source) == 1 and source[0].version_id in ("", NULL) and not notes:
        unversioned = object_step(source[0], null, plain, overwrite)
        if unversioned.verdict in (KeyVerdict.SAME, KeyVerdict.KEPT):
            return [unversioned, *(Step(KeyVerdict.OTHER, None, row, None, True) for row in here if row is not null)]
    noted = {note.identity: note for note in notes}
    stored = {row.version_id: row for row in here if row is not null}
    steps = []
    for row in source:
        note, copy = noted.pop(row.identity, None), stored.pop(time_text(row.written_us), None)
        if copy is None:
            verdict = KeyVerdict.KEPT if note and not overwrite else KeyVerdict.COPY
        elif copy.marker != row.marker:
            verdict = KeyVerdict.CONFLICT
        else:
            same = row.marker or (note is not None and _is_as_noted(row, note))
            verdict = KeyVerdict.SAME if same else KeyVerdict.COPY
        steps.append(Step(verdict, row, copy, note, True))
    for row in stored.values():
        note = noted.get(row.identity) if row.version_id == time_text(row.written_us) else None
        steps.append(Step(KeyVerdict.GONE if note else KeyVerdict.OTHER, None, row, note, True))
    return steps if null is None else [*steps, object_step(None, null, plain, overwrite)]


def _is_as_noted(row: Row, note: CopiedVersion) -> bool:
    state = note.etag.partition(" ")[0]
    return state == row.state or int(state.rstrip("+")) > row.modified_us
