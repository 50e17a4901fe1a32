"""Adds to the old server's listing the keys that it serves but does not list (see minio.drives).

Idea: hints come from MinIO's files, from the operator's list, and from the notes of earlier runs, since a key can become
hidden after it was copied. A HEAD turns each hint into the rows that a listing would have had. From there on a hidden key is
like any other.

Invariant: only a 404 says that a hinted key or version is gone.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from pathlib import Path
from typing import Any, Final

from proxy.migration.history import SourceRow
from proxy.s3.errors import S3Error
from proxy.s3.request.names import check_key
from proxy.store.version_names import NULL, parse_id
from ringstead.commands.imports.compare import CopiedVersion, Row
from ringstead.commands.imports.endpoints import Endpoint, S3Failure, read_text
from ringstead.commands.imports.minio.drives import parents
from ringstead.errors import UsageError
from storage_node.timestamp import microseconds

KeyList = Mapping[str, Mapping[str, Sequence[str]]]
"""Ids of versions by bucket and key."""
LIST_BYTES_MAX: Final = 256 * 1024**2


def read_key_list(file: Path) -> KeyList:
    """Lines of BUCKET/KEY, with a tab and a version id if that is known. Raises UsageError."""
    if file.stat().st_size > LIST_BYTES_MAX:
        raise UsageError(f"{file} is larger than 256 MiB; split it, and run the import with each piece")
    found: dict[str, dict[str, list[str]]] = {}
    for number, line in enumerate(read_text(file).replace("\r\n", "\n").replace("\r", "\n").split("\n"), 1):
        if not line.strip() or line.startswith("#"):
            continue
        path, _, version = line.lstrip().removeprefix("s3://").partition("\t")
        bucket, _, key = path.partition("/")
        if not bucket or not key or not {".", ".."}.isdisjoint(path.split("/")):
            raise UsageError(f"{file}, line {number}: write BUCKET/KEY, without . or .. as a segment")
        try:
            check_key(key.encode())
        except S3Error as error:
            raise UsageError(f"{file}, line {number}: a key has at most 1,024 bytes and no NUL") from error
        found.setdefault(bucket, {}).setdefault(key, []).extend(version.split())
    return found


def with_hidden(
    listed: Iterable[Row], hinted: Iterable[str], noted: Iterable[str], probe: Callable[[str], Iterable[Row]]
) -> Iterator[Row]:
    """The listing, with what `probe` finds for hinted keys, and for noted keys below a listed one. All are sorted."""
    streams: list[Iterable[tuple[str, Row | bool]]] = [
        ((row.key, row) for row in listed),
        ((key, True) for key in hinted),
        ((key, False) for key in noted),
    ]
    prefixes: set[str] = set()
    for key, group in groupby(heapq.merge(*streams, key=lambda pair: pair[0]), lambda pair: pair[0]):
        found = [item for _, item in group]
        prefixes = {prefix for prefix in prefixes if key.startswith(prefix)}
        if rows := [item for item in found if not isinstance(item, bool)]:
            prefixes.add(key)
            yield from rows
        elif any(found) or not prefixes.isdisjoint(parents(key)):
            yield from probe(key)


def noted_times(notes: Iterable[CopiedVersion]) -> dict[str, int]:
    """The source's ids of versions that were copied, with their times in microseconds."""
    times = {}
    for note in sorted(notes, key=lambda note: note.version_id):
        name, *of_null = note.identity.split(" ")
        times[name] = int(of_null[0]) if of_null else microseconds(parse_id(note.version_id))
    return times


def head_row(source: Endpoint, bucket: str, key: str, version: str = "") -> SourceRow | None:
    """A version, or the current one, as far as a HEAD tells: a delete marker has no time. Raises S3Failure."""
    asked: dict[str, Any] = {"VersionId": version} if version else {}
    try:
        answer = source.ask("head_object", Bucket=bucket, Key=key, **asked)
    except S3Failure as error:
        name = version or error.headers.get("x-amz-version-id", NULL)
        if error.headers.get("x-amz-delete-marker") == "true":
            return SourceRow(key, name, 0, delete_marker=True)
        if error.status == 404:
            return None
        if error.forbids:
            return SourceRow(key, name, 0)  # the attempt to copy it reports why
        raise
    modified_us = int(answer["LastModified"].timestamp()) * 1_000_000
    name = version or answer.get("VersionId") or NULL
    return SourceRow(key, name, modified_us, answer["ETag"].strip('"'), answer["ContentLength"])


def head_history(source: Endpoint, bucket: str, key: str, times: Mapping[str, int]) -> list[SourceRow]:
    """The current version of a key and those of the hinted ones that exist, the newest first. Raises S3Failure."""
    current = head_row(source, bucket, key)
    rows = [] if current is None else [replace(current, latest=True)]
    others = [name for name in {**times, NULL: 0} if current is None or name != current.version_id]
    rows += filter(None, (head_row(source, bucket, key, name) for name in others))
    for index, row in enumerate(rows):
        exact_us = times.get(row.version_id, 0)
        if row.modified_us in (0, exact_us - exact_us % 1_000_000):  # else the null version was overwritten
            rows[index] = replace(row, modified_us=exact_us)
    return sorted(rows, key=lambda row: (not row.latest, -row.modified_us))
