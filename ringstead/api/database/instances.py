"""Instances and their actions.

Invariant: an instance is `ACTIVE` only while no recorded change waits to be carried out.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import GIB, gibibytes, references, wanted_zone
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.database.contents import new_databases, new_users
from ringstead.api.database.datastores import versions_of, wanted_datastore
from ringstead.api.database.forms import INSTANCE, find_instance, links, paged, time_of
from ringstead.api.volume.storage import find_type, stored_type
from scheduler.answers.databases import DatabaseDetails
from scheduler.errors import ServiceError
from scheduler.formats.public_names import DEFAULT_TYPE
from scheduler.managed_databases.guest_protocol import Phase
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState
from scheduler.requests.databases import (
    CreateDatabase,
    DeleteDatabase,
    ListDatabases,
    ResizeDatabase,
    RestartDatabase,
    ShowDatabase,
    UpdateDatabase,
    UpgradeDatabase,
)
from scheduler.transactions.display_names import displayed

EVERYBODY: Final = ("0.0.0.0/0",)
SETTLE_S: Final = 15.0
"""Trove applies settings before it answers, so clients don't poll. An update waits this long to be carried out."""
_STATUSES: Final = {
    DatabaseState.BUILDING: "BUILD",
    DatabaseState.RESTARTING: "REBOOT",
    DatabaseState.RESIZING: "RESIZE",
    DatabaseState.UPGRADING: "UPGRADE",
    DatabaseState.ERROR: "ERROR",
    DatabaseState.DELETING: "SHUTDOWN",
}
_UNHEALTHY: Final[dict[str, str]] = {Phase.STARTING: "RESTARTING", Phase.STOPPED: "SHUTDOWN", Phase.FAILED: "ERROR"}
_REPLICA_FIELDS: Final = ("replica_of", "slave_of", "replica_count", "locality")

routes = Routes()


def _statuses(details: DatabaseDetails) -> Json:
    """Return Trove's `status` and `operating_status` of an instance.

    Trove has no status for a change of settings or access. That is `BUILD`, because Terraform fails on any other.
    """
    record = details.record
    if record.state is not DatabaseState.ACTIVE or not details.is_settled:
        return {"status": _STATUSES.get(record.state, "BUILD"), "operating_status": ""}
    return {
        "status": "RESTART_REQUIRED" if record.report.needs_restart else "ACTIVE",
        "operating_status": "HEALTHY" if details.is_healthy else _UNHEALTHY.get(record.report.phase, "UNKNOWN"),
    }


def _view(call: Call, details: DatabaseDetails) -> Json:
    """Return an instance as Trove's JSON. Administrators also see its project, server and volume."""
    record = details.record
    report = record.report
    addresses = []
    if details.address:
        addresses.append({"type": "private", "address": details.address, "network": record.network_id})
    if details.public_address:
        addresses.append({"type": "public", "address": details.public_address})
    view: Json = {
        "id": record.id,
        "name": displayed(record),
        **_statuses(details),
        "flavor": {"id": details.flavor_id, "links": links(call, f"flavors/{details.flavor_id}")},
        "datastore": {"type": record.engine, "version": record.version, "version_number": report.version or None},
        "volume": {"size": gibibytes(record.size_bytes), "type": record.volume_type or DEFAULT_TYPE},
        "access": {"is_public": bool(record.public_network_id), "allowed_cidrs": list(record.allowed)},
        "region": call.backend.config.region,
        "created": time_of(record.created_s),
        "updated": time_of(record.changed_s or record.created_s),
        "service_status_updated": time_of(report.at_s or record.created_s),
        "links": links(call, f"instances/{record.id}"),
    }
    if addresses:
        view |= {"addresses": addresses, "ip": [each["address"] for each in addresses]}
    if details.host_name:
        view["hostname"] = details.host_name
    if report.capacity_bytes:
        view["volume"]["used"] = round(report.used_bytes / GIB, 2)
    if group := record.configuration_id:
        shown = {"id": group, "name": details.configuration, "links": links(call, f"configurations/{group}")}
        view["configuration"] = shown
    if record.fault:
        view["fault"] = {"message": record.fault, "created": view["updated"], "details": ""}
    if call.admin:
        view |= {"tenant_id": record.project, "server_id": record.server_id, "volume_id": record.volume_id}
    return view


