"""Finds the resource types, on first use: a controller without stacks does not load them."""

from __future__ import annotations

import copyreg
import importlib
import pkgutil
from collections.abc import Callable, Mapping
from functools import cache

from scheduler.stacks import types
from scheduler.stacks.resource_type import ResourceType


@cache
def resource_types() -> Mapping[str, ResourceType]:
    """Return all resource types, by name and by each old name. The first call imports them."""
    found: list[ResourceType] = []
    for each in pkgutil.walk_packages(types.__path__, f"{types.__name__}."):
        module = importlib.import_module(each.name)
        found += getattr(module, "TYPES", ())
    for kind in found:
        copyreg.pickle(type(kind), _by_name)
    return {name: kind for kind in found for name in (kind.name, *kind.old_names)}


def _by_name(kind: ResourceType) -> tuple[Callable[[str], ResourceType], tuple[str]]:
    """Pickle only a type's name, so that a template that is bound in another process has this one's types."""
    return _named, (kind.name,)


def _named(name: str) -> ResourceType:
    """Return this process's type of that name. Unpickling calls it."""
    return resource_types()[name]
