"""Where encrypted backups are kept, a folder or a bucket, and what they are called there.

A name has the cluster's id, a running number and the time. The number orders a cluster's backups, so a wrong clock can't
make an old one look newest.

Invariant: a backup appears under its name whole or not at all.
"""

from __future__ import annotations

import filecmp
import hmac
import os
import re
import shutil
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final, Protocol, TypeVar

import trio

from proxy.s3.xml import document, element
from proxy.sites.client import RemoteClient, field_of
from proxy.sites.errors import RemoteError, SiteError
from proxy.sites.probe import create_target
from proxy.sites.upload import retried
from proxy.store.bucket_settings.settings import ContainerSettings
from ring.durable import sync_directory
from ringstead.control_data.archive import new_file
from ringstead.errors import RingsteadError, UsageError

T = TypeVar("T")

PART_BYTES: Final = 16 * 1024**2
"""S3 allows 10,000 parts, so a backup in a bucket has at most 156 GiB."""
RANGE_BYTES: Final = 4 * 1024**2
"""Below the longest answer that the client takes."""
_ANSWER_S_MAX: Final = 60.0
_NAME_PREFIX: Final = "ringstead-"
_NAME: Final = re.compile(_NAME_PREFIX + r"([0-9a-f]{8})-([0-9]{6,12})-([0-9]{8}T[0-9]{6}Z)\.backup")
_TIME: Final = "%Y%m%dT%H%M%SZ"


class DestinationFailed(RingsteadError):
    """The folder or the remote can't be used now. The message names it."""


@dataclass(frozen=True, slots=True, order=True)
class StoredBackup:
    """A backup as its name describes it."""

    cluster_id: str
    number: int
    time_s: int
    size_bytes: int = 0

    @property
    def name(self) -> str:
        time = datetime.fromtimestamp(self.time_s, UTC).strftime(_TIME)
        return f"{_NAME_PREFIX}{self.cluster_id}-{self.number:06}-{time}.backup"

    @classmethod
    def parse(cls, name: str, size_bytes: int = 0) -> StoredBackup | None:
        """Parse the name of a stored backup; None for any other name."""
        if (found := _NAME.fullmatch(name)) is None:
            return None
        try:
            time = datetime.strptime(found[3], _TIME).replace(tzinfo=UTC)
        except ValueError:
            return None
        parsed = cls(found[1], int(found[2]), int(time.timestamp()), size_bytes)
        return parsed if parsed.name == name else None


def cluster_id(first_key: bytes) -> str:
    """A public name of the cluster that began with this key. Restores and rotations keep it."""
    return hmac.digest(first_key, b"ringstead cluster id", "sha256")[:4].hex()


def newest(backups: Sequence[StoredBackup], place: str) -> StoredBackup:
    """The last backup of the only cluster that has some in that place. Raises UsageError."""
    by_cluster = {one.cluster_id: one for one in sorted(backups)}
    if not by_cluster:
        raise UsageError(f"{place} has no backups of control data; check the path, and that it is mounted")
    if len(by_cluster) > 1:
        names = ", ".join(one.name for one in by_cluster.values())
        raise UsageError(f"{place} has backups of several clusters; add one of these names: {names}")
    return max(backups)


class Destination(Protocol):
    """A place for backups. Methods raise DestinationFailed."""

    async def backups(self) -> list[StoredBackup]:
        """The backups of all clusters."""

    async def put(self, name: str, source: Path) -> None:
        """Store a file durably."""

    async def get(self, name: str, target: Path) -> None:
        """Copy a backup into a file."""

    async def holds(self, name: str, source: Path) -> bool:
        """Read a backup, and say whether it equals this file."""

    async def delete(self, name: str) -> None:
        """Delete a backup, and what an interrupted `put` of it has left. It need not exist."""


