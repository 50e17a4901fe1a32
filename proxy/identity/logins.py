"""Logging in: a password, a token or an application credential is exchanged for a token.

The Identity API and the web console both log in here. People type a name, not the ID `HOME:NAME`, and two projects may
each have a user of that name; `UserStore.named` chooses.

Invariants:
- An unknown user, a disabled user and a wrong password are the same error.
- A token obtained with another expires with it, and with its cluster key.
- One from an application credential never leaves its project.
- A trust's token expires with the trust, and can't be exchanged for another.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Protocol

from proxy.identity.identity import Identity
from proxy.identity.owned_ids import new_owned_id, owner_of
from proxy.identity.profiles import DEFAULT_DOMAIN, LDAP_DOMAIN, REVOKED_MAX, SYSTEM, ProjectRole
from proxy.identity.scopes import Login, is_enabled, login_of, projects_of
from proxy.identity.tokens import Token
from proxy.identity.trusts import Trusts
from proxy.identity.users import BadCredentials, Forbidden, NoAccess, NotFound, UserRecord, domain_home, with_profile


class ExternalUsers(Protocol):
    """Checks the passwords of the domain `ldap`."""

    async def authenticate(self, name: str, password: str) -> UserRecord | None:
        """The user's record, created or brought up to date; None if name or password is wrong."""


