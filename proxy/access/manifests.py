"""Who may read a large object: whoever may read every container that its bytes come from.

Problem: a manifest names objects of other containers. If the right to read the manifest were enough, whoever may write
into one container could read all others of the account: by a manifest of their own, or by one that names another manifest,
which the owner has put there.

Idea: as in Swift, where each segment is a request of its own, the right to read is asked for in every container. The
segments of segments count too: an object that is itself put together has an etag with a dash, so that only those are looked
up. The parts of an S3 upload belong to their object alone, and need no right of their own.

A segment may be a symbolic link, or become one at any time. So its target is authorized when the stream opens it
(`segment_links`), and no other segment pays for a look-up.

Each container is asked about once; each name only where a policy or a restricted access key may tell them apart.

Invariant: no byte of a container is sent to a caller who may not read that container.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable

import trio

from proxy.access.authorization import Action, Refused, Who, authorize
from proxy.access.symlinks import follow_link
from proxy.store.model import (
    SYMLINK,
    BrokenLink,
    NameInvalid,
    NoSuchContainer,
    NoSuchObject,
    ObjectInfo,
    SegmentMissing,
    SegmentRefused,
)
from proxy.store.names import ObjectName
from proxy.store.reads.dynamic_large import DLO, parse_dlo
from proxy.store.reads.object_reads import FollowLink, OpenObject
from proxy.store.store import ObjectStore

DEPTH_MAX = 10
"""Manifests within manifests."""


class TooDeep(Exception):
    """More than DEPTH_MAX manifests within manifests."""


async def check_names(store: ObjectStore, who: Who, names: Iterable[ObjectName]) -> None:
    """Whether somebody may read all these objects. Raises Refused, Unavailable.

    Only policies and an access key with limits tell the objects of a container apart: else one is asked about for all.
    """
    limited = who.user is not None and who.user.is_restricted
    settled: set[tuple[str, bytes]] = set()
    for name in dict.fromkeys(names):
        place = (name.account, name.container)
        if place in settled:
            continue
        try:
            settings = await authorize(store, who, Action.GET_OBJECT, *name)
        except NoSuchContainer:
            settled.add(place)  # whoever reads that far is told
            continue
        if settings.policy or limited:
            await trio.lowlevel.checkpoint()  # there may be thousands
        else:
            settled.add(place)


async def check_parts(store: ObjectStore, who: Who, account: str, info: ObjectInfo, depth: int = 1) -> None:
    """Whether somebody may read all that an object of `account` is made of. Raises Refused, TooDeep, Unavailable."""
    if info.manifest is None or info.manifest.owned:
        return
    if depth > DEPTH_MAX:
        raise TooDeep(f"the object's manifests are nested more than {DEPTH_MAX} deep")
    segments = info.manifest.stored_segments
    names = [ObjectName(segment.account, segment.container, segment.name) for segment in segments]
    dynamic = parse_dlo(info.metadata[DLO]) if DLO in info.metadata else None
    if dynamic is not None:
        names.append(ObjectName(account, *dynamic))
    await check_names(store, who, names)
    nested = {ObjectName(part.account, part.container, part.name): part.etag for part in segments if "-" in part.etag}
    for name, etag in nested.items():
        try:
            place, part = name, await store.head_object(*name)
            if SYMLINK in part.metadata:
                place, part = await follow_link(store, who, part, lambda target: store.head_object(*target))
        except (NoSuchObject, NoSuchContainer, BrokenLink, NameInvalid):
            continue  # the same
        if part.etag == etag:  # another version would not be read
            await check_parts(store, who, place.account, part, depth + 1)


def segment_links(store: ObjectStore, who: Who) -> FollowLink:
    """How a large object's stream follows segments that are symbolic links: as far as this reader may."""

    async def follow(link: ObjectInfo, look_up: Callable[[ObjectName], Awaitable[OpenObject]]) -> OpenObject:
        try:
            name, opened = await follow_link(store, who, link, look_up)
            await check_parts(store, who, name.account, opened.info)
        except Refused as error:
            raise SegmentRefused("a segment of this object may not be read") from error
        except (TooDeep, BrokenLink, NameInvalid) as error:
            raise SegmentMissing("a segment of this object is a symbolic link that can't be followed") from error
        return opened

    return follow
