"""OS::Heat::Stack: a nested stack whose template is the value of a property.

Problem: Heat makes a separate stack for it, which may be in another region. Plans, consent and secrets must still cover
what is in it.

Idea: here it is a nested template with other names for its parameters and outputs. A `context` must be empty.

Invariant: its template is known before anything is applied. One that reads a resource or a hidden value is refused.
"""

from __future__ import annotations

import json
from collections.abc import Sequence, Set
from dataclasses import replace
from typing import Any, Final

from scheduler.stacks.hot.errors import BadName, LeftOut, Path, as_map
from scheduler.stacks.hot.evaluation import Context, Evaluation
from scheduler.stacks.hot.library import Library
from scheduler.stacks.hot.limits import Meter
from scheduler.stacks.hot.properties import mismatch
from scheduler.stacks.hot.schema import UNKNOWN, BadProperty, Property, Schema, Unknown, Values, first_unknown, follow
from scheduler.stacks.hot.secrets import below
from scheduler.stacks.hot.sizes import json_digest
from scheduler.stacks.hot.template import NestedSchema, Template

INLINE_TYPE: Final = "OS::Heat::Stack"
INLINE_PROPERTIES: Final = {
    "template": Property("any", "Its template, usually from `get_file`.", required=True, on_change="update"),
    "parameters": Property("map", "The values of the template's parameters.", default={}, on_change="update"),
    "timeout": Property(
        "integer", "It has no effect: the timeout of the top stack applies.", on_change="update", has_effect=False
    ),
    "context": Property("map", "It must be empty: a stack stays in this cloud.", on_change="update"),
}
INLINE_ATTRIBUTES: Final = {"outputs": "The template's outputs, by name.", "stack_name": "The nested stack's name."}


class InlineSchema(NestedSchema):
    """The properties and attributes of one OS::Heat::Stack."""

    arguments_at = ("parameters",)

    def __init__(self, template: Template, defaults: Values) -> None:
        super().__init__(template, defaults)
        self.name = INLINE_TYPE
        self.attributes = INLINE_ATTRIBUTES
        # The default of a hidden parameter is in the template's text.
        has_hidden_parameter = any(each.secret for each in self.fields.values())
        self.properties = INLINE_PROPERTIES | {
            "template": replace(INLINE_PROPERTIES["template"], secret=has_hidden_parameter),
            "parameters": replace(INLINE_PROPERTIES["parameters"], fields=self.fields),
        }

    def validate(self, properties: Values) -> None:
        """Refuse a `context`, which would name another region or cloud. Raises BadProperty."""
        context = properties["context"]
        if isinstance(context, dict) and any(context.values()):
            raise BadProperty("a stack can't reach another region or cloud; remove context to make it here", "context")

    def with_empty_values(self, given: Values, *, is_lax: bool) -> Values:
        """Return the properties, with empty values for the nulls of required parameters under `parameters`."""
        if not isinstance(given.get("parameters"), dict):
            return given
        return {**given, "parameters": super().with_empty_values(given["parameters"], is_lax=is_lax)}

    def arguments(self, properties: Values) -> Values:
        """Return the values of the template's parameters, from the property `parameters`."""
        given: Values | Unknown = properties.get("parameters") or {}
        if isinstance(given, Unknown):
            return dict.fromkeys(self.fields, Unknown(given.resource))
        return given

    def secret_arguments(self, secret: Set[str], places: Set[Path]) -> Set[str]:
        """Return the parameters that get a secret. All do if a secret's place is not that of a single parameter."""
        used = below(places, "properties", "parameters")
        names = {path[0] if path else "" for path in used}
        return names if names <= self.fields.keys() else self.fields.keys()

    def as_attributes(self, outputs: dict[str, Any], errors: dict[str, str], stack_name: Any) -> dict[str, Any]:
        """Return the attributes `outputs` and `stack_name`. An output that has failed is null."""
        return {"outputs": dict.fromkeys(errors) | outputs, "stack_name": stack_name}

    def output_path(self, path: Path | None) -> Path | None:
        """Return the path among the template's outputs that an attribute reads. None for the reference and `stack_name`."""
        if path is None or path[:1] == ("stack_name",):
            return None
        return path[1:] if path[:1] == ("outputs",) else ()

    def has_attribute(self, name: str) -> bool:
        """Whether the name is `outputs`, `stack_name` or `show`. Inner resources can't be read."""
        return Schema.has_attribute(self, name)

    def attribute(self, values: Values, path: Sequence[Any]) -> Any:
        """Return the part of `outputs` or `stack_name` that a path of `get_attr` leads to."""
        own = {name: values.get(name) for name in self.attributes}
        if path and path[0] == "show":
            path = path[1:]
        return follow(own, path)


def inline_schema(library: Library[Any], context: Context, name: str, meter: Meter) -> Schema:
    """Return the schema of an OS::Heat::Stack, by parsing its property `template`. Raises BadProperty and TemplateError."""
    at = ("resources", name, "properties", "template")
    written = context.template.resources[name].get("properties")
    node: Any = UNKNOWN
    if not isinstance(written, Unknown):
        node = as_map(written, *at[:-1]).get("template")
    evaluation = Evaluation(context)
    try:
        value = evaluation.value(node, at)
    except LeftOut:  # it reads a resource that is defined after this one
        value = UNKNOWN
    meter.spend(evaluation.meter.spent_bytes)
    if evaluation.reads or first_unknown(value):
        raise BadName("the template must be known at the start, and can't be hidden; use get_file", *at)
    if not value or not isinstance(value, str | dict):
        raise mismatch("a template, such as {get_file: inner.yaml}", value, *at)
    text = value if isinstance(value, str) else json.dumps(value)
    referrer = context.template.document.name
    if context.template.version and isinstance(node, dict) and isinstance(node.get("get_file"), str):
        key = library.file_key(node["get_file"], referrer)
    else:
        made_up = f"{referrer}#{json_digest(text)[:8]}"
        key = next((key for key, each in library.files.items() if each == text), made_up)
    return InlineSchema(library.parsed(key, text).template, library.environment.parameter_defaults)
