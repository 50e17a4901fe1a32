"""Functions that Identity's API had while all roles were built in."""

from __future__ import annotations

from proxy.identity.profiles import ProjectRole
from proxy.identity.registry import EMPTY
from ringstead.api.core.call import Json
from ringstead.api.identity.forms import included_roles, role_id_of


def role_references(role: ProjectRole) -> list[Json]:
    """A role and those that it includes, the strongest first."""
    return included_roles(EMPTY, [role])


def role_named(name: str) -> ProjectRole:
    """A built-in role's ID is its name."""
    return ProjectRole(role_id_of(EMPTY, name))