async def _list(call: Call, project: str) -> Json:
    """Return a page of a project's instances, the newest first. An empty project means all."""
    found = await call.ask(ListDatabases(project))
    newest_first = sorted(found, key=lambda each: -each.record.created_s)
    return paged(call, "instances", [_view(call, each) for each in newest_first])


@routes.get("/instances", Rule.READER)
@routes.get("/instances/detail", Rule.READER)
async def list_instances(call: Call) -> Json:
    call.query.only("limit", "marker", "include_clustered")
    return await _list(call, call.project)


@routes.get("/mgmt/instances", Rule.ADMIN)
async def list_all_instances(call: Call) -> Json:
    """List the instances of all projects, or of the one in `project_id`, for an administrator."""
    query = call.query.only("limit", "marker", "include_clustered", "project_id", deleted="False")
    return await _list(call, query.text("project_id", ""))


@routes.get(INSTANCE, Rule.READER)
async def show_instance(call: Call) -> Json:
    return {"instance": _view(call, await find_instance(call))}


def _flavor(fields: Fields) -> str:
    """Return the flavor that `flavorRef` names. Trove takes a number, an ID or a link."""
    value = fields.values.get("flavorRef")
    if isinstance(value, int):
        return str(value)
    _, _, flavor_id = fields.text("flavorRef").rpartition("/")
    return flavor_id


def _size_bytes(volume: Fields) -> int:
    """Return a volume's `size`, which is in GiB, as bytes."""
    return volume.integer("size", minimum=1) * GIB


async def _volume_type(call: Call, volume: Fields) -> str:
    """Return the volume's `type` as the controller names it. An unknown one is ApiError with 400."""
    try:
        found = await find_type(call, volume.text("type", "") or DEFAULT_TYPE)
        return stored_type(found["name"])
    except ApiError as error:
        raise ApiError(400, str(error)) from None


def _refuse_replicas(body: Fields) -> None:
    """Raise ApiError if the body asks for a replica."""
    for name in _REPLICA_FIELDS:
        if body.values.get(name) is not None:
            raise body.wrong(name, "is not supported: there are no replicas")


def _nic(body: Fields) -> Fields:
    """Return the one item of the body's `nics`, or empty fields if there is none."""
    nics = body.parts("nics") or [Fields({})]
    if len(nics) > 1:
        raise body.wrong("nics", "must have one item: an instance is on one network")
    return nics[0].only("net-id", "network_id", "subnet_id", "ip_address", "v4-fixed-ip")


@routes.post("/instances", Rule.MEMBER)
async def create_instance(call: Call) -> Json:
    """Create an instance: an empty one, or a restore of the backup in `restorePoint`."""
    body = await call.body("instance")
    _refuse_replicas(body)
    body.only(
        *("name", "flavorRef", "volume", "datastore", "nics", "access", "availability_zone"),
        *("databases", "users", "configuration", "restorePoint"),
        modules=[],
        region_name=call.backend.config.region,
    )
    nic = _nic(body)
    volume = body.part("volume").only("size", "type")
    access = body.part("access", required=False).only("is_public", "allowed_cidrs")
    restore_point = body.part("restorePoint", required=False).only("backupRef")
    backup = restore_point.text("backupRef", "").rpartition("/")[2]
    if restore_point.values and not backup:
        raise restore_point.wrong("backupRef", "must be the ID of a backup")
    is_public = access.flag("is_public", False)
    default_allowed = EVERYBODY if is_public else None
    engine, version = await wanted_datastore(call, body)
    with references():
        request = CreateDatabase(
            body.text("name"),
            call.project,
            flavor=_flavor(body),
            size_bytes=_size_bytes(volume),
            network=nic.text("network_id", nic.text("net-id", "")),
            subnet=nic.text("subnet_id", ""),
            address=nic.text("ip_address", nic.text("v4-fixed-ip", "")),
            allowed=access.texts("allowed_cidrs") or default_allowed,
            is_public=is_public,
            engine=engine,
            version=version,
            zone=wanted_zone(body),
            volume_type=await _volume_type(call, volume),
            configuration=body.text("configuration", ""),
            databases=new_databases(body),
            users=new_users(body),
            backup=backup,
            any_name=True,
        )
        return {"instance": _view(call, await call.ask(request))}


