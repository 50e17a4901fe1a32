"""Container sync: X-Container-Sync-To and X-Container-Sync-Key set one link of `proxy.sites`.

Problem: in Swift the header can hold any address, and a wrong account, container or key shows only in the operator's log.

Idea: the header only chooses among the remotes that the caller may use. The target is tried before anything is stored.
The header is kept in the link, so it is shown exactly as long as the link exists.

Source: `validate_sync_to` in swift/common/utils, swift/common/middleware/container_sync.py, swift/container/sync.py.

Invariants: no address from a request is called; the container's other links stay as they are.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

import trio

from proxy.access.authorization import Action
from proxy.http.message import HeaderList
from proxy.sites.errors import NotPermitted, RemoteError, SiteError
from proxy.sites.registry import Remote
from proxy.sites.rights import check_readable, is_administrator, is_owner
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING, ContainerSettings, parse
from proxy.store.bucket_settings.site_rules import REPLICATION, Link, Rule, Sync, unpack
from proxy.store.data_format import has_format_3
from proxy.store.model import NO_METADATA, Metadata, NoSuchAccount, NoSuchContainer, StoreError
from proxy.store.sites.sync_keys import key_change, key_digest, key_of
from proxy.swift.call import Call, Service, authorized
from proxy.swift.errors import SwiftError
from proxy.swift.metadata import header_text, header_value

REALM: Final = "RINGSTEAD"
"""What /info calls the realm of all remotes."""
VALUE_BYTES_MAX: Final = 2048
_INFO_TIMEOUT_S: Final = 1.0
_PORTS: Final = {"http": 80, "https": 443}
_RULE: Final = Rule("container-sync", delete_markers=True, deletions=True)


class SyncChange(NamedTuple):
    """What a container's PUT or POST changes of its sync, after all checks."""

    items: Metadata = NO_METADATA
    relinks: bool = False
    link: Link | None = None
    """With `relinks`, it replaces the link of the sync."""

    async def store(self, service: Service, call: Call, others: Metadata = NO_METADATA) -> None:
        """Write it together with these other changes. The container exists."""
        place, items = (call.account, call.container), {**others, **self.items}
        if self.relinks:
            links = _with_link((await service.store.settings(*place)).links, self.link)
            admin, owner = is_administrator(call.user), is_owner(call.user, call.account)
            with _as_swift_errors():
                await service.sites.set_links(*place, links, admin=admin, owner=owner, tried=True, metadata=items)
        elif items:
            await service.store.update_container(*place, items)


async def requested_sync(service: Service, call: Call, changes: Metadata) -> SyncChange:
    """Check a request that makes these other `changes`. Raises SwiftError 400, 403, 409 and 503, Refused."""
    to, key = _value(call.headers, b"to"), _value(call.headers, b"key")
    enables_versions = changes.get(VERSIONING) == ENABLED
    if to is None and key is None and not enables_versions:
        return SyncChange()
    source, metadata = await _present(service, call)
    old = next((link for link in source.links if link.sync is not None), None)
    if enables_versions and not source.versioning and old is not None and to is None:
        raise SwiftError(
            400, "Cannot enable object versioning on a container configured as source of container syncing."
        )
    items = key_change(metadata, key)
    if not (to or key or items or (old is not None and to is not None)):
        return SyncChange()
    for action in (Action.MANAGE_BUCKET, Action.PUT_REPLICATION_CONFIGURATION):
        await authorized(service, call, action, call.account, call.container)
    if not has_format_3(service.store.cluster):
        raise SwiftError(400, "Container sync works once all nodes are upgraded (see `ringstead upgrade finish`).")
    digest = key_digest(key_of({**metadata, **items}))
    link = old if to is None else None
    if to:
        if source.versioning or enables_versions:
            raise SwiftError(400, "Cannot configure container sync on a container with object versioning configured.")
        link = await _link_to(service, call, to, source.links)
        if not digest:
            raise SwiftError(400, "X-Container-Sync-To has no effect without a key; send X-Container-Sync-Key too")
    link = link and _with_key(link, digest)
    if link is not None and link != old and link.enabled:
        with _as_swift_errors():
            await check_readable(service.store, call.who, call.account, call.container, [link])
            await service.sites.try_links(source, _with_link(source.links, link), admin=is_administrator(call.user))
    return SyncChange(items, link != old, link)


def sync_headers(metadata: Metadata) -> HeaderList:
    """What GET and HEAD of a container tell its owners."""
    links = unpack(metadata.get(REPLICATION, "")).links
    headers = [(b"X-Container-Sync-To", header_value(link.sync.to)) for link in links if link.sync is not None]
    return [*headers, (b"X-Container-Sync-Key", header_value(key))] if (key := key_of(metadata)) else headers


async def sync_info(service: Service) -> dict[str, object]:
    """The entry of /info. It names no remote while their record can't be read."""
    with trio.move_on_after(_INFO_TIMEOUT_S), suppress(StoreError):
        if remotes := (await service.sites.registry.read()).remotes:
            return {"realms": {REALM: {"clusters": {name: {} for name in remotes}}}}
    return {"realms": {}}


