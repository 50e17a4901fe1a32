"""Heat's API reference, v1."""

from ringstead.api.orchestration.api import API, NOT_OFFERED
from tests.ringstead.api.answers.shapes import TIME_Z, URL, UUID, for_admins, optional
from tests.ringstead.api.answers.tour import Answer, Reference, Tour
from tests.ringstead.api.test_orchestration import TEMPLATE, ended

V1 = "/v1/{scope}"
STACK = V1 + "/stacks/{stack_name}/{stack}"
RESOURCE = STACK + "/resources/{resource_name}"
ERROR = {"code": int, "title": str, "explanation": str, "error": {"type": str, "message": str, "traceback": None}}
LINKS = [{"rel": str, "href": URL}]
VERSION = {"id": "v1.0", "status": "CURRENT", "links": LINKS}


def texts(names: str) -> dict:
    return dict.fromkeys(names.split(), str)


SUMMARY = {
    **texts("id stack_name description stack_status stack_status_reason stack_user_project_id"),
    "creation_time": TIME_Z,
    "updated_time": (TIME_Z, None),
    "deletion_time": (TIME_Z, None),
    "stack_owner": str | None,
    "parent": (UUID, None),
    "tags": [str],
    "links": LINKS,
}
DETAILS = SUMMARY | {
    "template_description": str,
    "parameters": {str: str},
    "disable_rollback": bool,
    "timeout_mins": int | None,
    "capabilities": list,
    "notification_topics": list,
}
OUTPUT = {**texts("output_key description"), "output_value": object, "output_error": optional(str)}
STATE = texts("resource_name physical_resource_id resource_type resource_status resource_status_reason")
EVENT = STATE | {"id": UUID, "logical_resource_id": str, "event_time": TIME_Z, "links": LINKS}
LISTED = STATE | {
    "logical_resource_id": str,
    **dict.fromkeys(("creation_time", "updated_time"), TIME_Z),
    "required_by": [str],
    "links": LINKS,
}
PLANNED = STATE | {
    **texts("resource_action stack_name description"),
    **dict.fromkeys(("resource_identity", "stack_identity"), texts("tenant stack_name stack_id path")),
    **dict.fromkeys(("properties", "attributes"), dict),
    **dict.fromkeys(("creation_time", "updated_time"), (TIME_Z, None)),
    "required_by": [str],
}
CHANGES = {"resource_changes": {name: [PLANNED] for name in ("added", "updated", "replaced", "deleted", "unchanged")}}
TYPE = {
    "resource_type": str,
    "properties": {str: {"type": str, "required": bool, "update_allowed": bool, "immutable": bool, str: object}},
    "attributes": {str: texts("description")},
    "support_status": {"status": "SUPPORTED", "message": None, "version": None, "previous_status": None},
}
REDIRECTS = [
    *(("GET", f"/{part}") for part in ("resources", "events", "template", "environment", "files", "outputs")),
    *((method, "") for method in ("GET", "PUT", "PATCH", "DELETE")),
    *((method, "/preview") for method in ("PUT", "PATCH")),
    ("POST", "/actions"),
]
ANSWERS = {
    f"POST {V1}/stacks": Answer(201, {"stack": {"id": UUID, "links": LINKS}}, {"location": URL}),
    "GET /": Answer(300, {"versions": [VERSION]}),
    "GET /v1": Answer(200, {"version": VERSION}),
    "POST /signal/{resource_id}/{url_secret}": Answer(200),
    "PUT /signal/{resource_id}/{url_secret}": Answer(200),
    f"GET {V1}/build_info": Answer(200, {"api": texts("revision"), "engine": texts("revision")}),
    f"POST {V1}/validate": Answer(200, {"Description": str, "Parameters": {str: dict}, "Environment": dict}),
    f"GET {V1}/template_versions": Answer(200, {"template_versions": [{**texts("version type"), "aliases": [str]}]}),
    f"GET {V1}/template_versions/{{template_version}}/functions": Answer(
        200, {"template_functions": [texts("functions description")]}
    ),
    f"GET {V1}/resource_types": Answer(200, {"resource_types": [str]}),
    f"GET {V1}/resource_types/{{type_name}}": Answer(200, TYPE),
    f"GET {V1}/resource_types/{{type_name}}/template": Answer(
        200, {**texts("heat_template_version description"), "parameters": dict, "resources": dict, "outputs": dict}
    ),
    f"GET {V1}/stacks": Answer(200, {"stacks": [SUMMARY | {"project": for_admins(str)}]}),
    f"GET {V1}/stacks/detail": Answer(200, {"stacks": [DETAILS]}),
    f"POST {V1}/stacks/preview": Answer(200, {"stack": DETAILS | {"resources": [PLANNED]}}),
    **{f"{method} {V1}/stacks/{{stack}}{part}": Answer(302, None, {"location": URL}) for method, part in REDIRECTS},
    f"GET {STACK}": Answer(200, {"stack": DETAILS | {"outputs": [OUTPUT]}}),
    **{f"GET {STACK}/{part}": Answer(200, dict) for part in ("template", "environment", "files")},
    f"GET {STACK}/outputs": Answer(200, {"outputs": [texts("output_key description")]}),
    f"GET {STACK}/outputs/{{output:path}}": Answer(200, {"output": OUTPUT}),
    f"GET {STACK}/events": Answer(200, {"events": [EVENT]}),
    f"GET {STACK}/resources": Answer(200, {"resources": [LISTED]}),
    f"GET {RESOURCE}": Answer(200, {"resource": LISTED | {"description": str, "attributes": dict}}),
    f"GET {RESOURCE}/metadata": Answer(200, {"metadata": dict}),
    f"GET {RESOURCE}/events": Answer(200, {"events": [EVENT]}),
    f"GET {RESOURCE}/events/{{event}}": Answer(200, {"event": EVENT | {"resource_properties": dict}}),
    f"POST {RESOURCE}/signal": Answer(200),
    f"PATCH {RESOURCE}": Answer(200),
    f"PUT {STACK}/preview": Answer(200, CHANGES),
    f"PATCH {STACK}/preview": Answer(200, CHANGES),
    f"PUT {STACK}": Answer(202),
    f"PATCH {STACK}": Answer(202),
    f"POST {STACK}/actions": Answer(200),
    **{
        f"{method} {V1}{path}": Answer(501, ERROR)
        for paths in NOT_OFFERED.values()
        for path, methods in paths.items()
        for method in methods.split()
    },
    f"DELETE {STACK}": Answer(204),
}
BODIES = {
    f"POST {V1}/validate": {"template": TEMPLATE},
    f"POST {V1}/stacks/preview": {"template": TEMPLATE, "stack_name": "other"},
    **{f"PUT {STACK}{part}": {"template": TEMPLATE} for part in ("", "/preview")},
    **{f"PATCH {STACK}{part}": {} for part in ("", "/preview")},
    f"PATCH {RESOURCE}": {"mark_unhealthy": True},
    f"POST {STACK}/actions": {"check": None},
}


async def tour(t: Tour) -> None:
    t.ids |= {"scope": "demo", "stack_name": "web", "resource_name": "handle", "output": "url", "rest": "any"}
    t.ids |= {"type_name": "OS::Nova::Server", "template_version": "heat_template_version.pike"}
    create, *others = ANSWERS
    t.ids["stack"] = (await t.call(create, {"stack_name": "web", "template": TEMPLATE}))["stack"]["id"]
    stack = await ended(t.alice, url := t.last.headers["location"])
    *_, t.ids["resource_id"], t.ids["url_secret"] = stack["outputs"][0]["output_value"].split("/")
    t.ids["event"] = (await t.call(f"GET {RESOURCE}/events"))["events"][0]["id"]
    for route in others:
        await t.call(route, BODIES.get(route))
        if route in BODIES:
            await ended(t.alice, url)


REFERENCE = Reference(API, ANSWERS, tour, ERROR, lambda path: path.rstrip("/"))