def _changed_access(record: DatabaseRecord, access: Fields) -> tuple[bool, tuple[str, ...] | None]:
    """Return whether an instance is public after an update, and who may connect then. None leaves that as it is.

    Without CIDRs, an instance that becomes public opens to everybody, and one that becomes private closes again.
    """
    was_public = bool(record.public_network_id)
    is_public = access.flag("is_public", was_public)
    if cidrs := access.texts("allowed_cidrs"):
        return is_public, cidrs
    is_emptied = access.values.get("allowed_cidrs") is not None
    if is_public and (is_emptied or not was_public):
        return True, EVERYBODY
    was_open = was_public and record.allowed == EVERYBODY
    if not is_public and (is_emptied or was_open):
        return False, (record.network_id,)
    return is_public, None


@routes.put(INSTANCE, Rule.MEMBER, 202)
@routes.patch(INSTANCE, Rule.MEMBER, 202)
async def update_instance(call: Call) -> None:
    """Change an instance's name, configuration or access, or upgrade it.

    An empty object detaches the configuration, as in Trove.
    """
    record = (await find_instance(call)).record
    body = await call.body("instance")
    if "replica_of" in body or "slave_of" in body:
        raise ApiError(400, "there are no replicas, so none can be detached")
    if "datastore_version" in body:
        version = body.only("datastore_version").text("datastore_version")
        return await _upgrade(call, record, version)
    body.only("name", "configuration", "access")
    access = body.part("access", required=False).only("is_public", "allowed_cidrs")
    is_public, allowed = _changed_access(record, access) if access.values else (None, None)
    sets_configuration = "configuration" in body or not body.values
    request = UpdateDatabase(
        record.id,
        record.project,
        new_name=body.text("name") if "name" in body else None,
        allowed=allowed,
        is_public=is_public,
        configuration=body.text("configuration", "") if sets_configuration else None,
        any_name=True,
    )
    with references():
        await call.ask(request)
    return await await_settled(call, record.project, record.id)


async def await_settled(call: Call, project: str, *instance_ids: str) -> None:
    """Wait up to SETTLE_S until these instances have carried out their changes. After that, their status tells."""
    with trio.move_on_after(SETTLE_S):
        for instance_id in instance_ids:
            with suppress(ServiceError):  # the change is recorded, whatever has happened since
                is_settled = False
                while not is_settled:
                    details = await call.ask(ShowDatabase(instance_id, project, wait_s=SETTLE_S))
                    is_settled = details.is_settled


async def _upgrade(call: Call, record: DatabaseRecord, wanted: str) -> None:
    """Upgrade an instance within its major version, and refuse another one.

    Trove's clients expect the same instance afterwards, which a new major version would not be.
    """
    versions = await versions_of(call, record.engine, wanted, 400)
    if versions[0].version != record.version:
        raise ApiError(
            400, f"another major version needs a new instance; use `ringstead database upgrade {record.name}`"
        )
    await call.ask(UpgradeDatabase(record.id, record.project))


async def _resize(call: Call, record: DatabaseRecord, wanted: Fields) -> None:
    """Give an instance the flavor, the volume size or both that a body asks for. Without a size it needs a flavor."""
    size_bytes = 0
    if "volume" in wanted:
        size_bytes = _size_bytes(wanted.part("volume").only("size"))
    flavor = ""
    if "flavorRef" in wanted or not size_bytes:
        flavor = _flavor(wanted)
    with references():
        await call.ask(ResizeDatabase(record.id, record.project, flavor, size_bytes))


@routes.post(f"{INSTANCE}/action", Rule.MEMBER, 202)
async def act(call: Call) -> None:
    """Run the action that the body names: `restart`, `resize` or `reset_status`.

    Clients force a deletion with `reset_status`. It ends the wait of one that has begun; no other status sticks.
    """
    record = (await find_instance(call)).record
    body = await call.body()
    match list(body.values):
        case ["restart"]:
            await call.ask(RestartDatabase(record.id, record.project))
        case ["resize"]:
            await _resize(call, record, body.part("resize").only("flavorRef", "volume"))
        case ["reset_status"]:
            if record.state is DatabaseState.DELETING:
                await call.ask(DeleteDatabase(record.id, record.project, force=True))
        case _:
            raise ApiError(400, "the action must be one of restart, resize, reset_status; there are no replicas")


@routes.delete(INSTANCE, Rule.MEMBER, 202)
async def delete_instance(call: Call) -> None:
    record = (await find_instance(call)).record
    await call.ask(DeleteDatabase(record.id, record.project))
