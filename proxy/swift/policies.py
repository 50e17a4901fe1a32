"""X-Storage-Policy: a container's storage policy, chosen when it is created.

As in Swift, names are compared without case, an unknown name is a 400, a container that exists answers 409 to another
policy, and a POST ignores the header. An account shows its totals for each policy.

Invariant: a client's request sets the policy only of a container that did not exist.
"""

from __future__ import annotations

from proxy.http.message import HeaderList
from proxy.store.model import AccountInfo, ContainerInfo, Metadata, NoSuchPolicy, Unavailable
from proxy.store.policies.policy import STORAGE_POLICY, StoragePolicy, pack_policy, unpack_policy
from proxy.store.storage_classes.policy_table import name_of
from proxy.swift.call import Call, Service
from proxy.swift.errors import SwiftError


def requested_policy(call: Call) -> str:
    """The name in X-Storage-Policy; empty for none."""
    return call.headers.get(b"x-storage-policy", b"").decode("latin-1")


def policy_name(info: ContainerInfo) -> str:
    return name_of(unpack_policy(info.metadata.get(STORAGE_POLICY, "")))


async def policy_metadata(service: Service, name: str) -> Metadata:
    """What gives a new container that policy; nothing for no name. Raises SwiftError 400."""
    return {STORAGE_POLICY: pack_policy(await _named(service, name))} if name else {}


async def check_same_policy(service: Service, name: str, info: ContainerInfo) -> None:
    """Raise SwiftError 400 or 409 if the name is not the container's own, which the cluster need not offer any more."""
    own = policy_name(info)
    if name and name.lower() != own.lower():
        await _named(service, name)
        raise SwiftError(409, f"The container already has the storage policy {own}")


async def policy_headers(service: Service, account: str, info: AccountInfo) -> HeaderList:
    """X-Account-Storage-Policy-*. They are left out while they can't be counted, so that the account can still be read."""
    try:
        by_policy = await service.store.policy_totals.of(account, info)
    except Unavailable:
        return []
    return [
        (b"X-Account-Storage-Policy-%b-%b" % (name.title().encode(), unit), b"%d" % amount)
        for name, totals in by_policy.items()
        for unit, amount in zip((b"Container-Count", b"Object-Count", b"Bytes-Used"), totals, strict=True)
    ]


async def _named(service: Service, name: str) -> StoragePolicy | None:
    try:
        return await service.store.policies.choose(lambda table: table.named(name))
    except NoSuchPolicy:
        raise SwiftError(400, f"Invalid X-Storage-Policy '{name[:256]}'") from None
