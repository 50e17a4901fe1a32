"""One template file, checked as far as that needs no values."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from scheduler.stacks.hot.document import Document
from scheduler.stacks.hot.errors import as_list, as_map, as_text, brief, unknown
from scheduler.stacks.hot.limits import DECLARED_COUNT_MAX, NAME_LENGTH_MAX, Meter
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.parameters import Parameter, parse_parameter
from scheduler.stacks.hot.schema import BadProperty, Property, Schema, Values, follow
from scheduler.stacks.hot.versions import NEWTON, VERSIONS, WALLABY, needs, version_named

_VERSION: Final = "heat_template_version"
_SECTIONS: Final = (_VERSION, "description", "parameter_groups", "parameters", "resources", "outputs", "conditions")
_RESOURCE_KEYS: Final = (
    *("type", "properties", "metadata", "depends_on", "update_policy", "deletion_policy"),
    *("description", "external_id", "condition"),
)
REFERENCE_OUTPUT: Final = "OS::stack_id"
"""The output by which a nested template chooses what `get_resource` gives for it."""


@dataclass(frozen=True, slots=True)
class Template:
    """The members of a group are a template without a version, and so without functions."""

    document: Document
    resources: dict[str, dict[str, Any]]
    version: str = ""
    description: str = "No description"
    parameters: dict[str, Parameter] = field(default_factory=dict)
    conditions: dict[str, Any] = field(default_factory=dict)
    outputs: dict[str, dict[str, Any]] = field(default_factory=dict)

    @property
    def data(self) -> dict[str, Any]:
        """The template as a JSON map. That of a group leaves out the values, which may be secret."""
        if self.version:
            return self.document.data
        return {_VERSION: WALLABY, "resources": {name: {"type": each["type"]} for name, each in self.resources.items()}}


class NestedSchema(Schema):
    """A template as a resource type: its parameters are the properties, and its outputs the attributes."""

    takes_large_values = True

    def __init__(self, template: Template, defaults: Values) -> None:
        self.template, self.name = template, template.document.name
        self.properties = {
            name: Property(
                "any",
                each.description,
                required=each.default is None and defaults.get(name) is None,
                on_change="update",
                secret=each.hidden,
            )
            for name, each in template.parameters.items()
        }
        self.attributes = {name: str(each.get("description") or "") for name, each in template.outputs.items()}

    def has_attribute(self, name: str) -> bool:
        is_inner = name.startswith("resource.") and name.split(".")[1] in self.template.resources
        return is_inner or super().has_attribute(name)

    def attribute(self, values: Values, path: Sequence[Any]) -> Any:
        """`values` has the outputs, and may have `resource.NAME` and `resource.NAME.ATTRIBUTE`."""
        if not path or (path[0] == "show" and "show" not in self.attributes):
            return follow({name: values.get(name) for name in self.attributes}, path[1:])
        if len(path) > 1 and path[0] not in self.attributes and path[0].count(".") == 1:
            path = [f"{path[0]}.{path[1]}", *path[2:]]
        return follow(values, path)


def parse_template(document: Document, meter: Meter) -> Template:
    """Raises TemplateError."""
    with document.locating():
        version = _version(document.data)
        data = _keys(document.data, version, _SECTIONS, what="section")
        parameters = {
            name: parse_parameter(document, name, body, meter)
            for name, body in paced(_section(data, "parameters").items())
        }
        _check_groups(data.get("parameter_groups"), parameters)
        resources, outputs = _section(data, "resources"), _section(data, "outputs")
        for name, body in resources.items():
            if "/" in name:
                raise BadProperty("a resource's name can't have a `/`; rename it", "resources", name)
            if "type" not in _keys(body, version, _RESOURCE_KEYS, "resources", name):
                raise BadProperty("a resource needs a type, such as `type: OS::Nova::Server`", "resources", name)
        for name, body in outputs.items():
            if "value" not in _keys(body, version, ("value", "description", "condition"), "outputs", name):
                raise BadProperty("an output needs a value; add `value: ...`", "outputs", name)
        description = str(data.get("description") or "No description")
        return Template(document, resources, version, description, parameters, _section(data, "conditions"), outputs)


def _version(data: Values) -> str:
    if _VERSION not in data:
        if "AWSTemplateFormatVersion" in data or "HeatTemplateFormatVersion" in data:
            raise BadProperty(f"CloudFormation templates are not supported; write HOT, with `{_VERSION}: {WALLABY}`")
        raise BadProperty(f"Template format version not found. Begin the file with `{_VERSION}: {WALLABY}`")
    if version := version_named(data[_VERSION]):
        return version
    choices = ", ".join(filter(None, (*VERSIONS, *VERSIONS.values())))
    raise BadProperty(f"The template version is invalid: {brief(data[_VERSION])}; choose from {choices}", _VERSION)


def _keys(body: object, version: str, keys: tuple[str, ...], *path: str, what: str = "key") -> dict[str, Any]:
    found = as_map(body, *path, keys=keys, what=what)
    for key in ("conditions", "condition", "external_id") if version < NEWTON else ():
        if key in found:
            raise BadProperty(needs(key, NEWTON), *path, key)
    return found


def _section(data: Values, section: str) -> dict[str, Any]:
    found = as_map(data.get(section) or None, section)
    if section in ("parameters", "outputs") and len(found) > DECLARED_COUNT_MAX:
        raise BadProperty(f"a template can have {DECLARED_COUNT_MAX:,} {section}; combine some in a map", section)
    for name in found:
        if not 0 < len(name) <= NAME_LENGTH_MAX or not name.isprintable():
            raise BadProperty(f"a name must have 1 to {NAME_LENGTH_MAX} printable characters", section, name)
    return found


def _check_groups(groups: object, parameters: dict[str, Parameter]) -> None:
    grouped = set()
    for index, group in enumerate(as_list(groups or None, "parameter_groups")):
        path = ("parameter_groups", index, "parameters")
        names = as_map(group, *path[:2], keys=("label", "description", "parameters")).get("parameters")
        if names is None:
            raise BadProperty("a group needs a list of parameters", *path)
        for place, name in enumerate(as_list(names, *path)):
            if as_text(name, *path, place) not in parameters:
                raise unknown("parameter", name, parameters, *path, place)
            if name in grouped:
                raise BadProperty(f"{name} is already in a group; list it once", *path, place)
            grouped.add(name)
