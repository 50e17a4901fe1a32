"""Datastores, their versions and parameters, and flavors.

A datastore is an engine, and a version is a major version that has an image. Clients need UUIDs for both, so these follow
from the names.
"""

from __future__ import annotations

import uuid

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import gibibytes
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.database.forms import links
from ringstead_common.messages import short
from scheduler.answers.databases import Datastore
from scheduler.records.types import FlavorRecord
from scheduler.requests.databases import ListDatastores
from scheduler.requests.images import ListFlavors

routes = Routes()


def id_of(engine: str, version: str = "") -> str:
    return str(uuid.uuid5(uuid.NAMESPACE_URL, f"ringstead:datastore:{engine}:{version}"))


async def versions_of(call: Call, engine: str = "", version: str = "", status: int = 404) -> list[Datastore]:
    """Those that match these names or IDs, the newest first. Raises ApiError with `status` if there is none."""
    offered = await call.ask(ListDatastores())
    found = [
        each
        for each in offered
        if engine in ("", each.engine, id_of(each.engine))
        and version in ("", each.version, id_of(each.engine, each.version))
    ]
    if found:
        return found
    if not offered:
        raise ApiError(status, "there is no datastore yet; an administrator adds one with `ringstead database image`")
    choices = ", ".join(f"{each.engine} {each.version}" for each in offered)
    raise ApiError(status, f"there is no datastore {short(f'{engine} {version}'.strip())!r}; use {choices}")


async def wanted_datastore(call: Call, body: Fields) -> tuple[str, str]:
    """The engine and the major version in a body's `datastore`. What it leaves open is empty."""
    given = body.part("datastore", required=False).only("type", "version", "version_number")
    engine, version, number = (given.text(name, "") for name in ("type", "version", "version_number"))
    if not (engine or version or number):
        return "", ""
    found = await versions_of(call, engine, version, 400)
    for each in found:
        if number in ("", each.full_version):
            return each.engine, each.version if version or number else ""
    raise given.wrong("version_number", f"must be one of {', '.join(each.full_version for each in found)}")


async def _in_path(call: Call) -> list[Datastore]:
    path = Fields(call.request.path_params)
    return await versions_of(call, path.text("datastore", ""), path.text("version", ""))


def _version(call: Call, store: Datastore) -> Json:
    version_id = id_of(store.engine, store.version)
    return {
        "id": version_id,
        "name": store.version,
        "version": store.full_version,
        "datastore": id_of(store.engine),
        "links": links(call, f"datastores/versions/{version_id}"),
        **({"active": True, "image": store.image_id} if call.admin else {}),
    }


def _datastore(call: Call, versions: list[Datastore]) -> Json:
    newest = versions[0]
    return {
        "id": id_of(newest.engine),
        "name": newest.engine,
        "default_version": id_of(newest.engine, newest.version),
        "versions": [_version(call, each) for each in versions],
        "links": links(call, f"datastores/{id_of(newest.engine)}"),
    }


@routes.get("/datastores", Rule.READER)
async def list_datastores(call: Call) -> Json:
    engines: dict[str, list[Datastore]] = {}
    for each in await call.ask(ListDatastores()):
        engines.setdefault(each.engine, []).append(each)
    return {"datastores": [_datastore(call, versions) for versions in engines.values()]}


@routes.get("/datastores/{datastore}", Rule.READER)
async def show_datastore(call: Call) -> Json:
    return {"datastore": _datastore(call, await _in_path(call))}


@routes.get("/datastores/{datastore}/versions", Rule.READER)
async def list_versions(call: Call) -> Json:
    return {"versions": [_version(call, each) for each in await _in_path(call)]}


@routes.get("/datastores/versions/{version}", Rule.READER)
@routes.get("/datastores/{datastore}/versions/{version}", Rule.READER)
async def show_version(call: Call) -> Json:
    return {"version": _version(call, (await _in_path(call))[0])}


@routes.get("/datastores/versions/{version}/parameters", Rule.READER)
@routes.get("/datastores/{datastore}/versions/{version}/parameters", Rule.READER)
async def list_parameters(call: Call) -> Json:
    store = (await _in_path(call))[0]
    parameters = [
        {
            "name": each.name,
            "type": each.type,
            "restart_required": each.needs_restart,
            "datastore_version_id": id_of(store.engine, store.version),
            **({"min": each.low, "max": each.high} if each.type in ("integer", "float") else {}),
        }
        for each in store.settings
    ]
    return {"configuration-parameters": parameters}


@routes.get("/datastores/versions/{version}/parameters/{parameter}", Rule.READER)
@routes.get("/datastores/{datastore}/versions/{version}/parameters/{parameter}", Rule.READER)
async def show_parameter(call: Call) -> Json:
    found: list[Json] = (await list_parameters(call))["configuration-parameters"]
    for each in found:
        if each["name"] == call.path("parameter"):
            return each
    raise ApiError(404, f"there is no parameter {call.path('parameter')!r} that users may set")


def _flavor(call: Call, flavor: FlavorRecord) -> Json:
    """Trove's `id` is a number or null. Clients then read `str_id`."""
    return {
        "id": None,
        "str_id": flavor.id,
        "name": flavor.name,
        "ram": flavor.memory_mib,
        "vcpus": flavor.vcpus,
        "disk": gibibytes(flavor.disk_bytes),
        "ephemeral": gibibytes(flavor.ephemeral_bytes),
        "links": links(call, f"flavors/{flavor.id}"),
    }


@routes.get("/flavors", Rule.READER)
async def list_flavors(call: Call) -> Json:
    return {"flavors": [_flavor(call, each) for each in await call.ask(ListFlavors())]}


@routes.get("/datastores/{datastore}/versions/{version}/flavors", Rule.READER)
async def list_version_flavors(call: Call) -> Json:
    await _in_path(call)
    return await list_flavors(call)


@routes.get("/flavors/{flavor}", Rule.READER)
async def show_flavor(call: Call) -> Json:
    for flavor in await call.ask(ListFlavors(call.path("flavor"))):
        return {"flavor": _flavor(call, flavor)}
    raise ApiError(404, f"there is no flavor {call.path('flavor')!r}")
