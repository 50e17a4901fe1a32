"""Finds the route tables of a package, so that a new module of routes needs no entry in a list.

This opens nothing by accident: every route states who may call it, and tests call all routes with each role.
"""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Collection
from typing import TypeVar

T = TypeVar("T")


def routes_beside(module: str, table: type[T], *, skip: Collection[str] = ()) -> list[T]:
    """Each global of the class `table` in the other modules of this module's package and its subpackages.

    `skip` has the full names of further modules to leave out. The rest must not import `module`.
    """
    package = importlib.import_module(module.rpartition(".")[0])
    names = [each.name for each in pkgutil.walk_packages(package.__path__, f"{package.__name__}.")]
    others = [importlib.import_module(name) for name in names if name != module and name not in skip]
    found = {id(value): value for other in others for value in vars(other).values() if isinstance(value, table)}
    return list(found.values())
