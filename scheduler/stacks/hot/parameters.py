"""A template's parameters: their declarations, and the conversion of their values."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import Any, Final

from scheduler.stacks.hot.constraints import Constraint, parse_constraints
from scheduler.stacks.hot.document import Document, parse_json
from scheduler.stacks.hot.errors import as_list, as_map, brief, unknown
from scheduler.stacks.hot.limits import NODE_BYTES, Meter
from scheduler.stacks.hot.properties import SCALARS, mismatch, to_boolean
from scheduler.stacks.hot.schema import BadProperty, Unknown, first_unknown

EMPTY: Final[dict[str, Any]] = {"string": "", "number": 0, "boolean": False, "comma_delimited_list": [], "json": {}}
"""The types of parameters, each with the value that a nested template gets for null."""
_KEYS: Final = ("type", "label", "description", "default", "hidden", "constraints", "immutable", "tags", "schema")


@dataclass(frozen=True, slots=True)
class Parameter:
    """The declaration of a parameter. `default` is as written, and None if there is none."""

    name: str
    type: str
    label: str
    description: str
    default: Any
    hidden: bool
    immutable: bool
    tags: list[Any]
    constraints: list[Constraint]

    def convert(self, value: Any, meter: Meter) -> Any:
        """Convert a value to the parameter's type, without checking the constraints. Raises BadProperty."""
        meter.weigh([value])
        if isinstance(value, Unknown):
            return value if self.type == "string" else Unknown(value.resource)
        if self.type in SCALARS:
            return SCALARS[self.type](value)
        if self.type == "comma_delimited_list":
            return _to_list(value, meter)
        if not value or not isinstance(value, str):
            return value
        try:
            return parse_json(value, meter)
        except json.JSONDecodeError as error:
            raise BadProperty(f'expected JSON such as {{"key": "value"}} ({error.msg})') from None

    def check(self, given: Any, meter: Meter) -> Any:
        """Convert a value to the parameter's type, check its constraints, and return it. Raises BadProperty."""
        try:
            value = self.convert(given, meter)
            if first_unknown(value):
                return value
            for each in self.constraints:
                if problem := each.problem(value, meter):
                    words = " ".join(each.description.split())[:300]
                    raise BadProperty(f"{problem} ({words})" if words else problem)
        except BadProperty as error:
            raise type(error)(f"Parameter '{brief(self.name)}' is invalid: {error}") from None
        return value

    def as_text(self, value: Any) -> str:
        """Return a value of this parameter as the text that the API shows. Empty if it is not known yet."""
        if first_unknown(value):
            return ""
        if self.type == "json":
            return json.dumps(value)
        return ",".join(value) if isinstance(value, list) else str(value)


def _to_list(value: Any, meter: Meter) -> list[Any]:
    """Convert a list, or a text such as `a,b`, to the list of strings of a `comma_delimited_list`. Raises BadProperty."""
    if isinstance(value, list):
        items: list[Any] = []
        for each in value:
            if cause := first_unknown(each):
                items.append(cause)
            else:
                items.append("" if each is None else str(each))
        return items
    if isinstance(value, dict):
        raise mismatch("a list, or a string such as a,b", value)
    meter.spend(str(value).count(",") * NODE_BYTES)
    return str(value).split(",") if value != "" else []


def parse_parameter(document: Document, name: str, body: object, meter: Meter) -> Parameter:
    """Parse the declaration of one parameter. Raises TemplateError."""
    with document.locating("parameters", name):
        keys = as_map(body, keys=_KEYS)
        if "type" not in keys:
            raise BadProperty("a parameter needs a type; add `type: string`")
        kind = str(keys["type"])
        if kind not in EMPTY:
            raise unknown("parameter type", kind, EMPTY, "type")
        constraints = []
        for index, entry in enumerate(as_list(keys.get("constraints"), "constraints")):
            with document.locating("parameters", name, "constraints", index):
                constraints += parse_constraints(entry, kind, meter)
        return Parameter(
            name,
            kind,
            label=str(keys.get("label") or name),
            description=str(keys.get("description") or ""),
            default=keys.get("default"),
            hidden=to_boolean(keys.get("hidden") or False),
            immutable=to_boolean(keys.get("immutable") or False),
            tags=as_list(keys.get("tags"), "tags"),
            constraints=constraints,
        )
