"""Swift's symbolic links, as S3 clients see them: a read gives the target, if the caller may read that, too.

S3 has no links, so nothing else follows one. Listings, tags, ACLs, locks, lifecycle and conditional writes see the empty
object that a link is, and a PUT replaces it. Swift's S3 emulation does the same.

Invariant: an answer's version id is the link's, because it is only good together with the key of the request.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

from proxy.access.authorization import Refused
from proxy.access.symlinks import Found, follow_link
from proxy.http.message import HeaderList
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.store.model import NO_CONDITIONS, BrokenLink, Conditions, NameInvalid, NoSuchObject, ObjectInfo
from proxy.store.names import ObjectName
from proxy.store.reads.conditions import check_read
from proxy.store.reads.object_reads import OpenObject
from proxy.store.reads.symlinks import symlink_of
from proxy.store.store import ObjectStore

LINK: Final = "x-ringstead-symlink"
"""In the answer to a GET or HEAD of a link: its target's path in the Swift API."""


def link_headers(info: ObjectInfo) -> HeaderList:
    """LINK, if the object is a link."""
    link = symlink_of(info.metadata)
    return [] if link is None else [(LINK.encode(), link.path.encode())]


async def open_target(
    store: ObjectStore, call: Call, link: ObjectInfo, customer_key: bytes | None, conditions: Conditions = NO_CONDITIONS
) -> tuple[ObjectName, OpenObject]:
    """The name of a link's target, and the target to be read. Raises S3Error, and as `open_object`."""

    async def look_up(name: ObjectName) -> OpenObject:
        return await store.open_object(*name, customer_key=customer_key)

    name, opened = await _follow(store, call, link, look_up)
    opened.info = replace(opened.info, version=link.version)
    check_read(conditions, opened.info)
    return name, opened


async def describe_target(
    store: ObjectStore, call: Call, link: ObjectInfo, conditions: Conditions = NO_CONDITIONS
) -> tuple[str, ObjectInfo]:
    """The account of a link's target, and what HEAD says of the target. Raises S3Error, and as `head_object`."""

    async def look_up(name: ObjectName) -> ObjectInfo:
        return await store.head_object(*name)

    name, info = await _follow(store, call, link, look_up)
    info = replace(info, version=link.version)
    check_read(conditions, info)
    return name.account, info


async def _follow(
    store: ObjectStore, call: Call, link: ObjectInfo, look_up: Callable[[ObjectName], Awaitable[Found]]
) -> tuple[ObjectName, Found]:
    try:
        return await follow_link(store, call.who, link, look_up)
    except Refused as error:
        raise S3Error("AccessDenied") from error
    except NameInvalid as error:
        raise NoSuchObject("the link's target does not exist") from error
    except BrokenLink as error:
        raise S3Error("InvalidObjectState", f"The key is a symbolic link that can't be followed. {error}") from error
