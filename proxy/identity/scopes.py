"""Which role a user has in which project, and who the bearer of a token is. Pure.

Tokens and access keys name a project but hold no role. The role is worked out here whenever the cached record is read
again, so a change reaches tokens and keys that were issued before it.

Invariants:
- No role, a disabled user, a disabled project and a disabled domain all give None, never a weaker user.
- An application credential or a trust gives no role that its owner lacks now.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from dataclasses import dataclass, replace

from proxy.identity.profiles import (
    BUILT_IN_ROLES,
    DEFAULT_PROJECT,
    SYSTEM,
    ApplicationCredential,
    Assignment,
    ExtraAssignment,
    ProjectRole,
    Trust,
    strongest,
)
from proxy.identity.registry import Registry
from proxy.identity.tokens import Token
from proxy.identity.users import User, UserRecord


@dataclass(frozen=True, slots=True)
class Login:
    """A valid token and what it stands for now."""

    token: Token
    record: UserRecord
    user: User | None
    """The user in the token's project; None for an unscoped token. The system's admin acts in the project `default`."""
    credential: ApplicationCredential | None = None
    trust: Trust | None = None
    trustor: UserRecord | None = None
    system_roles: tuple[str, ...] = ()
    """IDs, if the token is for the system."""

    @property
    def actor(self) -> UserRecord:
        """The user under whose ID the bearer acts."""
        return self.trustor if self.trustor and self.trust and self.trust.impersonation else self.record


def needs_registry(record: UserRecord, project: str) -> bool:
    """Whether the registry can matter. It does not for an owner in their home project who has no group or custom role."""
    user, profile = record.user, record.profile
    has_more = bool(profile.groups or profile.extra)
    return user.iam is not None or project != user.home or has_more or not profile.owns(project)


def is_enabled(record: UserRecord, registry: Registry) -> bool:
    """Whether the user may log in at all."""
    profile = record.profile
    return profile.enabled and not profile.missing and registry.is_domain_enabled(profile.domain)


def assignments_of(record: UserRecord, registry: Registry) -> list[Assignment]:
    """The user's own assignments and those of their groups. The admin of a home project is that of `default` too.

    A custom role counts as `guest`, and as the built-in roles that it implies.
    """
    groups = filter(None, map(registry.groups.get, record.profile.groups))
    found = [*record.profile.assignments, *(one for group in groups for one in group.assignments)]
    for scope, role_id in _extra_of(record, registry):
        if scope != SYSTEM:
            built_in = filter(None, map(BUILT_IN_ROLES.get, registry.included([role_id])))
            found += [Assignment(scope, role) for role in (ProjectRole.GUEST, *built_in)]
    if record.user.admin and registry.is_project_enabled(record.user.home):
        found.append(Assignment(DEFAULT_PROJECT, ProjectRole.ADMIN))
    return found


def _extra_of(record: UserRecord, registry: Registry) -> list[ExtraAssignment]:
    groups = filter(None, map(registry.groups.get, record.profile.groups))
    found = (*record.profile.extra, *(one for group in groups for one in group.extra))
    return [one for one in found if registry.has_role(one.role_id)]


def role_ids(record: UserRecord, registry: Registry, project: str) -> list[str]:
    """The IDs of all roles with which the user can act in a project now, the implied ones included."""
    if project == SYSTEM or not (is_enabled(record, registry) and registry.is_project_enabled(project)):
        return []
    given = (*assignments_of(record, registry), *_extra_of(record, registry))
    return registry.included(role_id for scope, role_id in given if scope == project)


def system_role_ids(record: UserRecord, registry: Registry) -> list[str]:
    """The same for the system. The admin of any project administers the whole cluster, and so is its admin too."""
    given = [one.role_id for one in _extra_of(record, registry) if one.scope == SYSTEM]
    if ProjectRole.ADMIN in projects_of(record, registry).values():
        given.insert(0, ProjectRole.ADMIN)
    return registry.included(given) if is_enabled(record, registry) else []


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
    held = role_ids(record, registry, project)
    if not held or (wanted is not None and wanted not in held):
        return None
    return _acting(user, registry, project, held, wanted)


def _delegated(owner: UserRecord, actor: User, registry: Registry, project: str, wanted: Sequence[str]) -> User | None:
    """The actor with just the `wanted` roles; None unless their owner has them all."""
    if not set(wanted).issubset(role_ids(owner, registry, project)):
        return None
    return _acting(actor, registry, project, registry.included(wanted))


def _acting(user: User, registry: Registry, project: str, ids: list[str], role: ProjectRole | None = None) -> User:
    """A stored user with the custom roles among `ids`, and with `role` or else the strongest built-in one."""
    role = role or strongest(filter(None, map(BUILT_IN_ROLES.get, ids))) or ProjectRole.GUEST
    if custom := {key: registry.roles[key].name for key in ids if key in registry.roles}:
        user = replace(user, custom_roles=custom)
    return user if (project, role) == (user.project, user.role) else in_role(user, project, role)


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


def login_of(token: Token, record: UserRecord, registry: Registry, trustor: UserRecord | None = None) -> Login | None:
    """What an unexpired token stands for; None if something has ended it. A trust's token needs its `trustor`."""
    profile = record.profile
    if not hmac.compare_digest(record.user.stamp, token.stamp) or not is_enabled(record, registry):
        return None
    if token.id in profile.revoked or token.first_id in profile.revoked:
        return None
    credential = profile.credential(token.credential_id)
    if token.credential_id and credential is None:
        return None
    if token.trust_id:
        return None if trustor is None else _trust_login(token, record, registry, trustor)
    if token.system:
        return _system_login(token, record, registry)
    if not token.project:
        return Login(token, record, None)
    if credential is not None:
        user = _delegated(record, record.user, registry, token.project, credential.role_ids)
        if user is not None and not credential.unrestricted:
            user = replace(user, by_restricted_credential=True)
    else:
        user = scoped(record, registry, token.project, token.role)
    return None if user is None else Login(token, record, user, credential)


def _trust_login(token: Token, trustee: UserRecord, registry: Registry, trustor: UserRecord) -> Login | None:
    trust = trustor.profile.trust(token.trust_id)
    if trust is None or not hmac.compare_digest(trustor.user.stamp, token.trustor_stamp):
        return None
    if (trust.trustee, trust.trustee_created_us) != (trustee.user.full_name, trustee.user.created_us):
        return None
    login = Login(token, trustee, None, trust=trust, trustor=trustor)
    user = _delegated(trustor, login.actor.user, registry, trust.project, trust.roles)
    return None if user is None else replace(login, user=user)


def _system_login(token: Token, record: UserRecord, registry: Registry) -> Login | None:
    held = tuple(system_role_ids(record, registry))
    user = in_role(record.user, DEFAULT_PROJECT, ProjectRole.ADMIN) if ProjectRole.ADMIN in held else None
    return Login(token, record, user, system_roles=held) if held else None