def parse_sync_to(value: str, remotes: Sequence[Remote]) -> tuple[str, str, str]:
    """The remote, account and container that the header names. Raises SwiftError 400."""
    invalid = SwiftError(400, f"Invalid X-Container-Sync-To format {value!r}; write //REALM/REMOTE/ACCOUNT/CONTAINER")
    try:
        choose = _by_name if value.startswith("//") else _by_address
        names, path = choose(value.rstrip("/"), remotes)
        account, container = (unquote(word, errors="strict") for word in path)
    except ValueError:
        raise invalid from None
    if not (account and container):
        raise invalid
    if len(names) > 1:
        raise SwiftError(400, f"X-Container-Sync-To fits {' and '.join(names)}; write //REALM/REMOTE/ACCOUNT/CONTAINER")
    return names[0], account, container


def _by_name(value: str, remotes: Sequence[Remote]) -> tuple[list[str], list[str]]:
    realm, cluster, account, container = value[2:].split("/")
    if not realm:
        raise ValueError(value)
    names = [remote.name for remote in remotes if remote.name.lower() == cluster.lower()]
    if not names:
        raise SwiftError(400, f"No cluster endpoint for {realm!r} {cluster!r}; {_choices(remotes)}")
    return [cluster] if cluster in names else names, [account, container]


def _by_address(value: str, remotes: Sequence[Remote]) -> tuple[list[str], list[str]]:
    url = urlsplit(value)
    if url.scheme not in _PORTS:
        raise SwiftError(
            400, f'Invalid scheme {url.scheme!r} in X-Container-Sync-To, must be "//", "http", or "https".'
        )
    if not url.path:
        raise SwiftError(400, "Path required in X-Container-Sync-To")
    if url.query or url.fragment or ";" in url.path.rpartition("/")[2]:
        raise SwiftError(400, "Params, queries, and fragments not allowed in X-Container-Sync-To")
    server, version, *path = value.rsplit("/", 3)
    if version != "v1" or "@" in url.netloc:
        raise ValueError(value)
    names = [remote.name for remote in remotes if _address(remote.url) == _address(server)]
    if not names:
        raise SwiftError(400, f"Invalid host {url.netloc!r} in X-Container-Sync-To; {_choices(remotes)}")
    return names, path


def _address(text: str) -> tuple[object, ...]:
    url = urlsplit(text)
    return url.scheme, url.hostname, _PORTS.get(url.scheme) if url.port is None else url.port, url.path.rstrip("/")


def _choices(remotes: Sequence[Remote]) -> str:
    if not remotes:
        return "an administrator opens a remote to the project with `ringstead remote allow`"
    return f"the project's remotes are {', '.join(remote.name for remote in remotes)}"


def _value(headers: Mapping[bytes, bytes], name: bytes) -> str | None:
    """Return the requested value of a setting of container sync.

    None leaves the setting, and "" removes it. As in Swift, a value wins over X-Remove-….
    """
    header = b"x-container-sync-" + name
    if header not in headers:
        return "" if b"x-remove-container-sync-" + name in headers else None
    if len(headers[header]) > VALUE_BYTES_MAX:
        raise SwiftError(400, f"{header.decode().title()} is longer than {VALUE_BYTES_MAX} bytes")
    text = header_text(header, headers[header])
    return "" if name == b"to" and not text.strip("/") else text


async def _present(service: Service, call: Call) -> tuple[ContainerSettings, Metadata]:
    try:
        info = await service.store.containers.confirmed_container(call.account, call.container)
    except (NoSuchContainer, NoSuchAccount):
        return ContainerSettings(call.account, call.container), NO_METADATA
    return parse(call.account, call.container, info), info.metadata


async def _link_to(service: Service, call: Call, to: str, links: Sequence[Link]) -> Link:
    """A link that stays with its target keeps what the command line has changed, such as a bandwidth limit."""
    admin, remotes = is_administrator(call.user), (await service.sites.registry.read()).remotes.values()
    remote, account, container = parse_sync_to(to, [one for one in remotes if admin or one.is_open_to(call.account)])
    new = Link(remote, container, (_RULE,), sync=Sync(to, account))
    link = next((one for one in links if one.target == new.target), new)
    if link.sync is None:
        raise SwiftError(409, f"Another rule replicates this container to {link.target}; remove that first")
    return replace(link, sync=replace(link.sync, to=to, account=account))


def _with_key(link: Link, digest: str) -> Link:
    """Return the link with this key's digest. As in Swift, nothing is copied while there is no key."""
    assert link.sync is not None
    switches = bool(digest) != bool(link.sync.key_digest)
    rules = tuple(replace(rule, enabled=bool(digest)) for rule in link.rules) if switches else link.rules
    return replace(link, rules=rules, sync=replace(link.sync, key_digest=digest))


def _with_link(links: Sequence[Link], link: Link | None) -> list[Link]:
    return [one for one in links if one.sync is None] + ([link] if link else [])


@contextmanager
def _as_swift_errors() -> Iterator[None]:
    try:
        yield
    except SiteError as error:
        passing = isinstance(error, RemoteError) and error.transient
        status = 503 if passing else 403 if isinstance(error, NotPermitted) else 400
        raise SwiftError(status, f"X-Container-Sync-To: {error}") from error
