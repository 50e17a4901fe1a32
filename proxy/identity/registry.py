"""The registry: domains, projects, groups, custom roles, new names and the catalog, as one document in the store.

They are few and seldom change, and their names must be unique, so one conditional write replaces them all. A project
need not be listed here: one that `ringstead user add` made exists through its users until somebody changes it.

Invariants:
- A project that is not listed is enabled and in the default domain.
- A registry that uses nothing newer than release 0.2 is stored as that release stores it. Any other has version 2,
  which 0.2 refuses, so it can't drop a part by writing the rest.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Final

from proxy.identity.catalog import Catalog, decode_catalog
from proxy.identity.profiles import (
    BUILT_IN_ROLES,
    DEFAULT_DOMAIN,
    Assignment,
    ExtraAssignment,
    decode_assignments,
    decode_extra,
    without_empty,
)
from proxy.identity.users import Conflict, CorruptRecord, NotFound, User
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import JSON

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore

REGISTRY_BYTES_MAX: Final = 4 * 1024 * 1024
_NAME: Final = ObjectName(RESERVED_ACCOUNT, b"\x00registry", b"registry")
_FLAG_BYTES: Final = len(', "deleting": true')
"""A full registry may grow by so much, so that projects can still be disabled and deleted."""


@dataclass(frozen=True, slots=True)
class Domain:
    """A namespace of users and groups. Disabling it disables its users and projects."""

    id: str
    name: str
    description: str = ""
    enabled: bool = True
    attributes: str = ""


@dataclass(frozen=True, slots=True)
class Project:
    """What owns buckets, servers and volumes."""

    name: str
    """The name that it was created with, which stays its ID. So it is unique across domains."""
    description: str = ""
    enabled: bool = True
    domain: str = DEFAULT_DOMAIN
    tags: tuple[str, ...] = ()
    renamed_to: str = ""
    generation: int = 0
    """The registry's `deletion_count` when it was listed. A later project of this name has a higher one."""
    deleting: bool = False
    """Its deletion has begun. Only a new generation clears this."""
    attributes: str = ""

    def check_not_deleting(self) -> None:
        """Check that roles may still be granted in the project. Raises Conflict."""
        if self.deleting:
            raise Conflict(
                f"project {self.name} is being deleted; if that was interrupted, delete it again or enable it"
            )

    @property
    def current_name(self) -> str:
        """What the Identity API calls it."""
        return self.renamed_to or self.name

    @property
    def state(self) -> str:
        """The text that lists show."""
        return "deleting" if self.deleting else "enabled" if self.enabled else "disabled"

    @property
    def label(self) -> str:
        """The project's label in lists that go by ID."""
        return f"{self.name} (renamed to {self.renamed_to})" if self.renamed_to else self.name


@dataclass(frozen=True, slots=True)
class Group:
    """Roles that several users share. Each user's profile lists their groups."""

    id: str
    name: str
    description: str = ""
    domain: str = DEFAULT_DOMAIN
    assignments: tuple[Assignment, ...] = ()
    extra: tuple[ExtraAssignment, ...] = ()
    attributes: str = ""


@dataclass(frozen=True, slots=True)
class CustomRole:
    """A role that an administrator has defined."""

    id: str
    name: str
    description: str = ""
    implies: tuple[str, ...] = ()
    """IDs of the roles that its holders have too."""
    attributes: str = ""


@dataclass(frozen=True, slots=True)
class UserName:
    """The name of a renamed user. It is kept here so that a login finds it without reading all users."""

    name: str
    created_us: int
    """The user's. A later user with the same ID does not inherit the name."""


