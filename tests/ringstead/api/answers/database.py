"""Trove's API. Beyond Trove, lists have all fields, a volume has its `type`, and a database its encoding."""

import re

from ringstead.api.database.api import API
from tests.ringstead.api.answers.shapes import URL, UUID, for_admins, optional
from tests.ringstead.api.answers.tour import Answer, Reference, Tour
from tests.ringstead.api.support import served_database_api

TIME = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d")
LINKS = [{"rel": "self", "href": URL}]
TIMES = {"created": TIME, "updated": TIME}
API_VERSION = {"id": "v1.0", "status": "CURRENT", "updated": str, "links": LINKS}
INSTANCE = {
    "id": UUID,
    **dict.fromkeys(("name", "status", "operating_status", "region"), str),
    **dict.fromkeys(("tenant_id", "server_id", "volume_id"), for_admins(str)),
    **TIMES,
    "service_status_updated": TIME,
    "flavor": {"id": str, "links": LINKS},
    "datastore": {"type": "postgresql", "version": "15", "version_number": str | None},
    "volume": {"size": int, "type": str, "used": optional(float)},
    "access": {"is_public": bool, "allowed_cidrs": [str]},
    "hostname": optional(str),
    "ip": optional([str]),
    "addresses": optional([{"type": ("private", "public"), "address": str, "network": optional(UUID)}]),
    "configuration": optional({"id": UUID, "name": str, "links": LINKS}),
    "links": LINKS,
}
BACKUP = {
    **dict.fromkeys(("id", "instance_id"), UUID),
    **dict.fromkeys(("name", "status", "project_id"), str),
    **dict.fromkeys(("description", "parent_id", "locationRef"), str | None),
    **TIMES,
    "size": float,
    "datastore": {"type": "postgresql", "version": "15", "version_id": UUID},
}
CONFIGURATION = {
    **dict.fromkeys(("id", "datastore_version_id"), UUID),
    **dict.fromkeys(("name", "description", "datastore_name", "datastore_version_name"), str),
    **TIMES,
    "datastore_version_number": "15.18",
    "values": dict,
    "instance_count": int,
}
VERSION = {
    **dict.fromkeys(("id", "datastore"), UUID),
    "name": "15",
    "version": "15.18",
    "active": for_admins(True),
    "image": for_admins(str),
    "links": LINKS,
}
DATASTORE = {"id": UUID, "name": "postgresql", "default_version": UUID, "versions": [VERSION], "links": LINKS}
PARAMETER = {
    "name": str,
    "type": ("integer", "float", "boolean", "string"),
    "restart_required": bool,
    "datastore_version_id": UUID,
    **dict.fromkeys(("min", "max"), optional(float)),
}
FLAVOR = {
    "id": int | None,
    **dict.fromkeys(("str_id", "name"), str),
    **dict.fromkeys(("ram", "vcpus", "disk", "ephemeral"), int),
    "links": LINKS,
}
USER = {"name": str, "host": "%", "databases": [{"name": str}]}
ONE, LOGIN = "/instances/{instance}", "/instances/{instance}/users/{user_name}"
GROUP, NAMED, BY_ID = (
    "/configurations/{configuration}",
    "/datastores/{datastore}/versions/{version}",
    "/datastores/versions/{version}",
)
READS = {
    "/limits": {"limits": [{"verb": "ABSOLUTE", "max_instances": int, "max_backups": int}]},
    "/flavors": {"flavors": [FLAVOR]},
    "/flavors/{flavor}": {"flavor": FLAVOR},
    "/datastores": {"datastores": [DATASTORE]},
    "/datastores/{datastore}": {"datastore": DATASTORE},
    "/datastores/{datastore}/versions": {"versions": [VERSION]},
    f"{NAMED}/flavors": {"flavors": [FLAVOR]},
    **{key: {"version": VERSION} for key in (NAMED, BY_ID)},
    **{f"{each}/parameters": {"configuration-parameters": [PARAMETER]} for each in (NAMED, BY_ID)},
    **{f"{each}/parameters/{{parameter}}": PARAMETER for each in (NAMED, BY_ID)},
    **{key: {"instances": [INSTANCE]} for key in ("/instances", "/instances/detail", "/mgmt/instances")},
    ONE: {"instance": INSTANCE},
    f"{ONE}/configuration": {"instance": {"configuration": {"max_connections": 60}}},
    f"{ONE}/databases": {"databases": [{"name": str, "character_set": str, "collate": str}]},
    f"{ONE}/users": {"users": [USER]},
    LOGIN: {"user": USER},
    f"{LOGIN}/databases": {"databases": [{"name": "shop"}]},
    f"{ONE}/root": {"rootEnabled": True},
    **{key: {"backups": [BACKUP]} for key in ("/backups", f"{ONE}/backups")},
    "/backups/{database_backup}": {"backup": BACKUP},
    "/configurations": {"configurations": [CONFIGURATION]},
    GROUP: {"configuration": CONFIGURATION},
    f"{GROUP}/instances": {"instances": [{"id": UUID, "name": "renamed"}]},
}
DELETIONS = (
    *(f"{LOGIN}/databases/{{database_name}}", LOGIN, f"{ONE}/databases/{{database_name}}"),
    *(f"{ONE}/root", "/backups/{database_backup}", GROUP, ONE),
)
IN_PROJECT = {
    **{f"GET {path}": Answer(200, body) for path, body in READS.items()},
    **{f"DELETE {path}": Answer(204 if path.endswith("/root") else 202) for path in DELETIONS},
    **{f"POST {ONE}/{each}": Answer(202) for each in ("action", "databases", "users")},
    **{f"PUT {path}": Answer(202) for path in (ONE, f"{ONE}/users", LOGIN, f"{LOGIN}/databases", GROUP)},
    f"PATCH {ONE}": Answer(202),
    f"PATCH {GROUP}": Answer(200),
    "POST /instances": Answer(200, {"instance": INSTANCE}),
    f"POST {ONE}/root": Answer(200, {"user": {"name": "root", "password": str}}),
    "POST /backups": Answer(202, {"backup": BACKUP}),
    "POST /configurations": Answer(200, {"configuration": CONFIGURATION}),
}