class Logins:
    """Methods raise BadCredentials and Unavailable; those that check a secret also IdentityBusy and TooManyFailures."""

    def __init__(self, identity: Identity, ldap: ExternalUsers | None = None) -> None:
        self._identity = identity
        self._ldap = ldap

    async def by_password(
        self, name: str, password: str, *, client: str | None, domain: str | None = None, project: str | None = None
    ) -> Login:
        """Log in by NAME or by the ID HOME:NAME from the address `client`.

        `domain` is an ID or name; None: the default domain, and LDAP for a name that is not there.
        `project` None: the user's default project if they have a role there, else unscoped; "": unscoped;
        SYSTEM: the system.
        Raises NoAccess if the password is right but the user has no role in `project`.
        """
        identity = self._identity
        with identity.failures.attempt(name.rpartition(":")[2], client):
            record = await self._authenticate(name, password, domain, project or "")
            if record is None or not is_enabled(record, await identity.registry(fresh=True)):
                raise BadCredentials("wrong user or password")
        return await self._scope(identity.new_token(record.user), record, project)

    async def _authenticate(self, name: str, password: str, domain: str | None, project: str) -> UserRecord | None:
        identity = self._identity
        try:
            domain_id = (await identity.registry(fresh=True)).domain(domain or DEFAULT_DOMAIN).id
        except NotFound:
            domain_id = LDAP_DOMAIN if (domain or "").lower() == LDAP_DOMAIN else ""
        ldap_name = name.removeprefix(f"{domain_home(LDAP_DOMAIN)}:")
        is_ldap = domain_id == LDAP_DOMAIN or ldap_name != name
        record = None if is_ldap else await identity.users.named(name, domain_id, project)
        if record is not None and record.user.iam is None:
            return record if await identity.passwords.matches(password, record.salt, record.password_hash) else None
        ldap = self._ldap if is_ldap or domain is None else None
        record = await ldap.authenticate(ldap_name, password) if ldap else None
        if record is None:
            await identity.passwords.matches(password)  # as slow as for a user who exists
        return record

    async def by_token(self, text: str, project: str | None = None) -> Login:
        """A new token for the bearer of another, to change the project. `project` is as in `by_password`."""
        login = await self._identity.login(text, fresh=True)
        old, record = login.token, login.record
        if record.user.iam is not None:
            raise NoAccess("IAM users have no roles; they use S3 and Swift only")
        if old.trust_id:
            raise Forbidden("a trust's token can't be exchanged for another")
        if old.credential_id or old.role:
            if project not in (None, old.project):
                raise NoAccess(f"this token is bound to project {old.project}")
            project = old.project
        new = self._identity.new_token(record.user)
        methods = tuple(dict.fromkeys(("token", *old.methods)))
        token = replace(old, id=new.id, issued_s=new.issued_s, methods=methods, first_id=old.first_id or old.id)
        return await self._scope(token, record, project)

    async def for_trust(self, login: Login, trust_id: str) -> Login:
        """Turn a trustee's login that was just made into one for the trust. Also raises NotFound and Forbidden."""
        identity, token, trusts = self._identity, login.token, Trusts(self._identity)
        if token.credential_id or token.role:
            raise NoAccess(f"this token is bound to project {token.project}")
        trustor, trust = await trusts.get(trust_id)
        if trust.trustee != token.user_id:
            raise Forbidden(f"{token.user_id} is not the trustee of this trust")
        expires_s = min(token.expires_s, int(trust.expires_s) or token.expires_s)
        if expires_s <= token.issued_s:
            raise NoAccess("the trust has expired")
        token = replace(token, project=trust.project, trust_id=trust.id, trustor_stamp=trustor.user.stamp)
        found = login_of(
            replace(token, expires_s=expires_s), login.record, await identity.registry(fresh=True), trustor
        )
        if found is None:
            raise Forbidden("the trustor lacks a role of this trust, or the trustor or the project is disabled")
        if trust.remaining_uses is not None:
            await trusts.count_use(trust.id)
        return found

    async def by_credential(self, credential_id: str, secret: str, *, client: str | None) -> Login:
        """Log in with an application credential."""
        identity = self._identity
        with identity.failures.attempt(credential_id, client):
            record = await identity.users.find(owner_of(credential_id))
            found = record.profile.credential(credential_id) if record else None
            stored = (bytes.fromhex(found.salt), bytes.fromhex(found.secret_hash)) if found else ()
            if not await identity.passwords.matches(secret, *stored) or record is None or found is None:
                raise BadCredentials("wrong application credential or secret")
        token = identity.new_token(record.user)
        expires_s = min(token.expires_s, int(found.expires_s) or token.expires_s)
        if expires_s <= token.issued_s:
            raise NoAccess("the application credential has expired")
        token = replace(token, expires_s=expires_s, methods=("application_credential",), credential_id=found.id)
        return await self._scope(token, record, found.project)

    async def _scope(self, token: Token, record: UserRecord, project: str | None) -> Login:
        registry = await self._identity.registry(fresh=True)
        if project is None:
            project = record.profile.default_project
            if project not in projects_of(record, registry):
                project = ""
        is_system = project == SYSTEM
        login = login_of(replace(token, project="" if is_system else project, system=is_system), record, registry)
        if login is None and is_system:
            raise NoAccess(f"{registry.user_name(record.user)} has no role for the system")
        if login is None:
            raise NoAccess(
                f"{registry.user_name(record.user)} lacks the role for project {project!r}, or one of them is disabled"
            )
        return login

    def text(self, login: Login) -> str:
        """The token as a client sends it. `Identity.login` and `Identity.by_token` are the reverse."""
        return self._identity.signer.sign(login.token)

    async def projects(self, user_id: str) -> dict[str, ProjectRole]:
        """The projects that a user can log in to, by name, with the role in each. Raises UnknownUser."""
        return projects_of(await self._identity.record(user_id), await self._identity.registry())

    async def revoke(self, token: Token, *, chain: bool = False) -> None:
        """End a token. Ending the first of a login, or any with `chain`, ends all tokens of that login.

        A token without an ID, or one more than a record can list, ends together with all of the user's tokens.
        This clock may be ahead, so an entry that looks expired is dropped only to make room, and the oldest first.
        """
        now_s, stamp = self._identity.clock(), self._identity.new_stamp()
        token_id = (token.first_id if chain else "") or token.id

        def change(record: UserRecord) -> UserRecord:
            revoked = dict(record.profile.revoked)
            if len(revoked) >= REVOKED_MAX and revoked[oldest := min(revoked, key=revoked.__getitem__)] <= now_s:
                del revoked[oldest]
            if token_id and len(revoked) < REVOKED_MAX:
                return with_profile(record, revoked=revoked | {token_id: token.expires_s})
            return with_profile(replace(record, user=replace(record.user, stamp=stamp)), revoked={})

        await self._identity.change_profile(token.user_id, change)


def new_credential_id(identity: Identity, user_id: str) -> str:
    """An application credential's ID contains its user's, so no index is needed to find it."""
    return new_owned_id(identity.random_bytes, user_id)
