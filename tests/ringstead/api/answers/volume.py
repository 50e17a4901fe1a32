"""Block Storage, after Cinder's api-ref for v3 and its history of microversions."""

from dataclasses import replace

from ringstead.api.volume.api import API
from scheduler.requests.volumes import AttachVolume, CreateVolume, RevertVolume
from tests.ringstead.api.answers.shapes import TIME_US, URL, UUID, by_version, for_admins, optional, since
from tests.ringstead.api.answers.tour import Answer, Reference, Tour

TEXT, TIME, ID, MAP = str | None, (TIME_US, None), (UUID, None), {str: str}
LINKS = [{"rel": ("self", "bookmark"), "href": URL}]
VERSIONS = {
    "versions": [
        {
            "id": "v3.0", "status": "CURRENT", "version": str, "min_version": "3.0", "updated": str,
            "links": [{"rel": str, "href": URL}], "media-types": [{"base": str, "type": str}],
        }
    ]
}  # fmt: skip
BRIEF = {"id": UUID, "name": TEXT, "links": LINKS}
VOLUME = {
    **BRIEF, "description": TEXT, "status": str, "size": int, "availability_zone": TEXT, "volume_type": str,
    "bootable": ("true", "false"), "encrypted": bool, "multiattach": bool, "metadata": MAP, "user_id": str,
    "snapshot_id": ID, "source_volid": ID, "consistencygroup_id": ID, "replication_status": TEXT,
    "created_at": TIME_US, "updated_at": TIME, "migration_status": for_admins(TEXT),
    "attachments": [
        {
            "id": UUID, "attachment_id": UUID, "volume_id": UUID, "server_id": UUID, "device": str, "host_name": TEXT,
            "attached_at": TIME,
        }
    ],
    "group_id": since(13, ID), "provider_id": since(21, for_admins(TEXT)),
    "shared_targets": since(48, bool), "service_uuid": since(48, ID),
}  # fmt: skip
READ_VOLUME = {
    **VOLUME, "os-vol-tenant-attr:tenant_id": str, "volume_image_metadata": optional(MAP),
    "os-vol-host-attr:host": for_admins(TEXT), "os-vol-mig-status-attr:migstat": for_admins(TEXT),
    "os-vol-mig-status-attr:name_id": for_admins(TEXT),
}  # fmt: skip
BRIEF_SNAPSHOT = {
    "id": UUID, "name": TEXT, "description": TEXT, "status": str, "size": int, "volume_id": UUID, "metadata": MAP,
    "created_at": TIME_US, "updated_at": TIME,
}  # fmt: skip
SNAPSHOT = {**BRIEF_SNAPSHOT, "group_snapshot_id": since(14, ID), "user_id": since(41, str)}
READ_SNAPSHOT = {**SNAPSHOT, **{f"os-extended-snapshot-attributes:{name}": str for name in ("project_id", "progress")}}
BACKUP = {
    **BRIEF, "description": TEXT, "status": str, "fail_reason": TEXT, "size": int, "object_count": int, "container": TEXT,
    "availability_zone": TEXT, "volume_id": UUID, "snapshot_id": ID, "is_incremental": bool, "has_dependent_backups": bool,
    "created_at": TIME_US, "updated_at": TIME, "data_timestamp": TIME_US,
    "os-backup-project-attr:project_id": since(18, for_admins(str)), "metadata": since(43, MAP),
}  # fmt: skip
BRIEF_ATTACHMENT = {"id": UUID, "status": str, "instance": UUID, "volume_id": UUID}
ATTACHMENT = {**BRIEF_ATTACHMENT, "attached_at": str, "detached_at": str, "attach_mode": str, "connection_info": dict}
MESSAGE = {
    "id": UUID, "event_id": str, "user_message": str, "message_level": "ERROR", "request_id": TEXT, "links": LINKS,
    "resource_type": optional(str), "resource_uuid": optional(UUID), "created_at": TIME_US, "guaranteed_until": TIME_US,
}  # fmt: skip
UPLOAD = {
    "id": UUID, "status": "uploading", "size": int, "display_description": TEXT, "updated_at": TIME, "volume_type": TEXT,
    "image_id": UUID, "image_name": str, "container_format": str, "disk_format": str,
    "visibility": since(1, str), "protected": since(1, bool),
}  # fmt: skip
TYPE = {"id": str, "name": str, "description": TEXT, "is_public": bool, "extra_specs": MAP}
NEW_TYPE = {**TYPE, "os-volume-type-access:is_public": bool}
READ_TYPE = {**NEW_TYPE, "qos_specs_id": for_admins(ID)}
QOS = {"id": UUID, "name": str, "consumer": str, "specs": MAP}
QUOTAS = ("volumes", "gigabytes", "snapshots", "per_volume_gigabytes", "backups", "backup_gigabytes", "groups")
QUOTA = dict.fromkeys(QUOTAS, int)
USAGE = {"limit": int, "in_use": int, "reserved": int}
LIMITS = {
    **{f"maxTotal{name}": int for name in ("Volumes", "VolumeGigabytes", "Snapshots", "Backups", "BackupGigabytes")},
    **{f"total{name}Used": int for name in ("Volumes", "Gigabytes", "Snapshots", "Backups", "BackupGigabytes")},
}
SERVICE = {
    "binary": str, "host": str, "zone": str, "status": str, "state": str, "updated_at": TIME, "disabled_reason": TEXT,
    "frozen": bool, "replication_status": TEXT, "active_backend_id": TEXT,
    "cluster": since(7, TEXT), "backend_state": since(49, TEXT),
}  # fmt: skip
HOST = {"host_name": str, "service": str, "zone": str, "service-status": str, "service-state": str, "last-update": TIME}
HELD = ("host", "project", "volume_count", "total_volume_gb", "snapshot_count", "total_snapshot_gb")
EXTENSION = {"alias": str, "name": str, "description": str, "links": list, "updated": str}
ERROR = {str: {"code": int, "message": str}}
ACCEPTED, ACT = Answer(202), "POST /v3/volumes/{volume}/action"


