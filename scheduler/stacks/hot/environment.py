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
_VALUES: Final = ("parameters", "parameter_defaults")
_SECTIONS: Final = (*_VALUES, "resource_registry", _MERGE, "event_sinks", "encrypted_param_names")


class Environment:
    """`origins` has the file that last set a value, by section and name."""

    def __init__(self, declared: Mapping[str, Parameter]) -> None:
        self.parameters: dict[str, Any] = {}
        self.parameter_defaults: dict[str, Any] = {}
        self.registry: dict[str, Any] = {"resources": {}}
        self.origins: dict[tuple[str, str], Document] = {}
        self._declared = declared
        self._strategies: dict[str, str] = {}

    def add(self, document: Document, files: Container[str], meter: Meter) -> None:
        """Raises TemplateError."""
        with document.locating():
            data = as_map(document.data, keys=_SECTIONS, what="section")
            if data.get("event_sinks"):
                raise BadProperty("event_sinks is not supported; remove it, and read the stack's events", "event_sinks")
            strategies = as_map(data.get(_MERGE), _MERGE)
            for name, strategy in strategies.items():
                if strategy not in _STRATEGIES:
                    raise unknown("merge strategy", strategy, _STRATEGIES, _MERGE, name)
            self._strategies |= strategies
            for section, values in zip(_VALUES, (self.parameters, self.parameter_defaults), strict=True):
                for name, value in paced(as_map(data.get(section), section).items()):
                    if value is not None:
                        with document.locating(section, name):
                            values[name] = self._merged(name, values.get(name), value, meter)
                        self.origins[section, name] = document
            base, path = registry_base(document.name, document.data), ("resource_registry",)
            merge_registry(self.registry, data.get(path[0]), path, lambda name: find_file(name, base, files) or name)

    def _merged(self, name: str, old: Any, new: Any, meter: Meter) -> Any:
        strategy = self._strategies.get(name) or self._strategies.get("default", "overwrite")
        if old is None or strategy == "overwrite":
            return new
        meter.weigh(old)
        if parameter := self._declared.get(name):
            old, new = parameter.convert(old, meter), parameter.convert(new, meter)
        return _merge(old, new, is_deep=strategy == "deep_merge")

    def top_registry(self, meter: Meter) -> Registry:
        types = dict(self.registry)
        return Registry(types, list(types.pop("resources").items()), meter)

    def as_dict(self, hidden: Container[str] = ()) -> dict[str, Any]:
        """As the API shows it, with the values of these parameters masked."""
        shown = {
            section: {name: MASK if name in hidden else value for name, value in values.items()}
            for section, values in zip(_VALUES, (self.parameters, self.parameter_defaults), strict=True)
        }
        return {**shown, "resource_registry": dict(self.registry), "event_sinks": []}


def _merge(old: Any, new: Any, *, is_deep: bool) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        given = {key: each for key, each in new.items() if each is not None}
        return old | {key: _merge(old.get(key), each, is_deep=True) if is_deep else each for key, each in given.items()}
    return old + new if type(old) is type(new) and isinstance(new, str | list) else new
