"""Import paths of earlier versions: each still gives the module that it gave, wherever that is now.

Problem: programs that import parts of Ringstead must keep working when a module moves.

Idea: one table of moved modules (`table.py`) and one finder, installed by the `__init__` of every top-level package. An
import by the old path gives the module at its new path itself, not a copy, so classes stay identical and state is
shared. Where a package has the name that a module had, `names_of` gives the package that module's names. Classes that were
replaced are found by their old names (RENAMED), once the module was imported by its old path. Using an old path or
name also gives classes the members that they had then (RESTORED, and the package `members`). What is only spelled
differently now works by either path (`respelled.py`).

Rejected: a file with re-exports at each old path (hundreds of them hide the real ones); a warning (the old paths stay).
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import TYPE_CHECKING

from old_imports.respelled import RESPELLED, restore_spellings
from old_imports.table import MOVED, RENAMED, RESTORED

if TYPE_CHECKING:
    from importlib.abc import Loader
else:
    Loader = object  # importing the real one takes every command 10 ms


class _Respelled(SourceFileLoader):
    """Loads a module as usual, and then adds its old spellings."""

    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        restore_spellings(module)


class _Moved(Loader):
    """Finds moved modules by their old paths. It comes first, since the parent of an old path may hold a file of that
    name."""

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname in RESPELLED and (spec := PathFinder.find_spec(fullname, path)) and spec.origin:
            spec.loader = _Respelled(fullname, spec.origin)
            return spec
        return ModuleSpec(fullname, self) if fullname in MOVED else None

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        # The import system returns what stands in sys.modules afterwards.
        present = sys.modules[module.__name__] = importlib.import_module(MOVED[module.__name__])
        if present.__name__ in RENAMED:
            vars(present)["__getattr__"] = renamed_in(present.__name__)
        _restore_members(present.__name__)


def install() -> None:
    """Make the old paths importable. It does no harm to call it again."""
    if not any(isinstance(finder, _Moved) for finder in sys.meta_path):
        sys.meta_path.insert(0, _Moved())


def _restore_members(module: str) -> None:
    if module in RESTORED:
        importlib.import_module(f"old_imports.members.{RESTORED[module]}")


def renamed_in(module: str) -> Callable[[str], object]:
    """A `__getattr__` for the names that a module had in an earlier version."""

    def get(name: str) -> object:
        place = RENAMED[module].get(name)
        if place is None:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        _restore_members(module)
        owner, _, now = place.rpartition(".")
        return getattr(importlib.import_module(owner), now)

    return get


def names_of(module: str) -> Callable[[str], object]:
    """A `__getattr__` for a package that has the path which that module had."""

    def get(name: str) -> object:
        if name.startswith("__"):
            raise AttributeError(name)
        found = getattr(importlib.import_module(module), name)
        _restore_members(module)
        return found

    return get