def page(name, item, **more):
    """A list, which has a link if the page is full."""
    return Answer(200, {name: [item], f"{name}_links": optional([{"rel": "next", "href": URL}])}, **more)


def counted(name, item):
    """A list that the tour asks with `with_count` wherever that exists."""
    return replace(page(name, item), body=page(name, item).body | {"count": since(45, int)})


def metadata(path):
    return {
        **{f"{method} {path}/metadata": Answer(200, {"metadata": MAP}) for method in ("GET", "POST", "PUT")},
        **{f"{method} {path}/metadata/{{key:path}}": Answer(200, {"meta": MAP}) for method in ("GET", "PUT")},
        f"DELETE {path}/metadata/{{key:path}}": Answer(200),
    }


ANSWERS = {
    "GET /": Answer(300, VERSIONS),
    "GET /v3": Answer(200, VERSIONS),
    "GET /v3/": Answer(200, VERSIONS),
    "GET /v3/extensions": Answer(200, {"extensions": [EXTENSION]}),
    "GET /v3/resource_filters": Answer(200, {"resource_filters": [{"resource": str, "filters": [str]}]}, first=33),
    "GET /v3/os-availability-zone": Answer(
        200, {"availabilityZoneInfo": [{"zoneName": str, "zoneState": {"available": bool}}]}
    ),
    "GET /v3/os-services": Answer(200, {"services": [SERVICE]}),
    "GET /v3/os-hosts": Answer(200, {"hosts": [HOST]}),
    "GET /v3/os-hosts/{host}": Answer(200, {"host": [{"resource": dict.fromkeys(HELD, str)}]}),
    # Always empty, and answered at every microversion as in earlier releases.
    **{
        f"GET /v3/{path}{detail}": Answer(200, {name: list})
        for path, name in (("os-volume-transfer", "transfers"), ("groups",) * 2, ("group_snapshots",) * 2)
        for detail in ("", "/detail")
    },
    "POST /v3/volumes": Answer(202, {"volume": VOLUME}),
    "GET /v3/volumes": counted("volumes", BRIEF),
    "GET /v3/volumes/detail": counted("volumes", READ_VOLUME),
    "GET /v3/volumes/summary": Answer(
        200, {"volume-summary": {"total_count": int, "total_size": int, "metadata": since(36, {str: [str]})}}, first=12
    ),
    "GET /v3/volumes/{volume}": Answer(200, {"volume": READ_VOLUME}),
    "PUT /v3/volumes/{volume}": Answer(200, {"volume": VOLUME}),
    "DELETE /v3/volumes/{volume}": ACCEPTED,
    **metadata("/v3/volumes/{volume}"),
    "GET /v3/volumes/{volume}/metadata": by_version(
        {0: Answer(200, {"metadata": MAP}), 15: Answer(200, {"metadata": MAP}, {"etag": str})}
    ),
    **{
        f"{ACT} os-{name}": ACCEPTED
        for name in ("extend", "retype", "update_readonly_flag", "reserve", "unreserve", "force_delete")
    },
    f"{ACT} os-set_bootable": Answer(200),
    f"{ACT} os-set_image_metadata": Answer(200, {"metadata": MAP}),
    f"{ACT} os-show_image_metadata": Answer(200, {"metadata": MAP}),
    f"{ACT} os-unset_image_metadata": Answer(200),
    f"{ACT} os-volume_upload_image": Answer(202, {"os-volume_upload_image": UPLOAD}),
    f"{ACT} os-reset_status": ACCEPTED,
    "POST /v3/snapshots/{snapshot}/action": ACCEPTED,
    f"{ACT} revert": Answer(202, first=40),
    "POST /v3/snapshots": Answer(202, {"snapshot": SNAPSHOT}),
    "GET /v3/snapshots": counted("snapshots", BRIEF_SNAPSHOT),
    "GET /v3/snapshots/detail": counted("snapshots", READ_SNAPSHOT),
    "GET /v3/snapshots/{snapshot}": Answer(200, {"snapshot": READ_SNAPSHOT}),
    "PUT /v3/snapshots/{snapshot}": Answer(200, {"snapshot": SNAPSHOT}),
    "DELETE /v3/snapshots/{snapshot}": ACCEPTED,
    **metadata("/v3/snapshots/{snapshot}"),
    "POST /v3/backups": Answer(202, {"backup": BRIEF}),
    "GET /v3/backups": counted("backups", BRIEF),
    "GET /v3/backups/detail": counted("backups", BACKUP),
    "GET /v3/backups/{backup}": Answer(200, {"backup": BACKUP}),
    "PUT /v3/backups/{backup}": Answer(200, {"backup": BRIEF}, first=9),
    "POST /v3/backups/{backup}/restore": Answer(
        202, {"restore": {"backup_id": UUID, "volume_id": UUID, "volume_name": str}}
    ),
    "POST /v3/backups/{backup}/action": ACCEPTED,
    "DELETE /v3/backups/{backup}": ACCEPTED,
    "POST /v3/attachments": Answer(200, {"attachment": ATTACHMENT}, first=27),
    "GET /v3/attachments": page("attachments", BRIEF_ATTACHMENT, first=27),
    "GET /v3/attachments/detail": page("attachments", ATTACHMENT, first=27),
    "GET /v3/attachments/{attachment}": Answer(200, {"attachment": ATTACHMENT}, first=27),
    "PUT /v3/attachments/{attachment}": Answer(400, ERROR, first=27),  # no client can connect to the storage
    "POST /v3/attachments/{attachment}/action": Answer(204, first=44),
    "DELETE /v3/attachments/{attachment}": Answer(200, {"attachments": [BRIEF_ATTACHMENT]}, first=27),
    "GET /v3/messages": page("messages", MESSAGE),
    "GET /v3/messages/{message}": Answer(200, {"message": MESSAGE}, first=3),
    "DELETE /v3/messages/{message}": Answer(204, first=3),
    "POST /v3/types": Answer(200, {"volume_type": NEW_TYPE}),
    "GET /v3/types": page("volume_types", READ_TYPE),
    "GET /v3/types/{volume_type}": Answer(200, {"volume_type": READ_TYPE}),
    "PUT /v3/types/{volume_type}": Answer(200, {"volume_type": TYPE}),
    "DELETE /v3/types/{volume_type}": ACCEPTED,
    "GET /v3/types/{volume_type}/encryption": Answer(200, {}),
    **{
        f"{method} /v3/types/{{volume_type}}/extra_specs": Answer(200, {"extra_specs": MAP})
        for method in ("GET", "POST")
    },
    **{f"{method} /v3/types/{{volume_type}}/extra_specs/{{spec}}": Answer(200, MAP) for method in ("GET", "PUT")},
    "DELETE /v3/types/{volume_type}/extra_specs/{spec}": ACCEPTED,
    "POST /v3/qos-specs": Answer(200, {"qos_specs": QOS, "links": LINKS}),
    "GET /v3/qos-specs": page("qos_specs", QOS),
    "GET /v3/qos-specs/{qos_spec}": Answer(200, {"qos_specs": QOS, "links": LINKS}),
    "PUT /v3/qos-specs/{qos_spec}": Answer(200, {"qos_specs": MAP}),
    "GET /v3/qos-specs/{qos_spec}/associations": Answer(
        200, {"qos_associations": [{"association_type": "volume_type", "id": UUID, "name": str}]}
    ),
    **{
        f"GET /v3/qos-specs/{{qos_spec}}/{verb}": ACCEPTED for verb in ("associate", "disassociate", "disassociate_all")
    },
    "PUT /v3/qos-specs/{qos_spec}/delete_keys": ACCEPTED,
    "DELETE /v3/qos-specs/{qos_spec}": ACCEPTED,
    "GET /v3/limits": Answer(200, {"limits": {"rate": list, "absolute": LIMITS}}),
    "GET /v3/os-quota-sets/{project}": Answer(200, {"quota_set": {"id": str, **QUOTA}}),
    "GET /v3/os-quota-sets/{project} usage": Answer(200, {"quota_set": {"id": str, **dict.fromkeys(QUOTAS, USAGE)}}),
    "GET /v3/os-quota-sets/{project}/defaults": Answer(200, {"quota_set": {"id": str, **QUOTA}}),
    "PUT /v3/os-quota-sets/{project}": Answer(200, {"quota_set": QUOTA}),
    "DELETE /v3/os-quota-sets/{project}": Answer(200),
}


