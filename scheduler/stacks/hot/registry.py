"""An environment's `resource_registry`, as one stack of a tree sees it.

Problem: a registry maps the name of a type to another type or to a template, also by a prefix such as `OS::Old::*`. Under
`resources` it has entries for single resources, by name or pattern, which nest as the stacks do. So several mappings may
fit one resource, and they may form a circle.

Idea: a resource's own mapping comes first, then the one for its type, then the longest prefix. A nested stack gets a
registry without the type's mapping that led to it, so a template that stands for a type can use that type.

Invariant: `resolve` follows at most `NESTING_MAX` mappings. A longer chain is refused as a circle.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from fnmatch import fnmatchcase
from typing import Any, Final

from scheduler.stacks.hot.errors import Path, as_list, as_map, as_text, brief, unknown
from scheduler.stacks.hot.limits import NAME_LENGTH_MAX, NESTING_MAX, NODE_BYTES, Meter
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.references import TEMPLATE_ENDINGS
from scheduler.stacks.hot.schema import BadProperty

_MARKS: Final = {
    "hooks": tuple(f"{when}-{action}" for when in ("pre", "post") for action in ("create", "update", "delete")),
    "restricted_actions": ("update", "replace"),
}


def merge_registry(into: dict[str, Any], given: object, path: Path, file_key: Callable[[str], str]) -> None:
    """Merge one environment's `resource_registry` into `into`. Null removes an entry. Raises BadProperty.

    `file_key` turns the target of a mapping into the key of its file, if it names one.
    """
    is_top = len(path) == 1
    for key, value in as_map(given, *path).items():
        at = (*path, key)
        if len(key) > NAME_LENGTH_MAX:
            raise BadProperty(f"a name can have {NAME_LENGTH_MAX} characters", *at)
        if is_top:
            is_section = key == "resources"
        else:
            is_resource_name = len(path) == 2
            is_section = is_resource_name or (isinstance(value, dict) and key not in _MARKS)
        if is_section:
            if not isinstance(into.get(key), dict):
                into[key] = {}
            merge_registry(into[key], value, at, file_key)
        elif value is None or key == "base_url":
            into.pop(key, None)
        elif key in _MARKS and not is_top:
            listed = [value] if isinstance(value, str) else as_list(value, *at)
            for each in listed:
                if each not in _MARKS[key]:
                    what = key.removesuffix("s").replace("_", " ")
                    raise unknown(what, each, _MARKS[key], *at)
            into[key] = value if isinstance(value, str) else list(dict.fromkeys(value))
        elif any(value in each for each in _MARKS.values()):
            keys = " or ".join(_MARKS)
            raise BadProperty(f"write this as `resources: {{NAME: {{{keys}: {value}}}}}`", *at)
        else:
            into[key] = file_key(as_text(value, *at))


class Registry:
    """The mappings of types, hooks and restrictions that apply in one stack.

    `types` applies to every resource. `resources` has the entries for names and patterns at this level.
    """

    def __init__(self, types: dict[str, str], resources: list[tuple[str, Any]], meter: Meter) -> None:
        meter.spend((len(types) + len(resources)) * 8)
        self._types = types
        self._meter = meter
        self._wildcards = sorted((key for key in types if key.endswith("*")), key=len, reverse=True)
        self._named: dict[str, list[dict[str, Any]]] = {}
        for key, entry in resources:
            if isinstance(entry, dict):
                self._named.setdefault(key, []).append(entry)
        self._patterns = [key for key in self._named if any(sign in key for sign in "*?[")]

    def entries(self, resource: str) -> list[dict[str, Any]]:
        """Return the entries whose name or pattern matches a resource's name, the most specific last."""
        keys = [key for key in paced(self._patterns) if key != resource and fnmatchcase(resource, key)]
        found = [entry for key in (*keys, resource) for entry in self._named.get(key, ())]
        self._meter.spend((len(self._patterns) + len(found)) * NODE_BYTES)
        return found

    def resolve(self, name: str, entries: list[dict[str, Any]], known: Container[str]) -> tuple[str, str]:
        """Follow the mappings of a type's name. Return the type or file that they lead to, and the key of the last one.

        `entries` are the resource's own, which come first. Raises BadProperty for a circle.
        """
        key = ""
        for _ in range(NESTING_MAX):
            own = [each[name] for each in entries if isinstance(each.get(name), str)]
            used = name
            target = own[-1] if own else self._types.get(name)
            is_mapped_file = key and name.endswith(TEMPLATE_ENDINGS)
            if target is None and not is_mapped_file:
                used, target = self._by_wildcard(name, known)
            if target is None or target == name:
                return name, key
            name = target
            key = used
        raise BadProperty(f"the resource_registry maps {brief(name)} in a circle; remove one of its entries")

    def _by_wildcard(self, name: str, known: Container[str]) -> tuple[str, str | None]:
        """Return the longest key such as `OS::Old::*` that maps a type's name, and the target.

        The target is None if none does.
        """
        self._meter.spend(len(self._wildcards) * 8)
        for key in self._wildcards:
            if name.startswith(key[:-1]):
                target = self._types[key]
                if not target.endswith("*"):
                    return key, target
                target = target[:-1] + name[len(key) - 1 :]
                if target in known or target in self._types:
                    return key, target
        return "", None

    def below(self, resource: str, without: str, meter: Meter) -> Registry:
        """Return the registry of a resource's nested stack, without the mapping whose key is `without`.

        A template that stands for a type can use that type, so its own mapping is left out.
        """
        types = {key: each for key, each in self._types.items() if key != without}
        resources = [item for entry in self.entries(resource) for item in entry.items()]
        return Registry(types, resources, meter)


def marks(entries: list[dict[str, Any]], key: str) -> frozenset[str]:
    """Collect the `hooks` or the `restricted_actions` of a resource's registry entries."""
    found: list[str] = []
    for entry in entries:
        value = entry.get(key, ())
        found += [value] if isinstance(value, str) else value
    return frozenset(found)