class Folder:
    """A `Destination` in this machine's file system."""

    def __init__(self, path: Path) -> None:
        self.path = path

    async def mark(self, cluster: str) -> None:
        """Leave a file by which the cluster tells this folder from an empty mount point."""
        marker = self._marker(cluster)
        if not await self._in_thread(marker.exists):  # another node's user may own it
            await self._in_thread(partial(marker.touch, 0o644))
        await self._in_thread(partial(sync_directory, self.path))

    async def check_mark(self, cluster: str) -> None:
        """Check that `mark` has been called for this very folder. Raises DestinationFailed."""
        with trio.move_on_after(_ANSWER_S_MAX) as waiting:
            is_marked = await self._in_thread(self._marker(cluster).exists)
        if waiting.cancelled_caught:
            raise DestinationFailed(f"{self.path} does not answer")
        if not is_marked:
            raise DestinationFailed(f"{self.path} is not mounted, or has lost its file {self._marker(cluster).name}")

    async def backups(self) -> list[StoredBackup]:
        def scan() -> Iterator[StoredBackup]:
            for path in self.path.iterdir():
                with suppress(FileNotFoundError):
                    if StoredBackup.parse(path.name) and (one := StoredBackup.parse(path.name, path.stat().st_size)):
                        yield one

        return await self._in_thread(lambda: sorted(scan()))

    async def put(self, name: str, source: Path) -> None:
        def copy() -> None:
            with source.open("rb") as original, new_file(self.path / name) as file:
                shutil.copyfileobj(original, file)

        await self._in_thread(copy)

    async def get(self, name: str, target: Path) -> None:
        await self._in_thread(partial(shutil.copyfile, self.path / name, target))

    async def holds(self, name: str, source: Path) -> bool:
        def compare() -> bool:
            with (self.path / name).open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)  # read the disk, not the page cache
            return filecmp.cmp(self.path / name, source, shallow=False)

        return await self._in_thread(compare)

    async def delete(self, name: str) -> None:
        def unlink() -> None:
            for path in (self.path / name, *self.path.glob(f".{name}.*")):
                path.unlink(missing_ok=True)

        await self._in_thread(unlink)

    def _marker(self, cluster: str) -> Path:
        return self.path / f".{_NAME_PREFIX}{cluster}"

    async def _in_thread(self, work: Callable[[], T]) -> T:
        try:
            return await trio.to_thread.run_sync(work, abandon_on_cancel=True)  # a dead NFS server never answers
        except OSError as error:
            raise DestinationFailed(f"{self.path}: {error.strerror or error}") from error


class Bucket:
    """A `Destination` at an S3 server. `prefix` is empty or ends with a slash; `title` names it in messages."""

    def __init__(self, client: RemoteClient, prefix: str, title: str) -> None:
        self._client = client
        self._prefix = prefix
        self._title = title

    async def exists(self) -> bool:
        """Whether the server has the bucket."""
        return (await self._ask(partial(self._client.request, "HEAD", accept=(403, 404)))).status != 404

    async def create(self) -> None:
        """Create the bucket, without versioning."""
        await self._ask(partial(create_target, self._client, ContainerSettings("")))

    async def backups(self) -> list[StoredBackup]:
        async def scan() -> list[StoredBackup]:
            async with aclosing(self._client.rows(self._key(_NAME_PREFIX), versions=False)) as rows:
                found = [StoredBackup.parse(row.key.removeprefix(self._prefix), row.size_bytes) async for row in rows]
            return sorted(filter(None, found))

        return await self._ask(scan)

    async def put(self, name: str, source: Path) -> None:
        if (await trio.Path(source).stat()).st_size <= PART_BYTES:
            body = await trio.Path(source).read_bytes()
            await self._ask(partial(self._client.request, "PUT", self._key(name), body=body))
        else:
            await self._ask(partial(self._put_parts, self._key(name), source))

    async def get(self, name: str, target: Path) -> None:
        with target.open("wb") as file:
            while piece := await self._ask(partial(self._range, name, file.tell())):
                file.write(piece)

    async def holds(self, name: str, source: Path) -> bool:
        with source.open("rb") as file:
            while piece := await self._ask(partial(self._range, name, file.tell())):
                if piece != file.read(len(piece)):
                    return False
            return not file.read(1)

    async def delete(self, name: str) -> None:
        await self._ask(partial(self._client.request, "DELETE", self._key(name), accept=(404,)))

    def _key(self, name: str) -> bytes:
        return (self._prefix + name).encode()

    async def _range(self, name: str, start: int) -> bytes:
        """The next bytes; empty at the end."""
        headers = {"range": f"bytes={start}-{start + RANGE_BYTES - 1}"}
        reply = await self._client.request("GET", self._key(name), headers=headers, accept=(416,))
        if reply.status == 416:
            return b""
        return reply.body if reply.status == 206 else reply.body[start:]

    async def _put_parts(self, key: bytes, source: Path) -> None:
        request = self._client.request
        begun = await request("POST", key, {"uploads": ""})
        query = {"uploadId": field_of(begun, "InitiateMultipartUploadResult", "UploadId")}
        parts: list[str] = []
        try:
            with source.open("rb") as file:
                while body := file.read(PART_BYTES):
                    number = str(len(parts) + 1)
                    reply = await retried(partial(request, "PUT", key, {**query, "partNumber": number}, body=body))
                    etag = reply.headers.get("etag", "")
                    parts.append(f"<Part>{element('PartNumber', number)}{element('ETag', etag)}</Part>")
            await request("POST", key, query, body=document("CompleteMultipartUpload", "".join(parts)))
        except BaseException:
            with trio.move_on_after(2, shield=True), suppress(RemoteError):
                await request("DELETE", key, query)
            raise

    async def _ask(self, question: Callable[[], Awaitable[T]]) -> T:
        try:
            return await retried(question)
        except SiteError as error:
            raise DestinationFailed(f"{self._title}: {error}") from error
