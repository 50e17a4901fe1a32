"""One template file, checked as far as that needs no values."""

from __future__ import annotations

from collections.abc import Sequence, Set
from dataclasses import dataclass, field
from typing import Any, Final

from ringstead_common.control_characters import remove_unprintable
from scheduler.stacks.hot.document import Document
from scheduler.stacks.hot.errors import (
    Path,
    TemplateError,
    UnknownName,
    as_list,
    as_map,
    as_text,
    brief,
    character_advice,
    unknown,
)
from scheduler.stacks.hot.limits import DECLARED_COUNT_MAX, NAME_LENGTH_MAX, WARNINGS_MAX, Meter
from scheduler.stacks.hot.pacing import paced
from scheduler.stacks.hot.parameters import EMPTY, Parameter, parse_parameter
from scheduler.stacks.hot.schema import BadProperty, Property, Schema, Values, follow
from scheduler.stacks.hot.versions import NEWTON, VERSIONS, WALLABY, needs, version_named

_VERSION: Final = "heat_template_version"
_SECTIONS: Final = (_VERSION, "description", "parameter_groups", "parameters", "resources", "outputs", "conditions")
_RESOURCE_KEYS: Final = (
    *("type", "properties", "metadata", "depends_on", "update_policy", "deletion_policy"),
    *("description", "external_id", "condition"),
)
_GROUP_KEYS: Final = ("label", "description", "parameters")
REFERENCE_OUTPUT: Final = "OS::stack_id"
"""The output by which a nested template chooses what `get_resource` gives for it."""


@dataclass(frozen=True, slots=True)
class Template:
    """A parsed template. The members of a group are a template without a version, and so without functions."""

    document: Document
    resources: dict[str, dict[str, Any]]
    version: str = ""
    description: str = "No description"
    parameters: dict[str, Parameter] = field(default_factory=dict)
    conditions: dict[str, Any] = field(default_factory=dict)
    outputs: dict[str, dict[str, Any]] = field(default_factory=dict)
    harmless: tuple[TemplateError, ...] = ()
    """Its mistakes in parts that have no effect."""

    @property
    def data(self) -> dict[str, Any]:
        """Return the template as a JSON map. That of a group leaves out the values, which may be secret."""
        if self.version:
            return self.document.data
        resources = {name: {"type": each["type"]} for name, each in self.resources.items()}
        return {_VERSION: WALLABY, "resources": resources}


