"""The remotes of a cluster, and the buckets that have or had a link to one.

Only administrators give addresses. If a bucket's owner could, any user could make the cluster call addresses behind its
firewall. A remote's keys are encrypted with the cluster key.

Everything is one stored record, so a remote that was removed or closed to a project stays so. A link is entered here before
its bucket names it, and stays while that bucket and the remote exist: a rule that is set again finds its ledger.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass, field, replace
from typing import Final, NamedTuple

import msgpack

from proxy.migration.sources import SourceBucket
from proxy.sites.errors import SiteError
from proxy.store.encryption.sealing import Sealer
from proxy.store.names import RESERVED_ACCOUNT, ObjectName, project_of
from proxy.store.records.stored import StoredRecords
from ringstead_common.messages import short

RECORD: Final = ObjectName(RESERVED_ACCOUNT, b"\x00sites", b"registry")
SEALING_PURPOSE: Final = b"ringstead remotes 1"
REMOTES_MAX: Final = 100
LINKS_MAX: Final = 5000
LINKS_PER_PROJECT_MAX: Final = 1000
NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,63}")
_VERSION: Final = 1


class Remote(NamedTuple):
    """Another S3 server, to which buckets are replicated."""

    name: str
    url: str
    projects: tuple[str, ...]
    """Whose members may replicate to it. Administrators always may."""
    sealed: bytes

    def is_open_to(self, account: str) -> bool:
        """Whether the members of this account's project may use it."""
        return project_of(account) in self.projects


class LinkEntry(NamedTuple):
    """The two ends of a link."""

    account: str
    container: bytes
    created: int
    remote: str
    bucket: str

    @property
    def id(self) -> str:
        """What names the link's tables."""
        return hashlib.sha256(msgpack.packb(self)).hexdigest()[:24]


@dataclass(frozen=True, slots=True)
class Contents:
    """One version of the record."""

    remotes: Mapping[str, Remote] = field(default_factory=dict)
    links: Mapping[str, LinkEntry] = field(default_factory=dict)

    def remote(self, name: str) -> Remote:
        """Return the remote of this name. Raises SiteError."""
        if name not in self.remotes:
            raise SiteError(
                f"there is no remote {short(name)!r}; an administrator adds one with `ringstead remote add`"
            )
        return self.remotes[name]

    def with_remote(self, remote: Remote, projects: set[str]) -> Contents:
        """Return the contents with this remote, open to these projects."""
        return replace(self, remotes={**self.remotes, remote.name: remote._replace(projects=tuple(sorted(projects)))})

    def pack(self) -> bytes:
        packed: bytes = msgpack.packb((_VERSION, list(self.remotes.values()), list(self.links.values())))
        return packed

    @classmethod
    def unpack(cls, data: bytes | None) -> Contents:
        """The reverse; None is an empty record."""
        if data is None:
            return cls()
        _, remotes, links = msgpack.unpackb(data, use_list=False)
        entries = (LinkEntry(*fields) for fields in links)
        return cls({fields[0]: Remote(*fields) for fields in sorted(remotes)}, {entry.id: entry for entry in entries})


class Registry:
    """The record of one cluster. Asynchronous methods raise Unavailable."""

    def __init__(self, records: StoredRecords, sealer: Sealer) -> None:
        self._records = records
        self._sealer = sealer
        self._known = "", Contents()

    async def read(self) -> Contents:
        """Read the registry from a majority."""
        etag, contents = self._known
        record = await self._records.read(RECORD, known_etag=etag)
        if record.etag != etag:
            contents = Contents.unpack(record.data)
            self._known = record.etag, contents
        return contents

    async def change(self, change: Callable[[Contents], Contents]) -> None:
        """Store what `change` makes of the contents. Raises what it raises."""
        await self._records.change(RECORD, lambda data: change(Contents.unpack(data)).pack())

    def seal(self, name: str, server: SourceBucket) -> Remote:
        """A remote with this address and these keys."""
        return Remote(name, server.url, (), self._sealer.seal(msgpack.packb(astuple(server)), name.encode()))

    def address(self, remote: Remote, bucket: str) -> SourceBucket:
        """How to reach a bucket of a remote. Raises SecretUnreadable."""
        fields = msgpack.unpackb(self._sealer.open(remote.sealed, remote.name.encode()))
        return replace(SourceBucket(*fields), bucket=bucket)


async def close_remotes(records: StoredRecords, project: str) -> None:
    """Close every remote to a project that is being deleted. A failed grant does not appear later. Raises Unavailable."""

    def close(data: bytes | None) -> bytes:
        contents = Contents.unpack(data)
        for remote in contents.remotes.values():
            contents = contents.with_remote(remote, {*remote.projects} - {project})
        return contents.pack()

    if (await records.read(RECORD, final=True)).data is not None:
        await records.change(RECORD, close)
