"""Validation of templates, and the resource types and versions that they can use."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.patterns import matching_texts
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.orchestration.bodies import source_of, stack_body
from scheduler.answers.stack_templates import ResourceTypeDetails
from scheduler.requests.stack_templates import ListResourceTypes, ListTemplateVersions, ValidateTemplate

_VERSION: Final = "heat_template_version"
_PARAMETER_TYPES: Final = {"integer": "number", "list": "json", "map": "json", "any": "json"}

routes = Routes()


@routes.post("/validate", Rule.MEMBER)
async def validate(call: Call) -> Json:
    """Validate the body's template, and answer with the report on its parameters.

    It accepts `ignore_errors=99001`. That is Heat's error for a missing service, which validation never reports here.
    """
    show_nested = call.query.only("show_nested", ignore_errors="99001").flag("show_nested", False)
    source = source_of(await stack_body(call))
    report = await call.ask(ValidateTemplate(call.project, source, show_nested))
    return dict(report.content)


@routes.get("/template_versions", Rule.READER)
async def list_versions(call: Call) -> Json:
    """List the template versions, each with its release's name as an alias."""
    versions = []
    for one in await call.ask(ListTemplateVersions()):
        aliases = [f"{_VERSION}.{one.release}"] if one.release else []
        versions.append({"version": f"{_VERSION}.{one.date}", "type": "hot", "aliases": aliases})
    return {"template_versions": versions}


@routes.get("/template_versions/{template_version}/functions", Rule.READER)
async def list_functions(call: Call) -> Json:
    """List the functions of the template version that the path names by its date or release."""
    wanted = call.path("template_version").removeprefix(f"{_VERSION}.")
    for one in await call.ask(ListTemplateVersions(call.query.flag("with_condition_func", False))):
        if wanted and wanted in (one.date, one.release):
            functions = [{"functions": key, "description": text} for key, text in one.functions.items()]
            return {"template_functions": functions}
    raise ApiError(404, f"there is no template version {wanted!r}", "NotFound")


def _support(kind: ResourceTypeDetails) -> Json:
    """Return a type's `support_status`: deprecated if it has a successor, and otherwise supported."""
    status = "DEPRECATED" if kind.successor else "SUPPORTED"
    message = f"Use {kind.successor}." if kind.successor else None
    return {"status": status, "message": message, "version": None, "previous_status": None}


@routes.get("/resource_types", Rule.READER)
async def list_types(call: Call) -> Json:
    """List the resource types. The query's `name` is a regular expression for a part of their names."""
    query = call.query.only("name", "support_status", "with_description")
    status = query.choice("support_status", ("SUPPORTED", "DEPRECATED", "UNSUPPORTED", "HIDDEN", "UNKNOWN"), "")
    kinds = await call.ask(ListResourceTypes())
    names = {one.name for one in kinds}
    if "name" in query:
        names = await matching_texts(query, "name", names, call.project)
    found = [one for one in kinds if one.name in names and status in ("", _support(one)["status"])]
    if query.flag("with_description", False):
        return {"resource_types": [{"resource_type": one.name, "description": one.description} for one in found]}
    return {"resource_types": [one.name for one in found]}


async def _type(call: Call) -> ResourceTypeDetails:
    """Return the resource type that the path names. Raises ApiError, 404."""
    for kind in await call.ask(ListResourceTypes()):
        if kind.name == call.path("type_name"):
            return kind
    raise ApiError(404, f"there is no resource type {call.path('type_name')!r}", "EntityNotFound")


@routes.get("/resource_types/{type_name}", Rule.READER)
async def show_type(call: Call) -> Json:
    kind = await _type(call)
    return {
        "resource_type": kind.name,
        "properties": kind.properties,
        "attributes": {name: {"description": text} for name, text in kind.attributes.items()},
        "support_status": _support(kind),
        **({"description": kind.description} if call.query.flag("with_description", False) else {}),
    }


@routes.get("/resource_types/{type_name}/template", Rule.READER)
async def show_type_template(call: Call) -> Json:
    """Show a template with one resource of this type, a parameter for each property, and an output for each attribute."""
    if call.query.text("template_type", "hot") != "hot":
        raise call.query.wrong("template_type", "must be hot: CloudFormation's format is not supported")
    kind = await _type(call)
    name = kind.name.rpartition("::")[2]
    return {
        _VERSION: (await call.ask(ListTemplateVersions()))[-1].date,
        "description": kind.description,
        "parameters": {key: _parameter(schema) for key, schema in kind.properties.items()},
        "resources": {name: {"type": kind.name, "properties": {key: {"get_param": key} for key in kind.properties}}},
        "outputs": {
            key: {"description": text, "value": {"get_attr": [name, key]}} for key, text in kind.attributes.items()
        },
    }


def _parameter(schema: Json) -> Json:
    """Return the template parameter that stands for a property with this schema."""
    kept: Json = {key: schema[key] for key in ("description", "default") if key in schema}
    return {"type": _PARAMETER_TYPES.get(schema["type"], schema["type"]), **kept}
