"""Users as callers of the cloud service, and what those may do there."""

from __future__ import annotations

from proxy.identity.users import User
from scheduler.service.service import Caller, Resource


def caller_of(user: User) -> Caller:
    """The user as the cloud service knows them. Restricted keys and IAM users belong to no project there."""
    if user.is_restricted:
        return Caller(user.full_name)
    return Caller(user.full_name, user.project, user.admin)


def is_reader(user: User) -> bool:
    """Whether they may look at their project."""
    return not user.is_restricted


def is_member(user: User) -> bool:
    """Whether they may change their project."""
    return not user.is_restricted


def is_admin(user: User) -> bool:
    """Whether they run the cloud."""
    return user.admin and not user.is_restricted


def may(caller: Caller, action: str, resource: Resource) -> bool:
    """Administrators may do everything, others what concerns their project."""
    if caller.admin:
        return True
    if not caller.project or action == "quota.set" or action.startswith(("host.", "pool", "cloud.", "storage.")):
        return False
    return resource.project == caller.project or (not resource.project and action.endswith((".list", ".show")))
