"""The permissions that a request needs for what it sets or reads on the side.

Problem: an upload can also tag, share and lock its object. A policy that denies one of these must hold for uploads too.

Idea: once the request's own action is allowed, both dialects ask here for the rest of its row in `operations`.

Grants to everybody do what `public-read` does. So such a request is decided twice, as it is and with the canned ACL, and
both must pass. Only adding the canned ACL would let an Allow for `public-read` cover any further grants.

Invariant: it only refuses. Nothing here replaces the decision on the request's own action.
"""

from __future__ import annotations

from contextlib import suppress

from proxy.access.authorization import Action, Decision, Refused, Who, authorize
from proxy.access.bucket_policy import compiled
from proxy.access.facts import plain_grantees, public_canned_acls
from proxy.access.identity_policy import combined
from proxy.access.operations import NEEDS, X_GRANTS, Headers, Needs
from proxy.identity.users import User
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import NoSuchContainer
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore


class SideRefused(Refused):
    """The caller may run the operation, but not with all that the request asks for. They may be told what they lack."""

    def __init__(self, who: Who, action: Action, reason: str) -> None:
        super().__init__(who, Decision(False, reason))
        self.action = action


def has_policies(user: User | None, settings: ContainerSettings) -> bool:
    """Whether a bucket policy or an IAM policy has a say."""
    return bool(settings.policy) or (user is not None and user.iam is not None)


def sees_new_objects(user: User, settings: ContainerSettings) -> bool:
    """Whether some policy has a condition on the properties of a new object."""
    if settings.policy and compiled(settings.policy).sees_new_objects:
        return True
    iam = user.iam
    return iam is not None and any(combined(texts).sees_new_objects for texts in (iam.policies, *iam.ceilings))


async def authorize_sides(
    store: ObjectStore,
    who: Who,
    needs: Needs,
    settings: ContainerSettings,
    key: bytes = b"",
    version: str | None = None,
) -> None:
    """Check all but the request's own action. Raises SideRefused, Unavailable."""
    own, name = needs.action_for(version), ObjectName(settings.account, settings.container, key)
    headers, by_policies = who.facts.headers, has_policies(who.user, settings)
    has_grants = by_policies and not X_GRANTS.isdisjoint(headers)
    asked = [
        (who._replace(part_of=own) if side.by_acl else who, side.action_for(version))
        for side in needs.sides(_without_owner(headers, settings) if has_grants else headers)
        if by_policies or not side.by_acl
    ]
    if has_grants:
        asked += [
            (one.with_headers(canned), action)
            for canned in public_canned_acls(headers)
            for one, action in ((who, own), *asked)
        ]
    for one, action in asked:
        await authorize_side(store, one, action, name, version)


async def authorize_source_tags(store: ObjectStore, who: Who, source: ObjectName, version: str | None) -> None:
    """Check that a copy may take over its source's tags. Raises SideRefused, Unavailable."""
    reading, tagging = (NEEDS[operation].action_for(version) for operation in NEEDS["CopyObject"].source)
    await authorize_side(store, who._replace(part_of=reading), tagging, source, version)


async def authorize_side(
    store: ObjectStore, who: Who, action: Action, name: ObjectName, version: str | None = None
) -> None:
    """Check one permission. Raises SideRefused, Unavailable."""
    try:
        with suppress(NoSuchContainer):  # allowed: the operation creates the bucket, or reports it as missing
            await authorize(store, who, action, *name, version=version)
    except Refused as refused:
        raise SideRefused(who, action, str(refused)) from refused


def _without_owner(headers: Headers, settings: ContainerSettings) -> Headers:
    """The headers without a grant to the bucket's owner alone, which shares nothing."""
    owner = (f"id={settings.creator.partition(' ')[0]}", f"id={settings.account.removeprefix('AUTH_')}")
    return {
        name: value
        for name, value in headers.items()
        if name not in X_GRANTS or plain_grantees(value.decode("latin-1")) not in owner
    }
