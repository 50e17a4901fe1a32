"""The areas of the simulator: each module here that has an `AREA`."""

from __future__ import annotations

import pkgutil
from importlib import import_module

from tests.sim.area import Area


def all_areas() -> dict[str, Area]:
    """By name, in alphabetical order."""
    names = sorted(module.name for module in pkgutil.iter_modules(__path__) if not module.name.startswith("test_"))
    modules = {name: import_module(f"{__name__}.{name}") for name in names}
    return {name: module.AREA for name, module in modules.items() if hasattr(module, "AREA")}


def area_named(name: str) -> Area:
    """One area, without loading the others."""
    return import_module(f"{__name__}.{name}").AREA
