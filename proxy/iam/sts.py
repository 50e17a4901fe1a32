"""STS: temporary credentials for a user, for a role, and for the bearer of an OpenID Connect token.

Invariants:
- A session has the restrictions of the access key that asked for it, and does not outlast that key. A key that is
  restricted to reading, buckets or prefixes assumes no role, nor does a session with session policies.
- A session without a role never has a right that its user lacks, and no session can ask for one.
- A role that does not exist and one that does not trust the caller are refused alike.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from proxy.access.conditions import Context
from proxy.access.identity_policy import may_assume, trusts_provider, verdict_of
from proxy.access.policy_language import PolicyKind
from proxy.access.variables import Value
from proxy.iam.call import caller_arn, denied
from proxy.iam.issuers import Issuers
from proxy.iam.protocol import IamError, Parameters, Result, invalid
from proxy.iam.session_tags import SessionTags, tags_of_request
from proxy.iam.tags import resource_keys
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
_NO_ROLE: Final = re.compile(r"|arn:(?!aws[\w-]*:(?:iam|sts)|(?!minio:).*role/).*", re.IGNORECASE)
"""What MinIO's clients send as RoleArn. A misspelled role must not match: its session would get the caller's rights."""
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
            "GetFederationToken": self._get_federation_token,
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

    async def _get_federation_token(self, signer: Signer, parameters: Parameters, context: Context) -> Result:
        parameters.check_known(("Name", "DurationSeconds", "Policy", "PolicyArns", "Tags"))
        name, tags = parameters.name("Name", chars_max=32), tags_of_request(parameters, None)
        directory, user = await self._key_holder(signer, "GetFederationToken")
        arn = f"arn:aws:sts::{user.project}:federated-user/{name}"
        for needed in _needed(context._replace(user=user), tags):
            if not verdict_of(user, needed, arn).allowed:
                raise denied(user, needed.action, arn)
        life_s = parameters.number("DurationSeconds", 12 * _HOUR_S, SESSION_S_MIN, 36 * _HOUR_S)
        session = _session(signer.origin, context, life_s if user.iam else min(life_s, _HOUR_S))
        session = _with_policies(tags.applied_to(session), directory, parameters)
        return {
            **self._credentials(replace(session, name=name, narrows_user=True)),
            "FederatedUser": {"FederatedUserId": f"{user.project}:{name}", "Arn": arn},
        }

    async def _assume_no_role(self, signer: Signer, parameters: Parameters, context: Context) -> Result:
        """MinIO's AssumeRole: the caller's own rights. It needs no permission, but a policy can deny it."""
        parameters.check_known((*_OF_ROLES, "ExternalId"))
        directory, user = await self._key_holder(signer, "AssumeRole without a role")
        arn = caller_arn(user)
        if verdict_of(user, context._replace(user=user), arn).denial:
            raise denied(user, context.action, arn)
        life_s = parameters.number("DurationSeconds", _HOUR_S, SESSION_S_MIN, 365 * 24 * _HOUR_S)
        session = _with_policies(_session(signer.origin, context, life_s), directory, parameters)
        return {
            **self._credentials(replace(session, narrows_user=session.is_narrowed)),
            "AssumedRoleUser": {"AssumedRoleId": user.unique_id, "Arn": arn},
        }

    async def _key_holder(self, signer: Signer, operation: str) -> tuple[Directory, User]:
        """The caller with current policies. Refuses a session, which could otherwise renew or widen itself."""
        if signer.user.session is not None:
            raise IamError("AccessDenied", f"Cannot call {operation} with session credentials.")
        directory = await read_directory(self._store, signer.user.project)
        return directory, with_current_policies(directory, signer.user)

    async def _assume_role(self, signer: Signer, parameters: Parameters, context: Context) -> Result:
        if _NO_ROLE.fullmatch(parameters.text("RoleArn", "")):
            return await self._assume_no_role(signer, parameters, context)
        parameters.check_known((*_OF_ROLES, "ExternalId", "Tags", "TransitiveTagKeys"))
        if signer.user.is_confined or (signer.user.session is not None and signer.user.session.is_narrowed):
            raise IamError(
                "AccessDenied", "A restricted access key or a session with a session policy can't assume a role."
            )
        user = with_current_policies(await read_directory(self._store, signer.user.project), signer.user)
        directory, role = await self._role(parameters)
        external_id = parameters.text("ExternalId", "", 1224) or None
        keys = {"sts:externalid": external_id, **resource_keys(role)}
        context = _for_role(context._replace(user=user), directory, parameters, keys)
        tags = tags_of_request(parameters, user.session)
        for needed in _needed(context, tags):
            if role is None or not may_assume(user, needed, directory.arn(role), role.trust_policy):
                raise denied(user, needed.action, parameters.text("RoleArn"))
        assert role is not None
        is_chained = user.iam is not None and user.iam.is_role
        life_s = parameters.number(
            "DurationSeconds", _HOUR_S, SESSION_S_MIN, _HOUR_S if is_chained else role.session_s_max
        )
        session = tags.applied_to(_session(signer.origin, context, life_s))
        if signer.user.session is not None:  # a forged session must not outlive its key through a chain
            session = replace(session, cluster_key=signer.user.session.cluster_key)
        return self._role_credentials(session, directory, role, parameters)

    async def assume_role_with_web_identity(self, parameters: Parameters, context: Context) -> Result:
        """AssumeRoleWithWebIdentity, which needs no signature."""
        parameters.check_known((*_OF_ROLES, "WebIdentityToken"))
        token = parameters.text("WebIdentityToken", chars_max=20_000).strip()
        directory, role = await self._role(parameters)
        identity = await verify_token(token, directory, self._issuers, context.now_s)
        context = _for_role(context, directory, parameters, {**identity.claims, **resource_keys(role)})
        for needed in _needed(context, identity.tags):
            if role is None or not trusts_provider(needed, directory.arn(identity.provider), role.trust_policy):
                raise IamError("AccessDenied", f"Not authorized to perform {needed.action}")
        assert role is not None
        life_s = parameters.number("DurationSeconds", _HOUR_S, SESSION_S_MIN, role.session_s_max)
        session = _session(Origin(fingerprint=identity.provider.id, project=directory.project), context, life_s)
        session = identity.tags.applied_to(replace(session, claims=identity.claims))
        return {
            **self._role_credentials(session, directory, role, parameters),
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
        session = _with_policies(session, directory, parameters)
        session = replace(session, project=directory.project, role_id=role.id, name=_session_name(parameters))
        assumed = f"arn:aws:sts::{directory.project}:assumed-role/{role.name}/{session.name}"
        return {
            **self._credentials(session),
            "AssumedRoleUser": {"AssumedRoleId": f"{role.id}:{session.name}", "Arn": assumed},
        }

    def _credentials(self, session: Session) -> Result:
        issued = self._tokens.issue(session)
        if len(issued.token) > TOKEN_BYTES_MAX:
            message = f"The session's policy, tags and claims exceed a token of {TOKEN_BYTES_MAX} bytes; shorten them."
            raise IamError("PackedPolicyTooLarge", message)
        return {
            "Credentials": {
                "AccessKeyId": issued.access_key,
                "SecretAccessKey": issued.secret_key,
                "SessionToken": issued.token,
                "Expiration": iso_time(session.expires_s),
            }
        }


def _with_policies(session: Session, directory: Directory, parameters: Parameters) -> Session:
    arns = parameters.members("PolicyArns", ".arn", chars_max=2048)
    if len(arns) > SESSION_POLICIES_MAX:
        raise invalid(f"PolicyArns takes at most {SESSION_POLICIES_MAX} policies.")
    for arn in arns:
        if directory.by_arn(ManagedPolicy, arn) is None:
            raise IamError("MalformedPolicyDocument", f"The project {directory.project} has no policy {arn}.")
    policy = parameters.policy("Policy", PolicyKind.IDENTITY) if "Policy" in parameters else ""
    return replace(session, policy=policy, policy_arns=tuple(arns))


def _needed(context: Context, tags: SessionTags) -> list[Context]:
    """The request as each action that it needs."""
    context = context._replace(given={**context.given, **tags.condition_keys})
    return [context, context._replace(action="sts:TagSession")] if tags.pairs else [context]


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
