"""Users as callers of the cloud service, and what those may do there.

The object store's `may` decides what a role is worth: reading a project's servers needs the right to list its account,
changing them the right to manage it, and running the cloud the right to administer it.

Invariants:
- IAM users and roles, and access keys for some buckets, have no rights in the cloud.
- An unknown verb counts as a change, and an unknown kind without a project is for administrators.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from proxy.access import authorization
from proxy.access.actions import Action
from proxy.identity.users import User
from proxy.store.bucket_settings.settings import ContainerSettings
from scheduler.records.kinds import BY_NAME
from scheduler.records.mapping.declaration import Owner
from scheduler.requests.base import Resource
from scheduler.service.service import Caller

_READS: Final = (".list", "-list", ".show", "-show", ".status", ".download", ".trace")
_FOR_ADMINS: Final = frozenset(("quota.set", "zone.show"))
_SEARCHABLE: Final = frozenset(name for name, kind in BY_NAME.items() if kind.owner in (Owner.CLOUD, Owner.PROJECT))
"""The kinds that users may read without naming a project."""


@dataclass(frozen=True, slots=True)
class Reader(Caller):
    """A caller who changes nothing."""


def caller_of(user: User) -> Caller:
    if is_member(user):
        return Caller(
            user.full_name,
            user.project,
            is_admin(user),
            created_us=user.created_us,
            is_restricted=user.by_restricted_credential,
        )
    return Reader(user.full_name, user.project if is_reader(user) else "")


def is_reader(user: User) -> bool:
    return _may_in_account(user, Action.LIST_ALL_MY_BUCKETS)


def is_member(user: User) -> bool:
    return _may_in_account(user, Action.MANAGE_ACCOUNT)


def is_admin(user: User) -> bool:
    return user.admin and _may_in_account(user, Action.ADMINISTER_ACCOUNT)


def _may_in_account(user: User, action: Action) -> bool:
    is_for_buckets = user.limits is not None and bool(user.limits.buckets or user.limits.prefixes)
    if not user.project or user.iam is not None or is_for_buckets or (user.session and user.session.is_narrowed):
        return False
    return authorization.may(authorization.Who(user), action, _account(user.account)).allowed


@lru_cache(1024)
def _account(account: str) -> authorization.Resource:
    return authorization.Resource(ContainerSettings(account, b""))


def may(caller: Caller, action: str, resource: Resource) -> bool:
    """Administrators may do everything, members what concerns their project, and readers may look at it."""
    if caller.admin:
        return True
    if not caller.project or action in _FOR_ADMINS:
        return False
    if resource.project:
        return resource.project == caller.project and (not isinstance(caller, Reader) or action.endswith(_READS))
    return action.endswith(_READS) and resource.kind in _SEARCHABLE
