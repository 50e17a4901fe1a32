"""Which role a user has in which project, and who the bearer of a token is. Pure.

Tokens and access keys name a project but hold no role. The role is worked out here whenever the cached record is read
again, so a change reaches tokens and keys that were issued before it.

Invariant: no role, a disabled user, a disabled project and a disabled domain all give None, never a weaker user.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass, replace

from proxy.identity.profiles import DEFAULT_PROJECT, ApplicationCredential, Assignment, ProjectRole, strongest
from proxy.identity.registry import Registry
from proxy.identity.tokens import Token
from proxy.identity.users import User, UserRecord


@dataclass(frozen=True, slots=True)
class Login:
    """A valid token and what it stands for now."""

    token: Token
    record: UserRecord
    user: User | None
    """The user in the token's project; None for an unscoped token."""
    credential: ApplicationCredential | None = None


def needs_registry(record: UserRecord, project: str) -> bool:
    """Whether the registry can matter. It does not for an owner in their home project who is in no group."""
    user, profile = record.user, record.profile
    return user.iam is not None or project != user.home or bool(profile.groups) or not profile.owns(project)


def is_enabled(record: UserRecord, registry: Registry) -> bool:
    """Whether the user may log in at all."""
    profile = record.profile
    return profile.enabled and not profile.missing and registry.is_domain_enabled(profile.domain)


def assignments_of(record: UserRecord, registry: Registry) -> list[Assignment]:
    """The user's own assignments and those of their groups. The admin of a home project is that of `default` too."""
    groups = filter(None, map(registry.groups.get, record.profile.groups))
    found = [*record.profile.assignments, *(one for group in groups for one in group.assignments)]
    if record.user.admin and registry.is_project_enabled(record.user.home):
        found.append(Assignment(DEFAULT_PROJECT, ProjectRole.ADMIN))
    return found


def role_in(record: UserRecord, registry: Registry, project: str) -> ProjectRole | None:
    """The role with which the user can act in a project now."""
    if not (is_enabled(record, registry) and registry.is_project_enabled(project)):
        return None
    return strongest(one.role for one in assignments_of(record, registry) if one.project == project)


def projects_of(record: UserRecord, registry: Registry) -> dict[str, ProjectRole]:
    """The projects that the user can log in to, by name, with the role in each."""
    names = sorted({one.project for one in assignments_of(record, registry)})
    return {name: role for name in names if (role := role_in(record, registry, name))}


def scoped(record: UserRecord, registry: Registry, project: str, wanted: ProjectRole | None = None) -> User | None:
    """The user acting in a project, with their strongest role or the `wanted` one; None if they can't."""
    user = record.user
    if user.iam is not None:
        return user if project == user.home and registry.is_project_enabled(project) else None
    held = role_in(record, registry, project)
    if held is None:
        return None
    given = (one.role for one in assignments_of(record, registry) if one.project == project)
    if wanted is not None and not any(wanted in one.implied for one in given):
        return None
    role = wanted or held
    if (project, role) == (user.project, user.role):
        return user
    return in_role(user, project, role)


def in_role(user: User, project: str, role: ProjectRole) -> User:
    """A stored user as they act with a role, whether or not they have it."""
    return replace(
        user,
        project=project,
        admin=role is ProjectRole.ADMIN,
        reader=role is ProjectRole.READER,
        guest=role is ProjectRole.GUEST,
        service=role is ProjectRole.SERVICE,
        reseller=role is ProjectRole.RESELLER_ADMIN,
    )


def login_of(token: Token, record: UserRecord, registry: Registry) -> Login | None:
    """What an unexpired token stands for; None if something has ended it."""
    profile = record.profile
    if not hmac.compare_digest(record.user.stamp, token.stamp) or not is_enabled(record, registry):
        return None
    if token.id in profile.revoked or token.first_id in profile.revoked:
        return None
    credential = profile.credential(token.credential_id)
    if token.credential_id and credential is None:
        return None
    if not token.project:
        return Login(token, record, None)
    user = scoped(record, registry, token.project, credential.role if credential else token.role)
    return None if user is None else Login(token, record, user, credential)
