"""Symbolic links: empty objects that name another object, and the rules for following a chain of them.

Problem: Swift's clients make links, and both dialects must read through them in the same way. To replication, lifecycle,
versions and quotas a link should be nothing new.

Idea: a link is an ordinary empty object with one item of metadata, `sys:symlink`, which its listing's row repeats. The store
never follows a link by itself, because it does not know who asks: `proxy.access.symlinks` does, and `Chain` decides each
step. A static link also has the ETag that its target must have.

Rejected: following links in `open_object` (every daemon and every write would have to opt out, and one that forgot would act
on another project's object).

Invariants: pure; no chain of more than `SYMLOOP_MAX` links is followed; a link never leads into an internal container.
"""

from __future__ import annotations

from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

import orjson

from proxy.store.model import (
    MANIFEST_ETAG,
    SYMLINK,
    BrokenLink,
    Metadata,
    NameInvalid,
    ObjectInfo,
)
from proxy.store.names import ObjectName

SYMLOOP_MAX: Final = 2
"""Links in one chain. It is Swift's default."""
EMPTY_ETAG: Final = "d41d8cd98f00b204e9800998ecf8427e"
"""The MD5 of no bytes: a link's own ETag."""


class Symlink(NamedTuple):
    """A link's target. Names are percent-encoded, as Swift's headers and listings show them."""

    account: str
    target: str
    """CONTAINER/OBJECT."""
    names_account: bool = False
    """The client named the account. Otherwise it is the link's own, and a copy in another account leads into that one."""
    etag: str = ""
    """What the target's ETag must be; for a static large object that of its manifest. Empty: the link is dynamic."""
    size_bytes: int = 0
    """The size of a static link's target."""
    slo_etag: str = ""
    """The ETag of the content, if a static link's target is a static large object."""

    @property
    def path(self) -> str:
        """The target's path in the Swift API."""
        return f"/v1/{self.account}/{self.target.lstrip('/')}"

    def object_name(self) -> ObjectName:
        """The target. Raises NameInvalid for a name that no client can ask for."""
        path = unquote_to_bytes(f"{self.account}/{self.target}")
        try:
            account = path.decode().partition("/")[0]
        except UnicodeDecodeError:
            account = ""
        if not account or b"\x00" in path:
            raise NameInvalid("Invalid UTF8 or contains NULL")
        return ObjectName(account, *path.split(b"/", 2)[1:])

    def packed(self) -> str:
        """The value of the metadata item."""
        return orjson.dumps(tuple(self)).decode()


def symlink_of(metadata: Metadata) -> Symlink | None:
    """The link that an object is, by its metadata or by those of its row."""
    packed = metadata.get(SYMLINK)
    return None if packed is None else Symlink(*orjson.loads(packed)[: len(Symlink._fields)])


def slo_etag_of(stored: ObjectInfo) -> str:
    """The ETag of a static large object or a multipart upload, without the number of parts; empty for other objects."""
    etag, dash, _ = stored.etag.partition("-")
    return etag if dash else ""


class Chain:
    """The links that one request has followed."""

    __slots__ = ("_length", "last")

    def __init__(self, last: Symlink | None = None) -> None:
        self.last = last
        """The link that led to the object at hand."""
        self._length = 0

    def follow(self, link: Symlink) -> ObjectName:
        """The next object, after the one at hand turned out to be this link. Raises BrokenLink, NameInvalid."""
        last = self.last
        if last is not None and last.etag and last.etag != (link.etag or EMPTY_ETAG):
            raise BrokenLink("X-Symlink-Target-Etag headers do not match", last.path)
        if self._length >= SYMLOOP_MAX:
            raise BrokenLink(f"Too many levels of symbolic links, maximum allowed is {SYMLOOP_MAX}")
        self._length += 1
        self.last = link
        return link.object_name()

    def check_end(self, stored: ObjectInfo) -> None:
        """Raise BrokenLink unless the last link accepts this object. A dynamic large object counts with its own bytes."""
        last = self.last
        if last is None or not last.etag:
            return
        found, slo_etag = stored.etag, slo_etag_of(stored)
        if slo_etag:
            # Multipart uploads and older manifests have no stored ETag of their manifest: their content decides.
            found = stored.metadata.get(MANIFEST_ETAG, last.etag if slo_etag == last.slo_etag else slo_etag)
        if found != last.etag:
            raise mismatch(found, last)


def mismatch(found: str, link: Symlink) -> BrokenLink:
    """The error for a target whose ETag is not the one that a static link asks for."""
    return BrokenLink(f"Object Etag {found!r} does not match X-Symlink-Target-Etag header {link.etag!r}", link.path)
