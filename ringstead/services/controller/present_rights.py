"""The rights that a user has now, for work that goes on after their request, such as a stack's."""

from __future__ import annotations

from dataclasses import replace

from proxy.identity.identity import Identity
from proxy.identity.profiles import ProjectRole
from proxy.identity.scopes import is_enabled, scoped, system_role_ids
from proxy.identity.users import CorruptRecord, UnknownUser
from proxy.store.model import Unavailable
from ringstead.api.core.rights import is_member
from ringstead.services.controller.control_api import OPERATOR
from scheduler.errors import ErrorKind, ServiceError
from scheduler.service.service import Caller


async def present_rights(identity: Identity, caller: Caller) -> Caller:
    """The caller with at most their rights of then. Raises ServiceError unless they may still change their project."""
    if caller.user == OPERATOR.user:  # a user's name has a colon
        return caller
    try:
        try:
            return await _look_up(identity, caller, fresh=False)
        except ServiceError:  # the user or role may be newer than the cache
            return await _look_up(identity, caller, fresh=True)
    except (Unavailable, CorruptRecord) as error:
        raise _unreadable(caller) from error


async def has_rights(identity: Identity, caller: Caller) -> bool:
    """Whether `present_rights` passes, by the newest records. Raises ServiceError if they can't be read."""
    try:
        if caller.user != OPERATOR.user:
            await _look_up(identity, caller, fresh=True)
    except ServiceError:
        return False
    except (Unavailable, CorruptRecord) as error:
        raise _unreadable(caller) from error
    return True


def _unreadable(caller: Caller) -> ServiceError:
    return ServiceError(ErrorKind.UNAVAILABLE, f"the rights of user {caller.user} can't be read now")


async def _look_up(identity: Identity, caller: Caller, *, fresh: bool) -> Caller:
    """Return the caller with the rights that they have now. `fresh` bypasses the cache. Raises ServiceError."""

    def refusal(problem: str) -> ServiceError:
        advice = "another member of the project can update or delete the stack"
        return ServiceError(ErrorKind.FORBIDDEN, f"the stack acts for user {caller.user}, who {problem}; {advice}")

    try:
        record, registry = await identity.record(caller.user, fresh=fresh), await identity.registry(fresh=fresh)
    except UnknownUser:
        raise refusal("was deleted") from None
    if record.user.created_us != caller.created_us:
        raise refusal("was deleted")
    if not is_enabled(record, registry):
        raise refusal("is disabled")
    if caller.admin and ProjectRole.ADMIN in system_role_ids(record, registry):
        return caller
    user = scoped(record, registry, caller.project)
    if user is None or not is_member(user):
        raise refusal(f"does not have the role member in project {caller.project}")
    return replace(caller, admin=False)