async def new(t: Tour, noun: str, **fields) -> None:
    t.ids[noun] = (await t.call(f"POST /v3/{noun}s", {noun: fields}))[noun]["id"]
    await t.settle()


async def read(t: Tour, noun: str) -> None:
    """As a member and as an administrator."""
    params = {"limit": 1} | ({"with_count": True} if t.minor >= 45 and noun != "attachment" else {})
    for admin in (False, True):
        await t.call(f"GET /v3/{noun}s/{{{noun}}}", admin=admin)
        for detail in ("", "/detail"):
            await t.call(f"GET /v3/{noun}s{detail}", admin=admin, params=params)


async def act(t: Tour, name: str, **fields) -> None:
    await t.call(f"{ACT} {name}", {name: fields})
    await t.settle()


async def tour_metadata(t: Tour, path: str) -> None:
    for method in ("POST", "PUT"):
        await t.call(f"{method} {path}/metadata", {"metadata": {"k": "v", "other": "v"}})
    await t.call(f"GET {path}/metadata")
    await t.call(f"PUT {path}/metadata/{{key:path}}", {"meta": {"k": "w"}})
    for method in ("GET", "DELETE"):
        await t.call(f"{method} {path}/metadata/{{key:path}}")


async def tour_types(t: Tour) -> None:
    one, qos = "/v3/types/{volume_type}", "/v3/qos-specs/{qos_spec}"
    made = await t.call("POST /v3/types", {"volume_type": {"name": "fast"}}, admin=True)
    t.ids["volume_type"] = made["volume_type"]["id"]
    await t.call(f"PUT {one}", {"volume_type": {"description": "NVMe"}}, admin=True)
    await t.call(f"POST {one}/extra_specs", {"extra_specs": {"volume_backend_name": "ssd"}}, admin=True)
    await t.call(f"PUT {one}/extra_specs/{{spec}}", {"volume_backend_name": "nvme"}, admin=True)
    for route in ("GET /v3/types", f"GET {one}", f"GET {one}/extra_specs"):
        for admin in (False, True):
            await t.call(route, admin=admin)
    for route in (f"GET {one}/encryption", f"GET {one}/extra_specs/{{spec}}", f"DELETE {one}/extra_specs/{{spec}}"):
        await t.call(route, admin=True)
    made = await t.call("POST /v3/qos-specs", {"qos_specs": {"name": "q"}}, admin=True)
    t.ids["qos_spec"] = made["qos_specs"]["id"]
    await t.call(f"PUT {qos}", {"qos_specs": {"total_iops_sec": "5"}}, admin=True)
    for route in ("GET /v3/qos-specs", f"GET {qos}"):
        await t.call(route, admin=True)
    await t.call(f"PUT {qos}/delete_keys", {"keys": ["total_iops_sec"]}, admin=True)
    for verb in ("associate", "associations", "disassociate", "disassociate_all"):
        await t.call(f"GET {qos}/{verb}", admin=True, params={"vol_type_id": t.ids["volume_type"]})
    for path in (qos, one):
        await t.call(f"DELETE {path}", admin=True)


