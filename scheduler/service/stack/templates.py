"""Validates templates, and describes the resource types and versions that they can use."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

from scheduler.answers.stack_templates import ResourceTypeDetails, TemplateReport, TemplateVersion
from scheduler.errors import RequestError
from scheduler.records.applications.stack_source import StackSource
from scheduler.requests.stack_templates import ListResourceTypes, ListTemplateVersions, ValidateTemplate
from scheduler.service.service import Context, handles
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.hot.report import validation_report
from scheduler.stacks.hot.schema import Property
from scheduler.stacks.hot.sizes import ANSWER_MAX, size_of
from scheduler.stacks.hot.versions import VERSIONS, functions_of


@handles(ValidateTemplate)
async def validate_template(request: ValidateTemplate, context: Context) -> TemplateReport:
    """Validate a template without asking the cloud, and return the report on its parameters. Raises TemplateError."""
    computing = context.service.stacks.scopes.computing
    arguments = request.source, request.show_nested
    return await computing.parse(_report, *arguments, project=request.project, what="the template")


def _report(source: StackSource, show_nested: bool) -> TemplateReport:
    """Do the pure part of `validate_template`, which may run in a worker process. Raises RequestError if it is too large."""
    report = validation_report(source, resource_types(), show_nested)
    if size_of(report).exceeds(ANSWER_MAX):
        raise RequestError(f"the template is valid, but its report has more than {ANSWER_MAX}; leave out show_nested")
    return TemplateReport(report)


@handles(ListTemplateVersions)
async def list_versions(request: ListTemplateVersions, context: Context) -> tuple[TemplateVersion, ...]:
    """Return the template versions, each with its functions."""
    return tuple(
        TemplateVersion(date, release, functions_of(date, with_conditions=request.with_conditions))
        for date, release in VERSIONS.items()
    )


@handles(ListResourceTypes)
async def list_resource_types(request: ListResourceTypes, context: Context) -> tuple[ResourceTypeDetails, ...]:
    """Describe all resource types, sorted by name. An old name has an entry of its own, which names its successor."""
    await context.service.stacks.scopes.computing.load_types()
    return tuple(
        ResourceTypeDetails(
            name,
            inspect.getdoc(kind) or "",
            _schemas(kind.properties or {}),
            {**kind.attributes, "show": "All attributes that are not secret."},
            "" if name == kind.name else kind.name,
        )
        for name, kind in sorted(resource_types().items())
    )


def _schemas(properties: Mapping[str, Property]) -> dict[str, Any]:
    """Return the schemas of these properties in the form of Heat's API, by name."""
    return {name: _schema(each) for name, each in properties.items()}


def _schema(one: Property) -> dict[str, Any]:
    """Return a property's schema in the form of Heat's API, with those of its items or fields."""
    bounds = {key: bound for key, bound in (("min", one.minimum), ("max", one.maximum)) if bound is not None}
    constraints = {"allowed_values": list(one.allowed), "range": bounds, "custom_constraint": one.refers_to}
    inner = {"*": one.items} if one.items else one.fields
    schema = {
        "type": one.type,
        "description": one.description,
        "required": one.required,
        "default": one.default,
        "update_allowed": one.on_change == "update",
        "immutable": one.on_change == "refuse",
        "constraints": [{key: value} for key, value in constraints.items() if value] or None,
        "schema": _schemas(inner) if inner else None,
    }
    return {key: value for key, value in schema.items() if value is not None}
