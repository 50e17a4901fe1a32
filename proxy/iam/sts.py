"""STS: temporary credentials for a user, for a role, and for the bearer of an OpenID Connect token.

Invariants:
- A session has the restrictions of the access key that asked for it, and does not outlast that key. A key that is
  restricted to reading, buckets or prefixes assumes no role, nor does a session with session policies.
- A role that does not exist and one that does not trust the caller are refused alike.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from proxy.access.conditions import Context
from proxy.access.identity_policy import may_assume, trusts_provider
from proxy.access.policy_language import Kind
from proxy.access.variables import Value
from proxy.iam.call import caller_arn, denied
from proxy.iam.issuers import Issuers
from proxy.iam.protocol import IamError, Parameters, Result, invalid
from proxy.iam.web_identity import verify_token
from proxy.identity.directory import Directory, ManagedPolicy, Role
from proxy.identity.directory_store import read_directory
from proxy.identity.principals import with_current_policies
from proxy.identity.sessions import TOKEN_BYTES_MAX, Origin, Session, SessionTokens
from proxy.identity.users import User, is_name
from proxy.s3.signature.sigv4 import iso_time
from proxy.store.store import ObjectStore

_HOUR_S: Final = 3600
SESSION_S_MIN: Final = 900
SESSION_POLICIES_MAX: Final = 10
_ROLE: Final = re.compile(r"arn:aws:iam::([^:]+):role/\S+")
_OF_ROLES: Final = ("RoleArn", "RoleSessionName", "DurationSeconds", "Policy", "PolicyArns")


class Signer(NamedTuple):
    """Who signed a request, and what a session of theirs depends on."""

    user: User
    origin: Origin


class Sts:
    """The operations. They raise IamError and Unavailable."""

    def __init__(self, store: ObjectStore, tokens: SessionTokens, issuers: Issuers) -> None:
        self._store = store
        self._tokens = tokens
        self._issuers = issuers
        self.signed = {
            "AssumeRole": self._assume_role,
            "GetCallerIdentity": self._get_caller_identity,
            "GetSessionToken": self._get_session_token,
        }
        """Those that need a signature, by name."""

    async def _get_caller_identity(self, signer: Signer, parameters: Parameters, context: Context) -> Result:
        parameters.check_known(())
        user = signer.user
        return {
            "UserId": user.unique_id if user.iam else user.project,
            "Account": user.project,
            "Arn": caller_arn(user),
        }

    async def _get_session_token(self, signer: Signer, parameters: Parameters, context: Context) -> Result:
        parameters.check_known(("DurationSeconds",))
        if signer.user.session is not None:
            raise IamError("AccessDenied", "Cannot call GetSessionToken with session credentials.")
        life_s = parameters.number("DurationSeconds", 12 * _HOUR_S, SESSION_S_MIN, 36 * _HOUR_S)
        return self._credentials(_session(signer.origin, context, life_s))

    async def _assume_role(self, signer: Signer, parameters: Parameters, context: Context) -> Result:
        parameters.check_known((*_OF_ROLES, "ExternalId"))
        if signer.user.limits is not None or (signer.user.session is not None and signer.user.session.is_narrowed):
            raise IamError(
                "AccessDenied", "A restricted access key or a session with a session policy can't assume a role."
            )
        user = with_current_policies(await read_directory(self._store, signer.user.project), signer.user)
        directory, role = await self._role(parameters)
        external_id = parameters.text("ExternalId", "", 1224) or None
        context = _for_role(context._replace(user=user), directory, parameters, {"sts:externalid": external_id})
        if role is None or not may_assume(user, context, directory.arn(role), role.trust_policy):
            raise denied(user, context.action, parameters.text("RoleArn"))
        is_chained = user.iam is not None and user.iam.is_role
        life_s = parameters.number(
            "DurationSeconds", _HOUR_S, SESSION_S_MIN, _HOUR_S if is_chained else role.session_s_max
        )
        return self._role_credentials(_session(signer.origin, context, life_s), directory, role, parameters)

    async def assume_role_with_web_identity(self, parameters: Parameters, context: Context) -> Result:
        """AssumeRoleWithWebIdentity, which needs no signature."""
        parameters.check_known((*_OF_ROLES, "WebIdentityToken"))
        token = parameters.text("WebIdentityToken", chars_max=20_000).strip()
        directory, role = await self._role(parameters)
        identity = await verify_token(token, directory, self._issuers, context.now_s)
        context = _for_role(context, directory, parameters, identity.claims)
        if role is None or not trusts_provider(context, directory.arn(identity.provider), role.trust_policy):
            raise IamError("AccessDenied", f"Not authorized to perform {context.action}")
        life_s = parameters.number("DurationSeconds", _HOUR_S, SESSION_S_MIN, role.session_s_max)
        session = _session(Origin(fingerprint=identity.provider.id, project=directory.project), context, life_s)
        return {
            **self._role_credentials(replace(session, claims=identity.claims), directory, role, parameters),
            "SubjectFromWebIdentityToken": identity.subject,
            "Provider": identity.provider.url,
            "Audience": identity.audience,
        }

    async def _role(self, parameters: Parameters) -> tuple[Directory, Role | None]:
        arn = _ROLE.fullmatch(parameters.text("RoleArn"))
        if arn is None or not is_name(arn[1]):
            raise invalid("RoleArn must be arn:aws:iam::PROJECT:role/NAME.")
        directory = await read_directory(self._store, arn[1])
        return directory, directory.by_arn(Role, arn[0])

    def _role_credentials(self, session: Session, directory: Directory, role: Role, parameters: Parameters) -> Result:
        arns = parameters.members("PolicyArns", ".arn", chars_max=2048)
        if len(arns) > SESSION_POLICIES_MAX:
            raise invalid(f"PolicyArns takes at most {SESSION_POLICIES_MAX} policies.")
        for arn in arns:
            if directory.by_arn(ManagedPolicy, arn) is None:
                raise IamError("MalformedPolicyDocument", f"The role's project has no policy {arn}.")
        session = replace(
            session,
            project=directory.project,
            role_id=role.id,
            name=_session_name(parameters),
            policy=parameters.policy("Policy", Kind.IDENTITY) if "Policy" in parameters else "",
            policy_arns=tuple(arns),
        )
        assumed = f"arn:aws:sts::{directory.project}:assumed-role/{role.name}/{session.name}"
        return {
            **self._credentials(session),
            "AssumedRoleUser": {"AssumedRoleId": f"{role.id}:{session.name}", "Arn": assumed},
        }

    def _credentials(self, session: Session) -> Result:
        issued = self._tokens.issue(session)
        if len(issued.token) > TOKEN_BYTES_MAX:
            message = (
                f"The session's policy and claims don't fit into a token of {TOKEN_BYTES_MAX} bytes; shorten them."
            )
            raise IamError("PackedPolicyTooLarge", message)
        return {
            "Credentials": {
                "AccessKeyId": issued.access_key,
                "SecretAccessKey": issued.secret_key,
                "SessionToken": issued.token,
                "Expiration": iso_time(session.expires_s),
            }
        }


def _session_name(parameters: Parameters) -> str:
    return parameters.name("RoleSessionName", chars_max=64)


def _for_role(context: Context, directory: Directory, parameters: Parameters, keys: Mapping[str, Value]) -> Context:
    given = {**keys, "sts:rolesessionname": _session_name(parameters)}
    return context._replace(account=f"AUTH_{directory.project}", given=given)


def _session(origin: Origin, context: Context, life_s: int) -> Session:
    expires_s = int(context.now_s) + life_s
    if context.user is not None and context.user.key_expires_us:
        expires_s = min(expires_s, context.user.key_expires_us // 1_000_000)
    return Session(origin, int(context.now_s), expires_s)