async def tour_attachments(t: Tour) -> None:
    one = "/v3/attachments/{attachment}"
    server = ""
    if t.has("POST /v3/attachments"):
        await t.api.cloud.create("web", zone="z1", stopped=True)
        server = (await t.api.cloud.server("web")).record.id
    await t.call("POST /v3/attachments", {"attachment": {"volume_uuid": t.ids["volume"], "instance_uuid": server}})
    t.ids["attachment"] = t.ids["volume"]
    await read(t, "attachment")
    await t.call(f"PUT {one}", {"attachment": {"connector": {"host": "h"}}})
    await t.call(f"DELETE {one}")
    if server:
        await t.api.cloud.do(AttachVolume(t.ids["volume"], "demo", server, bring=True))
    await t.call(f"POST {one}/action", {"os-complete": None})


async def tour_content(t: Tour) -> None:
    """With a small volume, which is quickly copied."""
    t.ids["volume"] = (await t.api.cloud.do(CreateVolume("small", "demo", 1 << 20, "z1"))).subject
    await new(t, "snapshot", volume_id=t.ids["volume"])
    await read(t, "snapshot")
    await t.call("PUT /v3/snapshots/{snapshot}", {"snapshot": {"name": "kept"}})
    await tour_metadata(t, "/v3/snapshots/{snapshot}")
    for route in (f"{ACT} os-reset_status", "POST /v3/snapshots/{snapshot}/action"):
        await t.call(route, {"os-reset_status": {"status": "available"}}, admin=True)
    await act(t, "revert", snapshot_id=t.ids["snapshot"])
    await act(t, "os-volume_upload_image", image_name="saved")
    await new(t, "backup", volume_id=t.ids["volume"])
    await read(t, "backup")
    await t.call("PUT /v3/backups/{backup}", {"backup": {"name": "night"}})
    await t.call("POST /v3/backups/{backup}/restore", {"restore": {}})
    await t.settle()
    await t.call("DELETE /v3/backups/{backup}")
    await new(t, "backup", volume_id=t.ids["volume"])
    await t.call("POST /v3/backups/{backup}/action", {"os-force_delete": {}}, admin=True)
    await t.settle()

    t.api.cloud.sim.fault("VDI.copy", error=["OPERATION_NOT_ALLOWED", "no"], count=1)
    await t.api.cloud.attempt(RevertVolume(t.ids["volume"], "demo", t.ids["snapshot"]))
    t.ids["message"] = (await t.call("GET /v3/messages"))["messages"][0]["id"]
    for route in ("GET /v3/messages/{message}", "DELETE /v3/messages/{message}", "DELETE /v3/snapshots/{snapshot}"):
        await t.call(route)
    await t.call("GET /v3/os-hosts/{host}", admin=True)
    await act(t, "os-force_delete")


