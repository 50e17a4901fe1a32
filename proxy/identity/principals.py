"""IAM users and role sessions as the `User` that a request carries, with all their policies collected.

Authorization is a pure function, so it can't look up groups and attached policies. That is done here, once for as long as a
user is cached.

Invariant: pure. A session policy that was deleted denies everything: leaving it out could drop a Deny.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import replace

from proxy.identity.directory import BUILT_IN, Directory, Holder, IamUser, ManagedPolicy, Role
from proxy.identity.profiles import Profile
from proxy.identity.sessions import Session
from proxy.identity.users import STAMP_BYTES, IamPrincipal, User, UserRecord

_DENY_ALL = BUILT_IN["arn:aws:iam::aws:policy/AWSDenyAll"]
_ALL_OF_S3 = BUILT_IN["arn:aws:iam::aws:policy/AmazonS3FullAccess"]


def record_of(directory: Directory, user: IamUser) -> UserRecord:
    """An IAM user in the form that every user's credentials have."""
    shown = User(
        directory.project,
        user.name,
        directory.project,
        access_keys=tuple(key.access_key for key, _ in user.keys),
        created_us=user.created_us,
        stamp=hashlib.sha256((user.id + user.salt).encode()).digest()[:STAMP_BYTES],
        iam=_principal(directory, user),
    )
    return UserRecord(
        shown,
        tuple((key.access_key, secret) for key, secret in user.keys),
        bytes.fromhex(user.salt),
        bytes.fromhex(user.password_hash),
        described=tuple(key for key, _ in user.keys),
        stored_profile=Profile(default_project=directory.project),
    )


def with_credentials(user: IamUser, record: UserRecord) -> IamUser:
    """The user with the keys and the password of a changed record."""
    keys = tuple((record.access_key(name), secret) for name, secret in record.secret_keys)
    return replace(user, keys=keys, salt=record.salt.hex(), password_hash=record.password_hash.hex())


def role_session(directory: Directory, session: Session) -> User | None:
    """Who signs with a role's session; None if the role was deleted."""
    role = directory.entities.get(session.role_id)
    if not isinstance(role, Role):
        return None
    principal = _principal(directory, role, session)
    return User(directory.project, f"{role.name}/{session.name}", directory.project, iam=principal, session=session)


def narrowed_session(directory: Directory, user: User, session: Session) -> User:
    """Who signs with a user's session that has policies and no role.

    An owner's session becomes an IAM principal, so that every check that applies policies sees it.
    """
    principal = user.iam or IamPrincipal(user.names[-1], user.id, policies=(_ALL_OF_S3.document,))
    principal = replace(principal, federated_name=session.name, tags={**principal.tags, **_lower(session.tags)})
    return replace(
        user,
        admin=False,
        reseller=False,
        service=False,
        iam=restricted(principal, _session_policies(directory, session)),
        parent=user if user.iam is None or session.name else None,
    )


def restricted(principal: IamPrincipal, *restrictions: tuple[str, ...]) -> IamPrincipal:
    """The principal, unable to do anything that one of these sets of policies does not allow."""
    return replace(
        principal, ceilings=principal.ceilings + restrictions, restrictions=principal.restrictions + restrictions
    )


def with_current_policies(directory: Directory, user: User) -> User:
    """The same caller with the policies of this directory. One who is no longer in it is denied everything."""
    if user.iam is None:
        return user
    if user.parent is not None and user.session is not None:
        parent = with_current_policies(directory, user.parent)
        return replace(narrowed_session(directory, parent, user.session), session=user.session)
    holder = directory.entities.get(user.iam.id)
    if not isinstance(holder, Holder):
        return replace(user, iam=replace(user.iam, policies=(_DENY_ALL.document,)))
    name = user.name if user.iam.is_role else holder.name
    principal = _principal(directory, holder, user.session if user.iam.is_role else None)
    return replace(user, name=name, iam=restricted(principal, *user.iam.restrictions))


def _principal(directory: Directory, holder: Holder, session: Session | None = None) -> IamPrincipal:
    holders = [holder, *directory.groups_of(holder)] if isinstance(holder, IamUser) else [holder]
    policies = [text for one in holders for text in (*one.inline.values(), *_documents(directory, one.attached))]
    ceilings = [_documents(directory, [holder.boundary])] if holder.boundary else []
    if session is not None and session.is_narrowed:
        ceilings.append(_session_policies(directory, session))
    return IamPrincipal(
        directory.arn(holder),
        holder.id,
        isinstance(holder, Role),
        tuple(dict.fromkeys(policies)),
        tuple(ceilings),
        _lower(holder.tags) | _lower(session.tags if session else {}),
    )


def _session_policies(directory: Directory, session: Session) -> tuple[str, ...]:
    return (*filter(None, [session.policy]), *_documents(directory, session.policy_arns))


def _lower(tags: Mapping[str, str]) -> dict[str, str]:
    return {name.lower(): value for name, value in tags.items()}


def _documents(directory: Directory, arns: Iterable[str]) -> tuple[str, ...]:
    return tuple((directory.by_arn(ManagedPolicy, arn) or _DENY_ALL).document for arn in arns)
