"""What the author of a link must be allowed to read, and what the link remembers of them. All APIs ask here."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from proxy.access.authorization import Action, Resource, Who, may
from proxy.access.bucket_policy import compiled, reaches
from proxy.access.conditions import EXISTING_TAG, Context
from proxy.access.container_acl import owns
from proxy.access.identity_policy import combined
from proxy.access.policy import BUCKET_ARN
from proxy.access.variables import as_wildcards
from proxy.identity.users import User
from proxy.sites.errors import NotPermitted
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.model import NoSuchContainer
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
    users = [user for user in (who.user, who.user and who.user.parent) if user is not None]
    for prefix in sorted({rule.prefix for link in links for rule in link.rules}):
        resource = Resource(settings, f"{prefix}*".encode(), tags={}, account_acl=account_acl)
        for action in (Action.GET_OBJECT, Action.GET_OBJECT_VERSION):
            if not may(who, action, resource, store.now_us() / 1_000_000).allowed:
                raise NotPermitted(f"you need s3:{action.value} for the objects that are to be copied")
            now_s = store.now_us() / 1_000_000
            if any(
                _has_exceptions(one, settings, Context(action, one, who.facts, now_s, {}, account), prefix)
                for one in users
            ):
                raise NotPermitted(
                    f"a policy may deny you s3:{action.value} for some of these objects; narrow the prefix"
                )


def _has_exceptions(user: User, settings: ContainerSettings, context: Context, prefix: str) -> bool:
    """Whether a statement can keep the user from some keys below the prefix, or from objects with some tags."""
    policies = [compiled(settings.policy)] if settings.policy and not is_administrator(user) else []
    if user.iam is not None:
        policies += map(combined, (user.iam.policies, *user.iam.ceilings))
    start = f"{BUCKET_ARN}{settings.container.decode()}/{prefix}"
    for one in (statement for policy in policies for statement in policy.statements):
        if not one.covers(context.action) or (one.allows and is_owner(user, settings.account)):
            continue
        by_tags = any(name.lower().startswith(EXISTING_TAG) for name in one.keys)
        values = {name: key.value(context) for name, key in one.keys.items()}
        if not (replace(one, conditions=()) if by_tags else one).is_about(user.names, values):
            continue
        within = any(arn == start or reaches(as_wildcards(arn), start) for arn in one.resources)
        if (within or one.not_resource) if by_tags else (within and one.allows == one.not_resource):
            return True
    return False
