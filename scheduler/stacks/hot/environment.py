"""Merges a stack's environments, in order."""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any, Final

from scheduler.stacks.hot.document import Document
from scheduler.stacks.hot.errors import as_map, unknown
from scheduler.stacks.hot.limits import Meter
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.parameters import Parameter
from scheduler.stacks.hot.references import find_file, registry_base
from scheduler.stacks.hot.registry import Registry, merge_registry
from scheduler.stacks.hot.schema import BadProperty

MASK: Final = "******"
_MERGE: Final = "parameter_merge_strategies"
_STRATEGIES: Final = ("overwrite", "merge", "deep_merge")
_SECTIONS: Final = (
    "parameters",
    "parameter_defaults",
    "resource_registry",
    _MERGE,
    "event_sinks",
    "encrypted_param_names",
)


class Environment:
    """The merged parameters, defaults and resource registry of a stack's environment files.

    `origins` has the file that last set a value, by section and name.
    """

    def __init__(self, declared: Mapping[str, Parameter]) -> None:
        self.parameters: dict[str, Any] = {}
        self.parameter_defaults: dict[str, Any] = {}
        self.registry: dict[str, Any] = {"resources": {}}
        self.origins: dict[tuple[str, str], Document] = {}
        self._declared = declared
        self._strategies: dict[str, str] = {}

    def add(self, document: Document, files: Container[str], meter: Meter) -> None:
        """Merge an environment file over the earlier ones. `files` has the names of all files. Raises TemplateError."""
        with document.locating():
            data = as_map(document.data, keys=_SECTIONS, what="section")
            if data.get("event_sinks"):
                raise BadProperty("event_sinks is not supported; remove it, and read the stack's events", "event_sinks")
            strategies = as_map(data.get(_MERGE), _MERGE)
            for name, strategy in strategies.items():
                if strategy not in _STRATEGIES:
                    raise unknown("merge strategy", strategy, _STRATEGIES, _MERGE, name)
            self._strategies |= strategies
            self._merge_section(document, "parameters", self.parameters, meter)
            self._merge_section(document, "parameter_defaults", self.parameter_defaults, meter)
            base = registry_base(document.name, document.data)

            def key_of(name: str) -> str:
                return find_file(name, base, files) or name

            merge_registry(self.registry, data.get("resource_registry"), ("resource_registry",), key_of)

    def _merge_section(self, document: Document, section: str, values: dict[str, Any], meter: Meter) -> None:
        """Merge a section of a file into `values`, and note their origin. A null changes nothing."""
        given = as_map(document.data.get(section), section)
        for name, value in paced(given.items()):
            if value is None:
                continue
            with document.locating(section, name):
                values[name] = self._merged(name, values.get(name), value, meter)
            self.origins[section, name] = document

    def _merged(self, name: str, old: Any, new: Any, meter: Meter) -> Any:
        """Combine a parameter's earlier value with a new one, by its merge strategy."""
        strategy = self._strategies.get(name) or self._strategies.get("default", "overwrite")
        if old is None or strategy == "overwrite":
            return new
        meter.weigh(old)
        if parameter := self._declared.get(name):
            old = parameter.convert(old, meter)
            new = parameter.convert(new, meter)
        return _merge(old, new, is_deep=strategy == "deep_merge")

    def top_registry(self, meter: Meter) -> Registry:
        """Return the resource registry as the top stack sees it."""
        types = dict(self.registry)
        resources = types.pop("resources")
        return Registry(types, list(resources.items()), meter)

    def as_dict(self, hidden: Container[str] = ()) -> dict[str, Any]:
        """Return the environment as the API shows it, with the values of the `hidden` parameters masked."""

        def masked(values: dict[str, Any]) -> dict[str, Any]:
            return {name: MASK if name in hidden else value for name, value in values.items()}

        return {
            "parameters": masked(self.parameters),
            "parameter_defaults": masked(self.parameter_defaults),
            "resource_registry": dict(self.registry),
            "event_sinks": [],
        }


def _merge(old: Any, new: Any, *, is_deep: bool) -> Any:
    """Merge two maps, or concatenate two strings or lists. Otherwise `new` wins. `is_deep` also merges within maps."""
    if isinstance(old, dict) and isinstance(new, dict):
        merged = dict(old)
        for key, each in new.items():
            if each is not None:
                merged[key] = _merge(old.get(key), each, is_deep=True) if is_deep else each
        return merged
    if type(old) is type(new) and isinstance(new, str | list):
        return old + new
    return new