async def tour(t: Tour) -> None:
    t.ids |= {"project": "demo", "key": "k", "host": "p1", "spec": "volume_backend_name"}
    await new(t, "volume", size=1, imageRef="debian", availability_zone="z1")
    await t.call("PUT /v3/volumes/{volume}", {"volume": {"name": "data"}})
    await tour_metadata(t, "/v3/volumes/{volume}")
    await act(t, "os-extend", new_size=2)
    await act(t, "os-retype", new_type="__DEFAULT__", migration_policy="on-demand")
    await act(t, "os-set_bootable", bootable=False)
    await act(t, "os-update_readonly_flag", readonly=False)
    await act(t, "os-set_image_metadata", metadata={"k": "v"})
    await act(t, "os-unset_image_metadata", key="k")
    for name in ("os-show_image_metadata", "os-reserve", "os-unreserve"):
        await act(t, name)
    await tour_attachments(t)
    await read(t, "volume")
    await new(t, "volume", size=1)
    await t.call("DELETE /v3/volumes/{volume}")
    await tour_content(t)
    await tour_types(t)
    quota = "/v3/os-quota-sets/{project}"
    await t.call(f"PUT {quota}", {"quota_set": {"volumes": 9}}, admin=True)
    await t.call(f"GET {quota} usage", params={"usage": True})
    await t.call(f"DELETE {quota}", admin=True)
    for route in ANSWERS:
        if route.startswith("GET ") and route not in t.called:
            await t.call(route, admin=True)


REFERENCE = Reference(API, ANSWERS, tour, ERROR, lambda path: path.replace("/{scope}", ""))
