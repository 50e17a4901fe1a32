"""Creating, changing and deleting the roles that administrators define. Callers check who asks.

A custom role is a name that tokens carry, for outside services and for Swift's ACLs. Here its holder is a guest of the
project, unless the role implies a built-in one.

Invariants:
- A role's ID is random and never used again. So deleting it is one write, and assignments that name it mean nothing.
- Built-in roles never change, and no role implies `admin`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from proxy.identity.attributes import with_changes
from proxy.identity.identity import Identity
from proxy.identity.profiles import BUILT_IN_ROLES, ProjectRole
from proxy.identity.registry import CustomRole, Registry
from proxy.identity.users import Conflict, Forbidden, InvalidUser, NotFound, check_label, check_text

ROLES_MAX: Final = 200


class CustomRoles:
    """Methods raise NotFound, Conflict, Forbidden, InvalidUser and Unavailable."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity

    async def create(self, name: str, description: str = "", **details: Any) -> CustomRole:
        """Create a role that implies no other."""
        role = with_changes(CustomRole(self._identity.random_bytes(16).hex(), name, description), details)
        return await self._save(role.id, lambda _: role)

    async def update(self, role_id: str, /, **changes: Any) -> CustomRole:
        """Change `name`, `description` or `attributes`."""
        return await self._save(role_id, lambda registry: with_changes(_custom(registry, role_id), changes))

    async def set_implied(self, role_id: str, implied_id: str, *, present: bool) -> None:
        """Let the holders of one role have another too, or no longer."""

        def changed(registry: Registry) -> CustomRole:
            role, name = _custom(registry, role_id), registry.role_name(implied_id)
            others = tuple(one for one in role.implies if one != implied_id)
            if not present:
                if others == role.implies:
                    raise NotFound(f"role {role.name} does not imply {name}")
                return replace(role, implies=others)
            if implied_id == ProjectRole.ADMIN:
                raise Forbidden("no role may imply admin; assign it directly")
            if role_id in registry.included([implied_id]):
                raise InvalidUser(f"role {role.name} would imply itself")
            return replace(role, implies=(*others, implied_id))

        await self._save(role_id, changed)

    async def delete(self, role_id: str) -> None:
        """Delete a role. Its holders lose it, and application credentials and trusts that name it stop working."""

        def remove(registry: Registry) -> Registry:
            _custom(registry, role_id)
            roles = {
                key: replace(role, implies=tuple(one for one in role.implies if one != role_id))
                for key, role in registry.roles.items()
                if key != role_id
            }
            return replace(registry, roles=roles)

        await self._identity.change_registry(remove)

    async def _save(self, role_id: str, make: Callable[[Registry], CustomRole]) -> CustomRole:
        def change(registry: Registry) -> Registry:
            role = make(registry)
            check_label(role.name, "role name")
            check_text(role.description, "description")
            if registry.role_named(role.name) not in (None, role_id):
                raise Conflict(f"there is a role {role.name} already")
            if role_id not in registry.roles and len(registry.roles) >= ROLES_MAX:
                raise Conflict(f"there are at most {ROLES_MAX} custom roles; delete unused ones")
            self._identity.require_format_3("custom roles")
            return replace(registry, roles={**registry.roles, role_id: role})

        return (await self._identity.change_registry(change)).roles[role_id]


def _custom(registry: Registry, role_id: str) -> CustomRole:
    name = registry.role_name(role_id)
    if role_id in BUILT_IN_ROLES:
        raise Forbidden(f"the role {name} is built in and can't be changed")
    return registry.roles[role_id]
