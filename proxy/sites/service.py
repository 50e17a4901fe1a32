"""Sets up replication. S3, Swift, the command line and the console all ask here, so they share every check.

A remote's keys can write to whatever they reach at the other site. So only administrators use a remote, and the members of
the projects that it was opened to. The caller has checked that the user may configure and read the source bucket.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import trio

from proxy.migration.sources import SourceBucket
from proxy.sites.client import RemoteClient
from proxy.sites.differences import note_lost_copies
from proxy.sites.errors import NotPermitted, RemoteError, SiteError, TargetMissing
from proxy.sites.plain_target import PlainTarget
from proxy.sites.probe import check_keys, check_pair, create_target, probe
from proxy.sites.registry import (
    LINKS_MAX,
    LINKS_PER_PROJECT_MAX,
    NAME,
    REMOTES_MAX,
    Contents,
    LinkEntry,
    Registry,
    Remote,
)
from proxy.sites.ringstead_target import RingsteadTarget
from proxy.sites.status import LinkStatus, status_of
from proxy.sites.target import Target
from proxy.sites.transport import Connect, HttpTransport
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.site_rules import (
    LINKS_PER_BUCKET_MAX,
    NO_ACCOUNT,
    REPLICATION,
    RULES_MAX,
    Link,
    Replication,
    Sync,
    pack,
)
from proxy.store.data_format import has_format_3
from proxy.store.encryption.sealing import Sealer
from proxy.store.model import (
    CONTAINER_NAME_BYTES_MAX,
    NO_METADATA,
    OBJECT_NAME_BYTES_MAX,
    Metadata,
    NameInvalid,
    NoSuchAccount,
    NoSuchContainer,
)
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.sites.ledger import Ledger
from proxy.store.store import ObjectStore
from ringstead_common.messages import short

BYTES_PER_S_MIN: Final = 10_000
CHECK_TIMEOUT_S: Final = 20.0
_BUCKET: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,254}")
_HEADER_VALUE: Final = re.compile(r"[!-~]{0,2048}")


class ActiveLink(NamedTuple):
    """A link that its bucket names."""

    entry: LinkEntry
    source: ContainerSettings
    link: Link
    remote: Remote | None


class Sites:
    """The remotes and links of one cluster. Asynchronous methods raise SiteError and StoreError."""

    def __init__(self, store: ObjectStore, sealer: Sealer, connect: Connect = HttpTransport) -> None:
        self.store = store
        self.registry = Registry(store.records, sealer)
        self.connect = connect

    # --------------------------------------------------------------------------------------------------------- remotes

    async def add_remote(
        self, name: str, server: SourceBucket, projects: Sequence[str] = (), *, exists_ok: bool = False
    ) -> None:
        """Register a server, after trying its keys. For administrators only."""
        if not NAME.fullmatch(name):
            raise SiteError(
                f"{short(name)!r} can't name a remote: use up to 64 letters, digits, dashes and underscores"
            )
        self._check_format()
        remote = self.registry.seal(name, server)

        def add(contents: Contents) -> Contents:
            if name in contents.remotes and not exists_ok:
                raise SiteError(f"there is a remote {name} already; --replace changes it")
            if len(contents.remotes.keys() | {name}) > REMOTES_MAX:
                raise SiteError(f"a cluster has {REMOTES_MAX} remotes at most; remove one")
            return contents.with_remote(remote, {*contents.remotes.get(name, remote).projects, *projects})

        before = await self.registry.read()
        add(before)
        async with aclosing(self.client(remote, "")) as client:
            await _in_time(lambda: check_keys(client))
        await self.registry.change(add)
        for link_id, entry in before.links.items():
            if entry.remote == name:
                await self.compare_again(link_id)

    async def set_access(self, name: str, project: str, *, allowed: bool) -> None:
        """Open a remote to a project, or close it. For administrators only."""

        def change(contents: Contents) -> Contents:
            remote = contents.remote(name)
            if not allowed and project not in remote.projects:
                raise SiteError(
                    f"{name} is not open to {short(project)!r}; `ringstead remote list` shows who may use it"
                )
            return contents.with_remote(
                remote, {*remote.projects, project} if allowed else {*remote.projects} - {project}
            )

        await self.registry.change(change)

    async def remove_remote(self, name: str) -> None:
        """Forget a server that no bucket replicates to. For administrators only."""
        (await self.registry.read()).remote(name)
        for active in await self.links():
            if active.link.remote == name:
                raise SiteError(
                    f"{active.entry.container.decode()} is still replicated to {name};"
                    " stop each rule that `ringstead bucket replicate` lists for it"
                )

        def remove(contents: Contents) -> Contents:
            return replace(contents, remotes={other: one for other, one in contents.remotes.items() if other != name})

        await self.registry.change(remove)

    async def usable_remotes(self, account: str, *, admin: bool) -> list[str]:
        """The names of those that a user of this account may choose."""
        remotes = (await self.registry.read()).remotes
        return [name for name, remote in remotes.items() if admin or remote.is_open_to(account)]

    def client(self, remote: Remote, bucket: str) -> RemoteClient:
        """A client for a bucket of a remote; the caller closes it."""
        if self.store.cluster.is_copy:
            raise SiteError("this cluster is a copy, and contacts no other site; do this in the original")
        address = self.registry.address(remote, bucket)
        if address.host_style and bucket and not _BUCKET.fullmatch(bucket):
            raise SiteError(
                f"{short(bucket)!r} can't be part of the remote's host name: use letters, digits and dashes"
            )
        return RemoteClient(address, self.connect(address), self.store.now_us)

    # ----------------------------------------------------------------------------------------------------------- links

    async def set_links(
        self,
        account: str,
        container: bytes,
        links: Sequence[Link],
        *,
        admin: bool,
        document: str = "",
        create: bool = False,
        owner: bool = False,
        tried: bool = False,
        metadata: Metadata = NO_METADATA,
    ) -> None:
        """Replace all links of a bucket. New targets are tried first; `create` makes those that are missing.

        `admin` and `owner` describe the author (see rights). `tried`: `try_links` has just passed. `metadata` are other
        changes of the bucket, for the same write.
        """
        source = await self.store.settings(account, container)
        if not tried:
            await self.try_links(source, links, admin=admin, create=create)
        ready = [await self._register(source, link, admin, owner) for link in links]
        try:
            await self.store.update_container(
                account, container, {**metadata, REPLICATION: pack(Replication(tuple(ready), document))}
            )
        except NameInvalid as error:
            raise SiteError("the bucket's settings would be longer than 64 KiB together; use fewer rules") from error

    async def put_link(
        self, account: str, container: bytes, link: Link, *, admin: bool, create: bool = False, owner: bool = False
    ) -> None:
        """Add a link, or replace the one to its target."""
        links = {one.target: one for one in (*(await self.store.settings(account, container)).links, link)}
        await self.set_links(account, container, list(links.values()), admin=admin, create=create, owner=owner)

    async def remove_link(self, account: str, container: bytes, target: str) -> None:
        """Stop replicating to `REMOTE/BUCKET`. The copies stay."""
        links = (await self.store.settings(account, container)).links
        await self.set_links(account, container, [link for link in links if link.target != target], admin=False)

    async def try_links(
        self, source: ContainerSettings, links: Sequence[Link], *, admin: bool, create: bool = False
    ) -> None:
        """Raise what `set_links` would, and store nothing here. The source need not exist yet."""
        _check_links(links)
        if links:
            self._check_format()
        for link in links:
            old = _present(source, link)
            if old is not None and _is_same(old, link) and not create:
                continue
            contents = await self.registry.read()
            remote = contents.remotes.get(link.remote)
            if not admin and (remote is None or not remote.is_open_to(source.account)):
                raise _closed(link)
            _with_entry(contents, _entry_of(contents, source, link), admin)
            # A new sync key is not tried: two containers that sync both ways can only change theirs in turn.
            if old is None or create or (old.sync and old.sync.account) != (link.sync and link.sync.account):
                async with aclosing(self.client(contents.remote(link.remote), link.bucket)) as client:
                    await _in_time(partial(_check_target, client, source, create, link.sync))

    async def _register(self, source: ContainerSettings, link: Link, admin: bool, owner: bool) -> Link:
        old = _present(source, link)
        if old is not None and _is_same(old, link):
            return old
        entry = _entry_of(await self.registry.read(), source, link)
        await self.registry.change(lambda contents: _with_entry(contents, entry, admin))
        changed = old.changed if old is not None and old.rules == link.rules else self.store.cluster.clock.stamp()
        if admin and old is not None:  # it stays its author's, and ends when the remote is closed to them
            admin, owner = old.by_admin, old.by_owner
        return replace(link, id=entry.id, by_admin=admin, by_owner=owner, changed=changed)

    async def unregister(self, entry: LinkEntry, is_obsolete: Callable[[], Awaitable[bool]]) -> None:
        """Remove a link from the registry, unless its remote is added again meanwhile."""
        seen = (await self.registry.read()).remotes.get(entry.remote)

        def remove(contents: Contents) -> Contents:
            links = {link_id: one for link_id, one in contents.links.items() if one != entry}
            return replace(contents, links=links) if contents.remotes.get(entry.remote) == seen else contents

        if await is_obsolete():
            await self.registry.change(remove)

    async def source_settings(self, entry: LinkEntry) -> ContainerSettings | None:
        """Confirmed within the last seconds; None if the bucket or its project was deleted."""
        with suppress(NoSuchContainer, NoSuchAccount):
            if entry.account != RESERVED_ACCOUNT:
                await self.store.ensure_account(entry.account)
            place = entry.account, entry.container
            return self.store.cached_settings(*place) or await self.store.settings(*place)
        return None

    async def active(self, entry: LinkEntry, *, paused_too: bool = False) -> ActiveLink | None:
        """The link as it is set now; None if it is not."""
        source, link_id = await self.source_settings(entry), entry.id
        link = next((link for link in source.links if link.id == link_id), None) if source else None
        if source is None or link is None or not (link.enabled or paused_too):
            return None
        return ActiveLink(entry, source, link, (await self.registry.read()).remotes.get(link.remote))

    async def links(self) -> list[ActiveLink]:
        entries = sorted((await self.registry.read()).links.values())
        return [active for entry in entries if (active := await self.active(entry, paused_too=True)) is not None]

    async def statuses(self) -> list[LinkStatus]:
        return [await status_of(self.store, active.source, active.link) for active in await self.links()]

    async def open_target(self, source: ContainerSettings, link: Link) -> Target:
        """The target, if it answers and suits the source. The caller closes its client."""
        remote = (await self.registry.read()).remotes.get(link.remote)
        if remote is None or not (link.by_admin or remote.is_open_to(source.account)):
            raise _closed(link)
        client = self.client(remote, link.bucket)
        try:
            state = await probe(client, link.sync)
            check_pair(source, state)
        except BaseException:
            await client.aclose()
            raise
        return (RingsteadTarget if state.id else PlainTarget)(self.store, source, client, state, link)

    async def verify(self, source: ContainerSettings, link: Link) -> None:
        """List the target now. If it lacks copies, the link is `failing` afterwards."""
        target = await self.open_target(source, link)
        async with aclosing(target.client):
            await note_lost_copies(link, Ledger(self.store.containers, link.id), target)

    async def compare_again(self, link_id: str) -> None:
        """Have the daemon compare both sides now, and copy what is missing."""
        ledger = Ledger(self.store.containers, link_id)
        progress = await ledger.progress()
        await ledger.save(progress._replace(marker=b"", compared_count=0, begun_us=self.store.now_us(), finished_us=0))

    def _check_format(self) -> None:
        if not has_format_3(self.store.cluster):
            raise SiteError("replication works once all nodes are upgraded; run `ringstead upgrade finish`")


def _present(source: ContainerSettings, link: Link) -> Link | None:
    return next((one for one in source.links if one.target == link.target), None)


def _is_same(old: Link, link: Link) -> bool:
    return (old.rules, old.bytes_per_s, old.sync) == (link.rules, link.bytes_per_s, link.sync)


def _entry_of(contents: Contents, source: ContainerSettings, link: Link) -> LinkEntry:
    entry = LinkEntry(source.account, source.container, source.created, link.remote, link.bucket)
    return entry if (old := _present(source, link)) is None else contents.links.get(old.id, entry)


def _check_container_name(name: str) -> None:
    if "/" in name or name in (".", "..") or not name.isprintable() or len(name.encode()) > CONTAINER_NAME_BYTES_MAX:
        raise SiteError(f"{short(name)!r} can't be a target: use up to 256 bytes of printable text without a slash")


def _closed(link: Link) -> NotPermitted:
    return NotPermitted(
        f"the project may use no remote {short(link.remote)!r}; an administrator allows it with `ringstead remote allow`"
    )


def _check_links(links: Sequence[Link]) -> None:
    if len(links) > LINKS_PER_BUCKET_MAX or sum(len(link.rules) for link in links) > RULES_MAX:
        raise SiteError(f"a bucket can have {LINKS_PER_BUCKET_MAX} targets and {RULES_MAX} rules at most")
    for link in links:
        if link.sync is not None and link.sync.account != NO_ACCOUNT:
            _check_container_name(link.bucket)
        elif not _BUCKET.fullmatch(link.bucket):
            raise SiteError(f"{short(link.bucket)!r} can't name a bucket: use letters, digits, dots and dashes")
        if link.bytes_per_s and not BYTES_PER_S_MIN <= link.bytes_per_s < 1 << 50:
            raise SiteError("a bandwidth limit must be between 10 kB/s and 1 PB/s")
        for rule in link.rules:
            if rule.tags and (rule.delete_markers or rule.deletions):
                raise SiteError(
                    "deletions have no tags, so a rule that filters by tags can't replicate them; use a prefix"
                )
            if len(rule.prefix.encode()) > OBJECT_NAME_BYTES_MAX or "\x00" in rule.prefix:
                raise SiteError(f"a prefix can have {OBJECT_NAME_BYTES_MAX} bytes at most, and no NUL")
            if not _HEADER_VALUE.fullmatch(rule.storage_class + rule.kms_key):
                raise SiteError("a storage class or KMS key must be ASCII without spaces, 2,048 characters at most")


def _with_entry(contents: Contents, entry: LinkEntry, admin: bool) -> Contents:
    contents.remote(entry.remote)
    links = {**contents.links, entry.id: entry}
    same_target = (one for one in links.values() if (one.remote, one.bucket) == (entry.remote, entry.bucket))
    if not admin and any(one.account != entry.account for one in same_target):
        raise NotPermitted("another project replicates to that bucket; choose another")
    if len(links) > LINKS_MAX or sum(one.account == entry.account for one in links.values()) > LINKS_PER_PROJECT_MAX:
        raise SiteError(f"a project can replicate to {LINKS_PER_PROJECT_MAX} targets, and a cluster to {LINKS_MAX}")
    return replace(contents, links=links)


async def _check_target(client: RemoteClient, source: ContainerSettings, create: bool, sync: Sync | None) -> None:
    try:
        state = await probe(client, sync)
    except TargetMissing:
        if not create:
            raise
        await create_target(client, source)
        state = await probe(client, sync)
    check_pair(source, state)


async def _in_time(check: Callable[[], Awaitable[None]]) -> None:
    with trio.move_on_after(CHECK_TIMEOUT_S):
        return await check()
    raise RemoteError("the remote does not answer")
