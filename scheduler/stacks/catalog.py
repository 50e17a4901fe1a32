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
    """By name, and by each old name."""
    modules = (
        importlib.import_module(each.name) for each in pkgutil.walk_packages(types.__path__, f"{types.__name__}.")
    )
    found: list[ResourceType] = [each for module in modules for each in getattr(module, "TYPES", ())]
    for each in found:
        copyreg.pickle(type(each), _by_name)
    return {name: each for each in found for name in (each.name, *each.old_names)}


def _by_name(kind: ResourceType) -> tuple[Callable[[str], ResourceType], tuple[str]]:
    """Pickle only a type's name, so that a template that is bound in another process has this one's types."""
    return _named, (kind.name,)


def _named(name: str) -> ResourceType:
    return resource_types()[name]