@dataclass(frozen=True, slots=True)
class Registry:
    """The mappings are by ID."""

    domains: Mapping[str, Domain] = field(default_factory=lambda: {DEFAULT_DOMAIN: Domain(DEFAULT_DOMAIN, "Default")})
    projects: Mapping[str, Project] = field(default_factory=dict)
    groups: Mapping[str, Group] = field(default_factory=dict)
    roles: Mapping[str, CustomRole] = field(default_factory=dict)
    user_names: Mapping[str, UserName] = field(default_factory=dict)
    catalog: Catalog = field(default_factory=Catalog)
    deletion_count: int = 0
    """How many deletions of projects were finished or cancelled since the cluster has data format 3."""

    def project(self, name: str) -> Project:
        """A project's settings, listed or not."""
        return self.projects.get(name) or Project(name, generation=self.deletion_count)

    def current(self, project: Project) -> Project:
        """A project that was listed, as it is now. Raises NotFound if it was deleted, even if another has its name."""
        found = self.projects.get(project.name)
        if found is None or found.generation != project.generation:
            raise NotFound(f"project {project.name} was deleted meanwhile, or its deletion was cancelled")
        return found

    def project_named(self, name: str) -> str | None:
        """The ID of the project that may have this name now; None for the first name of a renamed project."""
        renamed = (one.name for one in self.projects.values() if one.current_name == name)
        return next(renamed, None if name in self.projects else name)

    def user_name(self, user: User) -> str:
        """The name with which a user logs in now."""
        entry = self.user_names.get(user.full_name)
        return entry.name if entry is not None and entry.created_us == user.created_us else user.name

    def users_renamed_to(self, name: str) -> list[str]:
        """The IDs of those who may have this name through a renaming. `user_name` decides."""
        return [key for key, entry in self.user_names.items() if entry.name == name]

    def has_role(self, role_id: str) -> bool:
        """Whether a built-in or custom role has this ID."""
        return role_id in BUILT_IN_ROLES or role_id in self.roles

    def role_name(self, role_id: str) -> str:
        """The name of a built-in or custom role. Raises NotFound."""
        if not self.has_role(role_id):
            raise NotFound(f"there is no role {role_id!r}")
        return self.roles[role_id].name if role_id in self.roles else str(role_id)

    def role_named(self, id_or_name: str) -> str | None:
        """The ID of the role with this ID, or with this name in any case."""
        if id_or_name in self.roles:
            return id_or_name
        wanted = id_or_name.lower()
        return next(
            (key for key in (*BUILT_IN_ROLES, *self.roles) if wanted in (key, self.role_name(key).lower())), None
        )

    def implied_by(self, role_id: str) -> tuple[str, ...]:
        """The IDs of the roles that an existing role implies directly."""
        return self.roles[role_id].implies if role_id in self.roles else BUILT_IN_ROLES[role_id].implied[-2:-1]

    def included(self, role_ids: Iterable[str]) -> list[str]:
        """The IDs of those of the roles that exist, followed by all that they imply."""
        found = list(dict.fromkeys(filter(self.has_role, role_ids)))
        for role_id in found:  # grows meanwhile
            found += [one for one in self.implied_by(role_id) if one not in found]
        return found

    def domain(self, id_or_name: str) -> Domain:
        """A domain by its ID, or by its name in any case. Raises NotFound."""
        named = (one for one in self.domains.values() if one.name.lower() == id_or_name.lower())
        found = self.domains.get(id_or_name) or next(named, None)
        if found is None:
            raise NotFound(f"there is no domain {id_or_name!r}")
        return found

    def group(self, group_id: str) -> Group:
        """A group by its ID. Raises NotFound."""
        if group_id not in self.groups:
            raise NotFound(f"there is no group {group_id!r}")
        return self.groups[group_id]

    def group_named(self, name: str, domain: str) -> Group | None:
        """A domain's group by its name in any case."""
        wanted = (name.lower(), domain)
        return next((one for one in self.groups.values() if (one.name.lower(), one.domain) == wanted), None)

    def is_domain_enabled(self, domain: str) -> bool:
        """Whether a domain exists and is enabled."""
        return domain in self.domains and self.domains[domain].enabled

    def is_project_enabled(self, name: str) -> bool:
        """Whether a project and its domain are enabled."""
        project = self.projects.get(name)
        return project is None or (project.enabled and self.is_domain_enabled(project.domain))


EMPTY: Final = Registry()


class RegistryStore:
    """Reads and changes the registry. All methods raise CorruptRecord and Unavailable."""

    def __init__(self, store: ObjectStore) -> None:
        self._records = store.records
        self._parsed = (EMPTY, "")

    async def read(self, *, final: bool = False) -> Registry:
        """The current registry; `final` as in `StoredRecords.read`."""
        registry, etag = self._parsed
        stored = await self._records.read(_NAME, known_etag=etag, final=final)
        if stored.etag != etag:
            registry = EMPTY if stored.data is None else _decode(stored.data)
            self._parsed = (registry, stored.etag)
        return registry

    async def change(self, change: Callable[[Registry], Registry]) -> Registry:
        """Store a changed registry; `change` runs again if another process was quicker. Raises Conflict if it is full."""
        before = await self.read(final=True)
        if change(before) == before:  # needs no write, so it works in a full cluster too
            return before

        def change_data(before: bytes | None) -> bytes:
            after = _encode(change(EMPTY if before is None else _decode(before)))
            if len(after) > REGISTRY_BYTES_MAX and len(after) > len(before or b"") + _FLAG_BYTES:
                raise Conflict(f"projects and groups take at most {REGISTRY_BYTES_MAX >> 20} MiB; delete unused ones")
            return after

        stored = await self._records.change(_NAME, change_data, JSON)
        assert stored.data is not None
        registry = _decode(stored.data)
        self._parsed = (registry, stored.etag)
        return registry


def _encode(registry: Registry) -> bytes:
    whole = asdict(registry, dict_factory=lambda fields: without_empty(dict(fields), "attributes"))
    stored = without_empty(whole, "roles", "user_names", "deletion_count")
    stored["projects"] = {
        key: without_empty(one, "renamed_to", "generation", "deleting") for key, one in stored["projects"].items()
    }
    stored["groups"] = {key: without_empty(one, "extra") for key, one in stored["groups"].items()}
    if registry.catalog == EMPTY.catalog:
        del stored["catalog"]
    is_newer = (
        stored.keys() > {"domains", "projects", "groups"}
        or any(one.renamed_to or one.deleting for one in registry.projects.values())
        or any(one.extra for one in registry.groups.values())
        or any("attributes" in one for kind in ("domains", "projects", "groups") for one in stored[kind].values())
    )
    return json.dumps({"version": 2 if is_newer else 1, **stored}).encode()


def _decode(data: bytes) -> Registry:
    try:
        stored = json.loads(data)
        if stored["version"] not in (1, 2):
            raise ValueError("written by another version")
        return Registry(
            {key: Domain(**one) for key, one in stored["domains"].items()},
            {key: Project(**one | {"tags": tuple(one["tags"])}) for key, one in stored["projects"].items()},
            {
                key: Group(**one | {"assignments": decode_assignments(one["assignments"]), "extra": decode_extra(one)})
                for key, one in stored["groups"].items()
            },
            {
                key: CustomRole(**one | {"implies": tuple(one["implies"])})
                for key, one in stored.get("roles", {}).items()
            },
            {key: UserName(**one) for key, one in stored.get("user_names", {}).items()},
            decode_catalog(stored["catalog"]) if "catalog" in stored else Catalog(),
            int(stored.get("deletion_count", 0)),
        )
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise CorruptRecord(f"the registry of projects can't be read: {error}") from error
