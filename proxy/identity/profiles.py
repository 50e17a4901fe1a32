"""The part of a user's record that says where they may log in: domain, groups, roles and application credentials.

It is stored in the record, so that one read authenticates a user and one conditional write changes them.

Invariants:
- A record without a profile, as version 0.1 writes it, means `Profile.of_owner`.
- Release 0.2 takes a field that it does not know for damage. So later fields are stored only while they are in use.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, replace
from enum import StrEnum
from typing import Any, Final, NamedTuple

DEFAULT_DOMAIN: Final = "default"
LDAP_DOMAIN: Final = "ldap"
DEFAULT_PROJECT: Final = "default"
"""Where commands put servers and volumes unless told otherwise. It always exists."""
REVOKED_MAX: Final = 500
SYSTEM: Final = "/system"
"""The scope of roles that are for the whole cluster. No project's ID has a slash."""


class ProjectRole(StrEnum):
    """What a user may do in a project. Member includes reader, and every role after it includes both."""

    GUEST = "guest"
    """Its holder logs in to the project, and may do there only what ACLs and bucket policies give them."""
    READER = "reader"
    MEMBER = "member"
    SERVICE = "service"
    """Its holder's token is good as Swift's X-Service-Token, for the users of every project."""
    RESELLER_ADMIN = "ResellerAdmin"
    """Its holder administers all accounts of the object store, and nothing else."""
    ADMIN = "admin"
    """As in OpenStack, it reaches beyond its project: its holder administers the whole cluster."""

    @property
    def implied(self) -> tuple[ProjectRole, ...]:
        """This role and those that it includes, the weakest first."""
        weaker = _ORDER[: _ORDER.index(self)]
        return (*(role for role in weaker if role in (ProjectRole.READER, ProjectRole.MEMBER)), self)

    @property
    def needs_format_3(self) -> bool:
        """Whether release 0.2 takes a record with this role for damaged."""
        return self in (ProjectRole.GUEST, ProjectRole.SERVICE, ProjectRole.RESELLER_ADMIN)

    @classmethod
    def _missing_(cls, value: object) -> ProjectRole | None:
        """Find a role by its name in any case, as Keystone does."""
        return next((role for role in cls if role.lower() == str(value).lower()), None)


_ORDER: Final = tuple(ProjectRole)
BUILT_IN_ROLES: Final[Mapping[str, ProjectRole]] = {role.value: role for role in ProjectRole}
"""By ID, which is their name."""


def strongest(roles: Iterable[ProjectRole]) -> ProjectRole | None:
    """The role that gives the most; None if there are none."""
    return max(roles, key=_ORDER.index, default=None)


class Assignment(NamedTuple):
    """A role in a project, held by a user or a group."""

    project: str
    role: ProjectRole


def decode_assignments(stored: Any) -> tuple[Assignment, ...]:
    """Assignments from JSON. Raises ValueError, TypeError."""
    return tuple(Assignment(str(project), ProjectRole(role)) for project, role in stored)


class ExtraAssignment(NamedTuple):
    """A custom role in a project, or any role in the scope SYSTEM."""

    scope: str
    role_id: str


def decode_extra(stored: Any) -> tuple[ExtraAssignment, ...]:
    """The extra assignments of a stored profile or group. Raises ValueError, TypeError."""
    return tuple(ExtraAssignment(*one) for one in stored.get("extra", ()))


def without_empty(stored: dict[str, Any], *names: str) -> dict[str, Any]:
    """An object for JSON without those of the named fields that are empty."""
    return {name: value for name, value in stored.items() if value or name not in names}


@dataclass(frozen=True, slots=True, kw_only=True)
class Trust:
    """Roles in one project that a user has delegated to another. It works while its trustor has them all."""

    id: str
    trustee: str
    trustee_created_us: int
    project: str
    roles: tuple[str, ...]
    """IDs."""
    impersonation: bool = False
    """Whether the trustee acts under the trustor's ID."""
    expires_s: float = 0
    """Seconds since 1970; 0: never."""
    remaining_uses: int | None = None
    """How many more tokens it gives; None: any number."""

    def has_expired(self, now_s: float) -> bool:
        return 0 < self.expires_s <= now_s


