"""Finds the resource types, on first use: a controller without stacks does not load them."""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Mapping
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
    return {name: each for each in found for name in (each.name, *each.old_names)}
