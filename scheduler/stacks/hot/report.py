"""The answer of Heat's `/validate`. It repeats only what the same request has sent."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from scheduler.records.applications.stack_source import StackSource
from scheduler.stacks.hot.mistakes import checked
from scheduler.stacks.hot.parameters import Parameter
from scheduler.stacks.hot.quoting import with_quotes
from scheduler.stacks.hot.references import TEMPLATE_ENDINGS
from scheduler.stacks.hot.schema import Schema, first_unknown
from scheduler.stacks.hot.scope import Scope

_SUFFIXES: Final = {"length": "Length", "range": "Value", "modulo": ""}


def validation_report(source: StackSource, types: Mapping[str, Schema], show_nested: bool = False) -> dict[str, Any]:
    """Validate a source, and describe its parameters and environment as Heat's `/validate` does.

    Parameters need no values. Raises TemplateError.
    """
    scope, _ = checked(with_quotes(source, types).source, types, need_values=False)
    environment = scope.environment.as_dict()
    for each in scope.resources.values():
        if each.type_name.endswith(TEMPLATE_ENDINGS):
            environment["resource_registry"].setdefault(each.type_name, each.type_name)
    return _stack(scope, show_nested) | {"Environment": environment}


def _stack(scope: Scope[Schema], show_nested: bool) -> dict[str, Any]:
    """Return the report of one stack: its description and parameters, and with `show_nested` those of its nested stacks."""
    template = scope.template
    defaults = scope.environment.parameter_defaults
    parameters = {
        name: _parameter(each, defaults.get(name, each.default), scope.given.get(name))
        for name, each in template.parameters.items()
    }
    report: dict[str, Any] = {"Description": template.description, "Parameters": parameters}
    if groups := template.data.get("parameter_groups"):
        report["ParameterGroups"] = groups
    if show_nested:
        for name, each in scope.resources.items():
            if sample := scope.sample(name):
                nested = _stack(sample[0], show_nested) | {"Type": each.type_name}
                report.setdefault("NestedParameters", {})[name] = nested
    return report


def _parameter(parameter: Parameter, default: Any, value: Any) -> dict[str, Any]:
    """Describe a parameter and its constraints with Heat's keys. What is unset is left out."""
    descriptions = [each.description for each in parameter.constraints if each.description]
    found = {
        "Type": _camel_case(parameter.type),
        "Description": parameter.description,
        "Label": parameter.label,
        "NoEcho": str(parameter.hidden).lower(),
        "Default": default,
        "Value": None if first_unknown(value) else value,
        "Tags": parameter.tags or None,
        "ConstraintDescription": " ".join(descriptions) or None,
    }
    for each in parameter.constraints:
        if each.kind in _SUFFIXES:
            found |= {key.title() + _SUFFIXES[each.kind]: bound for key, bound in each.rule.items()}
        else:
            found[_camel_case(each.kind)] = each.rule
    return {key: each for key, each in found.items() if each is not None}


def _camel_case(name: str) -> str:
    """Turn `allowed_values` into `AllowedValues`."""
    return name.title().replace("_", "")