class NestedSchema(Schema):
    """A template as a resource type: its parameters are the properties, and its outputs the attributes."""

    takes_large_values = True
    arguments_at: Path = ()
    """Where the parameters' values are within the resource's properties."""

    def __init__(self, template: Template, defaults: Values) -> None:
        self.template = template
        self.name = template.document.name
        self.properties = self.fields = {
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

    def with_empty_values(self, given: Values, *, is_lax: bool) -> Values:
        """Replace the nulls of required parameters by empty values. `is_lax` drops what the template does not declare."""
        found = {}
        for name, value in given.items():
            parameter = self.template.parameters.get(name)
            if parameter and value is None and self.fields[name].required:
                found[name] = EMPTY[parameter.type]
            elif parameter or not is_lax:
                found[name] = value
        return found

    def arguments(self, properties: Values) -> Values:
        """Return the values that a resource's properties give to the template's parameters."""
        return properties

    def secret_arguments(self, secret: Set[str], places: Set[Path]) -> Set[str]:
        """Return the parameters that get a secret, from the resource's secret properties and `Secrets.places`."""
        return secret

    def as_attributes(self, outputs: dict[str, Any], errors: dict[str, str], stack_name: Any) -> dict[str, Any]:
        """Return what the resource reports, given the values and the errors of the template's outputs."""
        return outputs

    def output_path(self, path: Path | None) -> Path | None:
        """Return the path that an attribute has in a plain nested template. None stands for `get_resource`."""
        return path

    def has_attribute(self, name: str) -> bool:
        """Whether the name is an output, `show`, or begins with `resource.NAME` for a resource of the template."""
        is_inner = name.startswith("resource.") and name.split(".")[1] in self.template.resources
        return is_inner or super().has_attribute(name)

    def attribute(self, values: Values, path: Sequence[Any]) -> Any:
        """Evaluate `get_attr` on a nested stack.

        `values` has the outputs, and may have `resource.NAME` and `resource.NAME.ATTRIBUTE`.
        """
        if not path or (path[0] == "show" and "show" not in self.attributes):
            return follow({name: values.get(name) for name in self.attributes}, path[1:])
        if len(path) > 1 and path[0] not in self.attributes and path[0].count(".") == 1:
            path = [f"{path[0]}.{path[1]}", *path[2:]]
        return follow(values, path)


def parse_template(document: Document, meter: Meter) -> Template:
    """Check a document's version, sections and names, and return it as a template. Raises TemplateError."""
    with document.locating():
        version = _version(document.data)
        data = _keys(document.data, version, _SECTIONS, what="section")
        parameters = {
            name: parse_parameter(document, name, body, meter)
            for name, body in paced(_section(data, "parameters").items())
        }
        stray = _check_groups(data.get("parameter_groups"), parameters)
        resources = _section(data, "resources")
        outputs = _section(data, "outputs")
        for name, body in resources.items():
            if "/" in name:
                raise BadProperty("a resource's name can't have a `/`; rename it", "resources", name)
            if "type" not in _keys(body, version, _RESOURCE_KEYS, "resources", name):
                raise BadProperty("a resource needs a type, such as `type: OS::Nova::Server`", "resources", name)
        for name, body in outputs.items():
            if "value" not in _keys(body, version, ("value", "description", "condition"), "outputs", name):
                raise BadProperty("an output needs a value; add `value: ...`", "outputs", name)
        description = str(data.get("description") or "No description")
        conditions = _section(data, "conditions")
        harmless = tuple(map(document.error, stray))
        return Template(document, resources, version, description, parameters, conditions, outputs, harmless)


def _version(data: Values) -> str:
    """Return the date of a template's `heat_template_version`. Raises BadProperty if it is missing or unknown."""
    if _VERSION not in data:
        if "AWSTemplateFormatVersion" in data or "HeatTemplateFormatVersion" in data:
            raise BadProperty(f"CloudFormation templates are not supported; write HOT, with `{_VERSION}: {WALLABY}`")
        for key in data:
            if _VERSION in key and character_advice(key):
                raise unknown("section", key, _SECTIONS, key)
        raise BadProperty(f"Template format version not found. Begin the file with `{_VERSION}: {WALLABY}`")
    if version := version_named(data[_VERSION]):
        return version
    choices = ", ".join(filter(None, (*VERSIONS, *VERSIONS.values())))
    raise BadProperty(f"The template version is invalid: {brief(data[_VERSION])}; choose from {choices}", _VERSION)


def _keys(body: object, version: str, keys: tuple[str, ...], *path: str, what: str = "key") -> dict[str, Any]:
    """Return `body`, which must be a map with only those of `keys` that the template's version has. Raises BadProperty."""
    found = as_map(body, *path, keys=keys, what=what)
    if version < NEWTON:
        for key in ("conditions", "condition", "external_id"):
            if key in found:
                raise BadProperty(needs(key, NEWTON), *path, key)
    return found


def _section(data: Values, section: str) -> dict[str, Any]:
    """Return a section of a template as a map, and check its names and their number. Raises BadProperty."""
    found = as_map(data.get(section) or None, section)
    if section in ("parameters", "outputs") and len(found) > DECLARED_COUNT_MAX:
        raise BadProperty(f"a template can have {DECLARED_COUNT_MAX:,} {section}; combine some in a map", section)
    for name in found:
        rule = f"a name must have 1 to {NAME_LENGTH_MAX} printable characters"
        if not 0 < len(name) <= NAME_LENGTH_MAX:
            raise BadProperty(rule, section, name)
        if not name.isprintable():
            advice = character_advice(name) or "remove the tab or line break"
            error = UnknownName(f"{rule}; {advice}", section, name)
            error.name = name
            error.meant = remove_unprintable(name)
            raise error
    return found


def _check_groups(groups: object, parameters: dict[str, Parameter]) -> list[BadProperty]:
    """Check `parameter_groups`, and return errors for its first stray keys, which do no harm.

    Raises BadProperty for other mistakes.
    """
    stray: list[BadProperty] = []
    grouped = set()
    for index, group in enumerate(as_list(groups or None, "parameter_groups")):
        path = ("parameter_groups", index, "parameters")
        for key in paced(as_map(group, *path[:2])):
            if key not in _GROUP_KEYS and len(stray) < WARNINGS_MAX:
                stray.append(unknown("key", key, _GROUP_KEYS, *path[:2], key))
        names = as_map(group).get("parameters")
        if names is None:
            raise BadProperty("a group needs a list of parameters", *path)
        for place, name in enumerate(as_list(names, *path)):
            if as_text(name, *path, place) not in parameters:
                raise unknown("parameter", name, parameters, *path, place)
            if name in grouped:
                raise BadProperty(f"{name} is already in a group; list it once", *path, place)
            grouped.add(name)
    return stray
