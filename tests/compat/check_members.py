#!/usr/bin/env python
"""Checks that the classes of earlier versions still have their public attributes, and their methods the same arguments.

    .venv/bin/python tests/compat/check_members.py            exit 1 and a line for each thing that is gone
    .venv/bin/python tests/compat/check_members.py --write D  records the names of this checkout in the folder D

Earlier versions' lists are the */members.json beside this file. A key names a class, or a module whose functions are listed.
An attribute that the class's source still assigns or reads on `self` counts as present, because only instances may have it.
"""

from __future__ import annotations

import ast
import importlib
import inspect
import json
import pkgutil
import re
import sys
from collections.abc import Iterator, Mapping
from enum import EnumType
from pathlib import Path
from typing import Any

PACKAGES = ("proxy", "replicator", "ring", "ringstead", "scheduler", "storage_node")
Members = Mapping[str, list[str] | None]
"""The arguments of each method; None for any other attribute."""


def lost_members(recorded: Mapping[str, Members]) -> list[str]:
    """A line for each class, member or argument that is gone."""
    lost = []
    for path, members in recorded.items():
        try:
            kind = pkgutil.resolve_name(path)
        except (ImportError, AttributeError):
            lost.append(path)
        else:
            lost += [f"{path}.{line}" for line in _lost_of(kind, members)]
    return lost


def _lost_of(kind: type, members: Members) -> Iterator[str]:
    for member, arguments in members.items():
        found = inspect.getattr_static(kind, member, None)
        found = found.__func__ if isinstance(found, classmethod | staticmethod) else found
        if found is None and not hasattr(kind, member) and not re.search(rf"self\.{member}\b", _source(kind)):
            yield member
        elif arguments and inspect.isfunction(found):
            now = inspect.signature(found).parameters
            if not any(each.kind is each.VAR_KEYWORD for each in now.values()):
                yield from (f"{member}({each})" for each in arguments if each not in now)


def _source(kind: type) -> str:
    try:
        return inspect.getsource(kind)
    except (OSError, TypeError):
        return ""


def definitions() -> Iterator[tuple[str, str, Any]]:
    """Module, name and value of each public function and class. Migrations are scripts, not modules."""
    found = [
        m.name for top in PACKAGES for m in pkgutil.walk_packages(importlib.import_module(top).__path__, f"{top}.")
    ]
    for module in sorted(name for name in (*PACKAGES, *found) if "._" not in name and ".migrations." not in name):
        try:
            members = vars(importlib.import_module(module))
        except ModuleNotFoundError as error:
            if error.name not in ("libvirt", "libvirt_qemu"):  # optional; only the hosts' agent needs them
                raise
            continue
        for name, value in sorted(members.items()):
            is_definition = inspect.isclass(value) or inspect.isfunction(value)
            if is_definition and not name.startswith("_") and value.__module__ == module:
                yield module, name, value


def constants(root: Path) -> dict[str, list[str]]:
    """By module, the public names that the source in a folder assigns at its top level."""
    found = {}
    for path in sorted(path for top in PACKAGES for path in (root / top).rglob("*.py")):
        module = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
        assignments = [
            node for node in ast.parse(path.read_text()).body if isinstance(node, ast.Assign | ast.AnnAssign)
        ]
        targets = [each for node in assignments for each in getattr(node, "targets", None) or [node.target]]
        names = {node.id for target in targets for node in ast.walk(target) if isinstance(node, ast.Name)}
        public = sorted(name for name in names if not name.startswith("_"))
        if public and "._" not in module and ".migrations." not in module:
            found[module] = public
    return found


def members_of(kind: type) -> Members:
    """Those that we define: what is inherited from Python or a library changes with their versions."""
    ours = [base for base in kind.__mro__ if base.__module__.partition(".")[0] in PACKAGES]
    names = {name for base in ours for name in vars(base) if not name.startswith("_")}
    values = {name: inspect.getattr_static(kind, name) for name in sorted(names)}
    return {name: _arguments(value) if inspect.isfunction(value) else None for name, value in values.items()}


def _arguments(value: Any) -> list[str]:
    if isinstance(value, EnumType):
        return []  # Python's own
    try:
        parameters = inspect.signature(value).parameters.values()
    except (TypeError, ValueError):
        return []
    return [each.name for each in parameters if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]


def write(folder: Path) -> None:
    """One line for each class or module, so that differences can be read."""
    members: dict[str, Members] = {}
    importable: dict[str, dict[str, list[str]]] = {}
    for module, name, value in definitions():
        importable.setdefault(module, {})[name] = _arguments(value)
        if inspect.isclass(value) and (found := members_of(value)):
            members[f"{module}.{name}"] = found
    _write(folder / "members.json", members)
    _write(folder / "importable.json", importable)
    _write(folder / "constants.json", constants(Path.cwd()))


def _write(path: Path, content: Mapping[str, object]) -> None:
    lines = (f"{json.dumps(key)}: {json.dumps(value)}" for key, value in content.items())
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main() -> int:
    """The exit status."""
    if sys.argv[1:2] == ["--write"]:
        write(Path(sys.argv[2]))
        return 0
    records = [json.loads(file.read_text()) for file in sorted(Path(__file__).parent.glob("*/members.json"))]
    lost = [line for recorded in records for line in lost_members(recorded)]
    count = sum(len(members) for recorded in records for members in recorded.values())
    print("\n".join([*lost, f"{len(lost)} of {count} members or their arguments are gone"]))
    return int(bool(lost))


if __name__ == "__main__":
    sys.exit(main())
