"""What the author of a link must be allowed to read, and what the link remembers of them. All APIs ask here."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from proxy.access.authorization import Action, Resource, Who, may
from proxy.access.container_acl import owns
from proxy.identity.users import User
from proxy.sites.errors import NotPermitted
from proxy.store.model import NoSuchContainer
from proxy.store.settings import ContainerSettings
from proxy.store.sites.rules import Link
from proxy.store.store import ObjectStore


def is_administrator(user: User | None) -> bool:
    """Whether the user may choose any remote."""
    return user is not None and user.admin and not user.is_restricted


def is_owner(user: User | None, account: str) -> bool:
    """Whether only a bucket policy can keep the user from an object of this account."""
    return user is not None and owns(user, account) and not user.is_restricted


async def check_readable(store: ObjectStore, who: Who, account: str, bucket: bytes, links: Sequence[Link]) -> None:
    """Nobody may send elsewhere what they may not read. Raises NotPermitted.

    `authorize` would not do: it lets whoever may list a bucket ask for a key that does not exist.
    """
    settings = ContainerSettings(account, bucket)
    with suppress(NoSuchContainer):  # Swift's PUT is about to create it
        settings = await store.settings(account, bucket)
    account_acl = "" if owns(who.user, account) else await store.account_acl(account)
    for prefix in sorted({rule.prefix for link in links for rule in link.rules}):
        resource = Resource(settings, f"{prefix}*".encode(), tags={}, account_acl=account_acl)
        for action in (Action.GET_OBJECT, Action.GET_OBJECT_VERSION):
            if not may(who, action, resource, store.now_us() / 1_000_000).allowed:
                raise NotPermitted(f"you need s3:{action.value} for the objects that are to be copied")