@dataclass(frozen=True, slots=True, kw_only=True)
class ApplicationCredential:
    """A secret with which a program logs in to one project. It works while its user has `role` there."""

    id: str
    name: str
    project: str
    role: ProjectRole
    description: str = ""
    expires_s: float = 0
    """Seconds since 1970; 0: never."""
    unrestricted: bool = False
    """Whether it may create and delete other credentials."""
    salt: str = field(default="", repr=False)
    secret_hash: str = field(default="", repr=False)
    custom_roles: tuple[str, ...] = ()
    """IDs. Its user must have these too."""

    @property
    def role_ids(self) -> tuple[str, ...]:
        """All roles that it names."""
        return (self.role, *self.custom_roles)


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    domain: str = DEFAULT_DOMAIN
    description: str = ""
    default_project: str = ""
    enabled: bool = True
    missing: bool = False
    """The LDAP server no longer has this user."""
    suspended: bool = False
    """The home project may be disabled; the registry says whether it is."""
    assignments: tuple[Assignment, ...] = ()
    groups: tuple[str, ...] = ()
    """IDs. Those of deleted groups mean nothing, and are never used again."""
    credentials: tuple[ApplicationCredential, ...] = ()
    revoked: Mapping[str, int] = field(default_factory=dict, hash=False)
    """IDs of revoked tokens, and when each expires."""
    extra: tuple[ExtraAssignment, ...] = ()
    """Those of deleted roles mean nothing."""
    trusts: tuple[Trust, ...] = ()
    """Those that this user has given."""
    fences: Mapping[str, str] = field(default_factory=dict, hash=False, repr=False)
    """Fencing tokens, by project. They give no right; see `project_roles`."""
    attributes: str = ""

    @classmethod
    def of_owner(cls, project: str, admin: bool) -> Profile:
        """The profile of a user who has one project and may do everything in it."""
        role = ProjectRole.ADMIN if admin else ProjectRole.MEMBER
        return cls(default_project=project, assignments=(Assignment(project, role),))

    def direct_role(self, project: str) -> ProjectRole | None:
        """The strongest role that was given to the user and not to a group."""
        return strongest(one.role for one in self.assignments if one.project == project)

    def owns(self, home: str) -> bool:
        """Whether the user may do everything in their home project, whatever the registry says."""
        is_active = self.enabled and not self.suspended and self.domain == DEFAULT_DOMAIN
        return is_active and self.direct_role(home) not in (None, ProjectRole.GUEST, ProjectRole.READER)

    def credential(self, credential_id: str) -> ApplicationCredential | None:
        return next((one for one in self.credentials if one.id == credential_id), None)

    def trust(self, trust_id: str) -> Trust | None:
        return next((one for one in self.trusts if one.id == trust_id), None)

    def without_project(self, project: str) -> Profile:
        """The profile after a project was deleted."""
        return replace(
            self,
            default_project="" if self.default_project == project else self.default_project,
            assignments=tuple(one for one in self.assignments if one.project != project),
            credentials=tuple(one for one in self.credentials if one.project != project),
            extra=tuple(one for one in self.extra if one.scope != project),
            trusts=tuple(one for one in self.trusts if one.project != project),
            fences={key: one for key, one in self.fences.items() if key != project},
        )


def encode_profile(profile: Profile) -> dict[str, Any]:
    """A profile for JSON."""
    stored = without_empty(asdict(profile), "extra", "trusts", "fences", "attributes")
    return stored | {"credentials": [without_empty(one, "custom_roles") for one in stored["credentials"]]}


def decode_profile(stored: Any) -> Profile:
    """The reverse of `encode_profile`. An unknown field may be a restriction, so it raises TypeError."""
    parts = {
        "assignments": decode_assignments(stored["assignments"]),
        "groups": tuple(stored["groups"]),
        "credentials": tuple(
            ApplicationCredential(
                **one | {"role": ProjectRole(one["role"]), "custom_roles": tuple(one.get("custom_roles", ()))}
            )
            for one in stored["credentials"]
        ),
        "extra": decode_extra(stored),
        "trusts": tuple(Trust(**one | {"roles": tuple(one["roles"])}) for one in stored.get("trusts", ())),
    }
    return Profile(**stored | parts)
