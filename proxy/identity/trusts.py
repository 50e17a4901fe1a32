"""Trusts: one user, the trustor, lets another, the trustee, act with some of their roles in one project.

A trust is kept in its trustor's record, and its ID contains the trustor's, so no index is needed. Callers check who
asks. `scopes.login_of` decides what a trust's token is worth.

Invariants:
- A trust is for one creation of its trustee. A later user with the same ID gains nothing.
- A limited use is counted by a conditional write before the token is given out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from proxy.identity.identity import Identity
from proxy.identity.owned_ids import new_owned_id, owner_of
from proxy.identity.profiles import Trust
from proxy.identity.scopes import role_ids
from proxy.identity.users import (
    Conflict,
    Forbidden,
    InvalidUser,
    NoAccess,
    NotFound,
    User,
    UserRecord,
    check_stamp,
    with_profile,
)

TRUSTS_MAX: Final = 500


class Trusts:
    """Methods raise NotFound, UnknownUser and Unavailable."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity

    async def create(
        self,
        trustor: User,
        trustee_id: str,
        project: str,
        roles: Iterable[str],
        *,
        impersonation: bool,
        expires_s: float = 0,
        remaining_uses: int | None = None,
    ) -> Trust:
        """Delegate the roles with these IDs. Also raises BadCredentials, Conflict, Forbidden, InvalidUser."""
        identity, trustor_id = self._identity, trustor.full_name
        identity.require_format_3("trusts")
        trustee, registry = await identity.users.read(trustee_id), await identity.registry(fresh=True)
        new = Trust(
            id=new_owned_id(identity.random_bytes, trustor_id),
            trustee=trustee_id,
            trustee_created_us=trustee.user.created_us,
            project=project,
            roles=tuple(dict.fromkeys(roles)),
            impersonation=impersonation,
            expires_s=expires_s,
            remaining_uses=remaining_uses,
        )
        if trustee.user.iam is not None:
            raise InvalidUser(f"{trustee_id} is an IAM user, and can't be a trustee")
        if not new.roles:
            raise Forbidden("a trust needs at least one role")
        if new.has_expired(identity.clock()):
            raise InvalidUser("the trust would have expired already")

        def add(record: UserRecord) -> UserRecord:
            check_stamp(record, trustor.stamp)
            if lacking := set(new.roles).difference(role_ids(record, registry, project)):
                raise NotFound(f"{trustor_id} does not have the role {registry.role_name(min(lacking))} in {project}")
            if len(record.profile.trusts) >= TRUSTS_MAX:
                raise Conflict(f"a user gives at most {TRUSTS_MAX} trusts; delete expired and unused ones")
            return with_profile(record, trusts=(*record.profile.trusts, new))

        await identity.change_profile(trustor_id, add)
        return new

    async def get(self, trust_id: str) -> tuple[UserRecord, Trust]:
        """A trust with its trustor, also one that has expired or is used up."""
        trustor = await self._identity.users.find(owner_of(trust_id))
        if trustor is None:
            raise NotFound("there is no such trust")
        return trustor, _trust_in(trustor, trust_id)

    async def all(self) -> list[Trust]:
        return [trust for record in await self._identity.users.all() for trust in record.profile.trusts]

    async def delete(self, trust_id: str) -> None:
        """Delete a trust, which ends its tokens."""
        await self._change(trust_id, lambda _: None)

    async def delete_for_trustee(self, trustee: UserRecord) -> None:
        """Delete the trusts that were given to a user who has been deleted."""
        for trust in await self.all():
            if (trust.trustee, trust.trustee_created_us) == (trustee.user.full_name, trustee.user.created_us):
                await self.delete(trust.id)

    async def count_use(self, trust_id: str) -> None:
        """Take one of a limited trust's uses. Raises NoAccess if none is left."""

        def used(trust: Trust) -> Trust:
            if not trust.remaining_uses:
                raise NoAccess("the trust is used up")
            return replace(trust, remaining_uses=trust.remaining_uses - 1)

        await self._change(trust_id, used)

    async def _change(self, trust_id: str, change: Callable[[Trust], Trust | None]) -> None:
        def changed(record: UserRecord) -> UserRecord:
            new = change(_trust_in(record, trust_id))
            trusts = (new if one.id == trust_id else one for one in record.profile.trusts)
            return with_profile(record, trusts=tuple(filter(None, trusts)))

        await self._identity.change_profile(owner_of(trust_id), changed)


def _trust_in(record: UserRecord, trust_id: str) -> Trust:
    trust = record.profile.trust(trust_id)
    if trust is None:
        raise NotFound("there is no such trust")
    return trust
