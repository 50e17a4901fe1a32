"""The catalog's entries for services that run elsewhere: services, their endpoints, and regions. Pure.

The cluster's own entries follow from its settings and are not stored. The stored ones are part of the registry.

Invariants:
- Every endpoint has a service, and a region if it names one. No region lies inside itself.
- No stored endpoint can be mistaken for one of the cluster's own, to which clients send their tokens.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import quote

from proxy.identity.users import Conflict, Forbidden, InvalidUser, NotFound, check_label, check_text

T = TypeVar("T")
INTERFACES: Final = ("public", "internal", "admin")
ENTRIES_MAX: Final = 200
"""Of each kind. Every token's answer lists the services and endpoints."""
_VARIABLE: Final = re.compile(r"[$%]\((\w*)\)s")
_URL: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://\S+")


class BuiltIn(NamedTuple):
    """The region and the service types of the cluster itself."""

    region: str
    types: frozenset[str]


@dataclass(frozen=True, slots=True)
class Service:
    """Clients find it by its `type`."""

    id: str
    type: str
    name: str = ""
    description: str = ""
    enabled: bool = True
    attributes: str = ""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """One URL of a service."""

    id: str
    service_id: str
    interface: str
    url: str
    region_id: str = ""
    name: str = ""
    description: str = ""
    enabled: bool = True
    attributes: str = ""

    def url_for(self, project: str, user_id: str) -> str | None:
        """The URL with its variables filled in; None if it needs a project and there is none."""
        values = {"project_id": project, "tenant_id": project, "user_id": user_id}
        if not all(values[name] for name in _VARIABLE.findall(self.url)):
            return None
        return _VARIABLE.sub(lambda found: quote(values[found[1]]), self.url)


@dataclass(frozen=True, slots=True)
class Region:
    """A place that has endpoints."""

    id: str
    description: str = ""
    parent_region_id: str = ""
    attributes: str = ""


@dataclass(frozen=True, slots=True)
class Catalog:
    """Entries by ID. Methods raise NotFound, Conflict, Forbidden and InvalidUser."""

    services: Mapping[str, Service] = field(default_factory=dict)
    endpoints: Mapping[str, Endpoint] = field(default_factory=dict)
    regions: Mapping[str, Region] = field(default_factory=dict)

    def service(self, key: str) -> Service:
        return _entry(self.services, key, "service")

    def endpoint(self, key: str) -> Endpoint:
        return _entry(self.endpoints, key, "endpoint")

    def region(self, key: str) -> Region:
        return _entry(self.regions, key, "region")

    def with_service(self, service: Service, built_in: BuiltIn) -> Catalog:
        """The catalog with a new or changed service."""
        check_label(service.type, "service type")
        check_text(service.name, "name")
        check_text(service.description, "description")
        for endpoint in self.endpoints.values():
            if endpoint.service_id == service.id:
                _check_no_rival(service, endpoint, built_in)
        return replace(self, services=_with(self.services, service.id, service, "services"))

    def with_endpoint(self, endpoint: Endpoint, built_in: BuiltIn) -> Catalog:
        """The catalog with a new or changed endpoint."""
        for what, text in (("URL", endpoint.url), ("name", endpoint.name), ("description", endpoint.description)):
            check_text(text, what)
        if endpoint.interface not in INTERFACES:
            raise InvalidUser(f"the interface must be one of {', '.join(INTERFACES)}")
        if not _URL.fullmatch(endpoint.url):
            raise InvalidUser("the URL must look like https://host/path, without spaces")
        if set(_VARIABLE.findall(endpoint.url)) - {"project_id", "tenant_id", "user_id"}:
            raise InvalidUser("the URL's variables must be $(project_id)s, $(tenant_id)s or $(user_id)s")
        if endpoint.service_id not in self.services:
            raise InvalidUser(f"there is no service {endpoint.service_id!r}")
        if endpoint.region_id not in ("", built_in.region, *self.regions):
            raise InvalidUser(f"there is no region {endpoint.region_id!r}")
        _check_no_rival(self.services[endpoint.service_id], endpoint, built_in)
        return replace(self, endpoints=_with(self.endpoints, endpoint.id, endpoint, "endpoints"))

    def with_region(self, region: Region, built_in: BuiltIn) -> Catalog:
        """The catalog with a new or changed region."""
        check_label(region.id, "region's ID")
        check_text(region.description, "description")
        if "/" in region.id:
            raise InvalidUser("a region's ID can't have a slash")
        if region.id in self._ancestry(region.parent_region_id):
            raise InvalidUser(f"region {region.id} would lie inside itself")
        if region.parent_region_id not in ("", built_in.region):
            self.region(region.parent_region_id)
        return replace(self, regions=_with(self.regions, region.id, region, "regions"))

    def without_service(self, key: str) -> Catalog:
        """The catalog without a service and its endpoints."""
        self.service(key)
        return replace(
            self,
            services={one.id: one for one in self.services.values() if one.id != key},
            endpoints={one.id: one for one in self.endpoints.values() if one.service_id != key},
        )

    def without_endpoint(self, key: str) -> Catalog:
        self.endpoint(key)
        return replace(self, endpoints={one.id: one for one in self.endpoints.values() if one.id != key})

    def without_region(self, key: str) -> Catalog:
        """The catalog without a region and those inside it. None of them may have endpoints."""
        self.region(key)
        kept = {one.id: one for one in self.regions.values() if key not in self._ancestry(one.id)}
        if any(one.region_id in self.regions and one.region_id not in kept for one in self.endpoints.values()):
            raise Forbidden(f"region {key} or one inside it still has endpoints; delete them first")
        return replace(self, regions=kept)

    def _ancestry(self, key: str) -> Iterator[str]:
        """A region's ID, and those of the regions around it."""
        while key:
            yield key
            key = self.regions[key].parent_region_id if key in self.regions else ""


def decode_catalog(stored: Any) -> Catalog:
    """The reverse of `asdict`. Raises KeyError, TypeError, AttributeError."""
    return Catalog(
        {key: Service(**one) for key, one in stored["services"].items()},
        {key: Endpoint(**one) for key, one in stored["endpoints"].items()},
        {key: Region(**one) for key, one in stored["regions"].items()},
    )


def _check_no_rival(service: Service, endpoint: Endpoint, built_in: BuiltIn) -> None:
    if service.type in built_in.types and endpoint.region_id in ("", built_in.region):
        raise Conflict(f"this cluster is the {service.type} service of {built_in.region}; use another region or type")


def _entry(entries: Mapping[str, T], key: str, noun: str) -> T:
    if key not in entries:
        raise NotFound(f"there is no {noun} {key!r}")
    return entries[key]


def _with(entries: Mapping[str, T], key: str, entry: T, nouns: str) -> dict[str, T]:
    if key not in entries and len(entries) >= ENTRIES_MAX:
        raise Conflict(f"the catalog has at most {ENTRIES_MAX} {nouns}; delete unused ones")
    return {**entries, key: entry}