def scoped(route: str) -> str:
    return route.replace(" ", " /v1.0/{scope}")


ANSWERS = {
    "GET /": Answer(200, {"versions": [API_VERSION]}),
    **dict.fromkeys(("GET /v1.0", "GET /v1.0/"), Answer(200, {"version": API_VERSION})),
    **{scoped(route): answer for route, answer in IN_PROJECT.items()},
}


async def tour(t: Tour) -> None:
    async def call(route, body=None):
        return await t.call(scoped(route), body, admin="/mgmt" in route)

    t.ids |= {"scope": "demo", "datastore": "postgresql", "version": "15", "parameter": "work_mem"}
    t.ids |= {"user_name": "app", "database_name": "shop"}
    for route in ("GET /", "GET /v1.0", "GET /v1.0/"):
        await t.call(route)
    instance = {"name": "one", "flavorRef": "small", "volume": {"size": 1}, "nics": [{"net-id": "app"}]}
    made = await call("POST /instances", {"instance": instance | {"access": {"is_public": True}}})
    t.ids["instance"] = made["instance"]["id"]
    await t.api.cloud.settled(t.ids["instance"])
    t.ids["flavor"] = made["instance"]["flavor"]["id"]
    made = await call("POST /configurations", {"configuration": {"name": "tuned", "values": {"work_mem": 4096}}})
    t.ids["configuration"] = made["configuration"]["id"]
    await call(f"PUT {GROUP}", {"configuration": {"values": {"max_connections": 50}}})
    await call(f"PATCH {GROUP}", {"configuration": {"values": {"max_connections": 60}}})
    await call(f"PUT {ONE}", {"instance": {"name": "renamed", "configuration": t.ids["configuration"]}})
    shop, login = {"databases": [{"name": "shop"}]}, {"name": "app", "password": "secret"}
    await call(f"POST {ONE}/databases", shop)
    for method in ("POST", "PUT"):
        await call(f"{method} {ONE}/users", {"users": [login]})
    await call(f"PUT {LOGIN}", {"user": {"password": "another"}})
    await call(f"PUT {LOGIN}/databases", shop)
    await call(f"POST {ONE}/root")
    made = await call("POST /backups", {"backup": {"name": "first", "instance": t.ids["instance"]}})
    t.ids["database_backup"] = made["backup"]["id"]
    await call(f"POST {ONE}/action", {"restart": {}})
    await t.api.cloud.settled(t.ids["instance"])
    for path in READS:
        await call(f"GET {path}")
    await call(f"PATCH {ONE}", {"instance": {}})
    for path in DELETIONS:
        await call(f"DELETE {path}")


REFERENCE = Reference(API, ANSWERS, tour, serve=served_database_api)
