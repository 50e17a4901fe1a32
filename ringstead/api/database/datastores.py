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
from scheduler.answers.databases import Datastore, Setting
from scheduler.records.types import FlavorRecord
from scheduler.requests.databases import ListDatastores
from scheduler.requests.images import ListFlavors

routes = Routes()


def id_of(engine: str, version: str = "") -> str:
    """Return the UUID of a datastore, or of one of its major versions. It follows from the names."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, f"ringstead:datastore:{engine}:{version}"))


async def versions_of(call: Call, engine: str = "", version: str = "", status: int = 404) -> list[Datastore]:
    """Return the versions that match an engine and a version, each a name or an ID, the newest first.

    An empty one matches all. Raises ApiError with `status` if there is none.
    """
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
    wanted = f"{engine} {version}".strip()
    raise ApiError(status, f"there is no datastore {short(wanted)!r}; use {choices}")


async def wanted_datastore(call: Call, body: Fields) -> tuple[str, str]:
    """Return the engine and the major version that a body's `datastore` asks for. What it leaves open is empty."""
    given = body.part("datastore", required=False).only("type", "version", "version_number")
    engine = given.text("type", "")
    version = given.text("version", "")
    number = given.text("version_number", "")
    if not (engine or version or number):
        return "", ""
    found = await versions_of(call, engine, version, 400)
    for each in found:
        if number in ("", each.full_version):
            major = each.version if version or number else ""
            return each.engine, major
    numbers = ", ".join(each.full_version for each in found)
    raise given.wrong("version_number", f"must be one of {numbers}")


async def _in_path(call: Call) -> list[Datastore]:
    """Return the versions that the path's datastore and version match, the newest first. Raises ApiError with 404."""
    path = Fields(call.request.path_params)
    return await versions_of(call, path.text("datastore", ""), path.text("version", ""))


def _version(call: Call, store: Datastore) -> Json:
    """Return a datastore's version as Trove's JSON. Administrators also see its image."""
    version_id = id_of(store.engine, store.version)
    view: Json = {
        "id": version_id,
        "name": store.version,
        "version": store.full_version,
        "datastore": id_of(store.engine),
        "links": links(call, f"datastores/versions/{version_id}"),
    }
    if call.admin:
        view |= {"active": True, "image": store.image_id}
    return view


def _datastore(call: Call, versions: list[Datastore]) -> Json:
    """Return an engine with these versions, the newest first, as Trove's JSON."""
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


def _parameter(store: Datastore, setting: Setting) -> Json:
    """Return a setting that users may change as Trove's JSON."""
    view: Json = {
        "name": setting.name,
        "type": setting.type,
        "restart_required": setting.needs_restart,
        "datastore_version_id": id_of(store.engine, store.version),
    }
    if setting.type in ("integer", "float"):
        view |= {"min": setting.low, "max": setting.high}
    return view


@routes.get("/datastores/versions/{version}/parameters", Rule.READER)
@routes.get("/datastores/{datastore}/versions/{version}/parameters", Rule.READER)
async def list_parameters(call: Call) -> Json:
    """List the settings that users may change in a version."""
    store = (await _in_path(call))[0]
    return {"configuration-parameters": [_parameter(store, each) for each in store.settings]}


@routes.get("/datastores/versions/{version}/parameters/{parameter}", Rule.READER)
@routes.get("/datastores/{datastore}/versions/{version}/parameters/{parameter}", Rule.READER)
async def show_parameter(call: Call) -> Json:
    found: list[Json] = (await list_parameters(call))["configuration-parameters"]
    for each in found:
        if each["name"] == call.path("parameter"):
            return each
    raise ApiError(404, f"there is no parameter {call.path('parameter')!r} that users may set")


def _flavor(call: Call, flavor: FlavorRecord) -> Json:
    """Return a flavor as Trove's JSON. Its `id` can only be a number or null, so clients read `str_id`."""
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
    flavors = await call.ask(ListFlavors())
    return {"flavors": [_flavor(call, each) for each in flavors]}


@routes.get("/datastores/{datastore}/versions/{version}/flavors", Rule.READER)
async def list_version_flavors(call: Call) -> Json:
    """List the flavors for a version that exists. Those are all flavors."""
    await _in_path(call)
    return await list_flavors(call)


@routes.get("/flavors/{flavor}", Rule.READER)
async def show_flavor(call: Call) -> Json:
    found = await call.ask(ListFlavors(call.path("flavor")))
    if not found:
        raise ApiError(404, f"there is no flavor {call.path('flavor')!r}")
    return {"flavor": _flavor(call, found[0])}
