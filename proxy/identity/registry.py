"""The registry: the cluster's domains, projects and groups, as one document in the store.

They are few and seldom change, and their names must be unique, so one conditional write replaces them all. A project
need not be listed here: one that `ringstead user add` made exists through its users until somebody changes it.

Invariant: a project that is not listed is enabled and in the default domain.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Final

from proxy.identity.profiles import DEFAULT_DOMAIN, Assignment, decode_assignments
from proxy.identity.users import Conflict, CorruptRecord, NotFound
from proxy.store.names import RESERVED_ACCOUNT, ObjectName
from proxy.store.records.stored import JSON

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore

REGISTRY_BYTES_MAX: Final = 4 * 1024 * 1024
_NAME: Final = ObjectName(RESERVED_ACCOUNT, b"\x00registry", b"registry")
_VERSION: Final = 1


@dataclass(frozen=True, slots=True)
class Domain:
    """A namespace of users and groups. Disabling it disables its users and projects."""

    id: str
    name: str
    description: str = ""
    enabled: bool = True


@dataclass(frozen=True, slots=True)
class Project:
    """What owns buckets, servers and volumes. Its name is its ID, and so is unique across domains."""

    name: str
    description: str = ""
    enabled: bool = True
    domain: str = DEFAULT_DOMAIN
    tags: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Group:
    """Roles that several users share. Each user's profile lists their groups."""

    id: str
    name: str
    description: str = ""
    domain: str = DEFAULT_DOMAIN
    assignments: tuple[Assignment, ...] = ()


@dataclass(frozen=True, slots=True)
class Registry:
    """Domains, projects and groups, by ID."""

    domains: Mapping[str, Domain] = field(default_factory=lambda: {DEFAULT_DOMAIN: Domain(DEFAULT_DOMAIN, "Default")})
    projects: Mapping[str, Project] = field(default_factory=dict)
    groups: Mapping[str, Group] = field(default_factory=dict)

    def project(self, name: str) -> Project:
        """A project's settings, listed or not."""
        return self.projects.get(name) or Project(name)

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
            if len(after) > REGISTRY_BYTES_MAX and len(after) > len(before or b"") + len("false"):
                raise Conflict(f"projects and groups take at most {REGISTRY_BYTES_MAX >> 20} MiB; delete unused ones")
            return after

        stored = await self._records.change(_NAME, change_data, JSON)
        assert stored.data is not None
        registry = _decode(stored.data)
        self._parsed = (registry, stored.etag)
        return registry


def _encode(registry: Registry) -> bytes:
    return json.dumps({"version": _VERSION, **asdict(registry)}).encode()


def _decode(data: bytes) -> Registry:
    try:
        stored = json.loads(data)
        if stored["version"] != _VERSION:
            raise ValueError("written by another version")
        return Registry(
            {key: Domain(**one) for key, one in stored["domains"].items()},
            {key: Project(**one | {"tags": tuple(one["tags"])}) for key, one in stored["projects"].items()},
            {
                key: Group(**one | {"assignments": decode_assignments(one["assignments"])})
                for key, one in stored["groups"].items()
            },
        )
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise CorruptRecord(f"the registry of projects can't be read: {error}") from error
