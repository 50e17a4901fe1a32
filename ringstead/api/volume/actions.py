"""The actions on a volume. Each is a function of the request, the volume and the action's own fields."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import Call, Json, json_response
from ringstead.api.core.cloud import GIB, ask_when_idle, finish, gibibytes
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.volume.forms import require_version, since
from ringstead.api.volume.storage import DEFAULT_TYPE
from ringstead.api.volume.volumes import delete_volume, find_volume, type_name, updated_at
from ringstead_common.messages import short
from scheduler.lifecycle.images.image_catalog import image_metadata
from scheduler.lifecycle.servers.labels import Labels
from scheduler.records.types import Sharing, Visibility, VolumeRecord
from scheduler.requests.images import UploadVolume
from scheduler.requests.resets import ResetVolume
from scheduler.requests.volumes import ExtendVolume, MoveVolume, ReserveVolume, RevertVolume, SetVolume, UnreserveVolume
from scheduler.transactions.display_names import displayed

_Action = Callable[[Call, VolumeRecord, Fields], Awaitable[Json | Response | None]]

routes = Routes("/volumes")


async def _extend(call: Call, volume: VolumeRecord, body: Fields) -> None:
    if volume.server_id and call.version < (3, 42):
        raise ApiError(400, "the volume is in-use; extending it needs microversion 3.42 or later")
    work = await call.ask(ExtendVolume(volume.id, volume.project, body.only("new_size").integer("new_size") * GIB))
    await finish(call, work.task_id, volume.project)


async def _retype(call: Call, volume: VolumeRecord, body: Fields) -> None:
    policy = body.choice("migration_policy", ("never", "on-demand"), "never")
    kind = await type_name(call, body.text("new_type"))
    await call.ask(MoveVolume(volume.id, volume.project, zone=volume.zone, type=kind, migration_policy=policy))


async def _set_bootable(call: Call, volume: VolumeRecord, body: Fields) -> Response:
    await call.ask(SetVolume(volume.id, volume.project, bootable=body.flag("bootable")))
    return Response()


async def _set_read_only(call: Call, volume: VolumeRecord, body: Fields) -> None:
    await ask_when_idle(call, SetVolume(volume.id, volume.project, read_only=body.only("readonly").flag("readonly")))


async def _reserve(call: Call, volume: VolumeRecord, body: Fields) -> None:
    body.only()
    await call.ask(ReserveVolume(volume.id, volume.project))


async def _unreserve(call: Call, volume: VolumeRecord, body: Fields) -> None:
    body.only()
    await call.ask(UnreserveVolume(volume.id, volume.project))


async def _show_image_metadata(call: Call, volume: VolumeRecord, body: Fields) -> Response:
    return json_response({"metadata": image_metadata(volume)})


async def _set_image_metadata(call: Call, volume: VolumeRecord, body: Fields) -> Response:
    body.only("metadata").part("metadata")
    change = Labels(metadata=body.text_map("metadata"))
    changed = await call.ask(SetVolume(volume.id, volume.project, image_metadata=change))
    return json_response({"metadata": image_metadata(changed.record)})


async def _unset_image_metadata(call: Call, volume: VolumeRecord, body: Fields) -> Response:
    if (key := body.only("key").text("key")) not in image_metadata(volume):
        raise ApiError(404, f"the volume's image metadata have no key {key!r}")
    await call.ask(SetVolume(volume.id, volume.project, image_metadata=Labels(remove_keys=(key,))))
    return Response()


async def _upload(call: Call, volume: VolumeRecord, body: Fields) -> Json:
    body.only("image_name", "force", "disk_format", "visibility", "protected", container_format="bare")
    require_version(call, body, (3, 1), "visibility", "protected")
    seen_by = body.choice("visibility", ("private", "shared", "community", "public"), "private")
    visibility = Visibility.PUBLIC if seen_by == "public" else Visibility.PRIVATE
    sharing = Sharing(seen_by) if seen_by in ("shared", "community") else Sharing.NONE
    name, disk_format = body.text("image_name"), body.text("disk_format", "raw")
    force, protected = body.flag("force", False), body.flag("protected", False)
    wanted = UploadVolume(volume.id, volume.project, name, disk_format, force, visibility, protected, sharing)
    image = (await call.ask(wanted)).image
    answer = {
        "id": volume.id,
        "status": "uploading",
        "size": gibibytes(volume.size_bytes),
        "display_description": volume.description or None,
        "updated_at": updated_at(volume),
        "volume_type": volume.type or DEFAULT_TYPE,
        "image_id": image.id,
        "image_name": displayed(image),
        "container_format": "bare",
        "disk_format": image.upload_format,
    }
    return {"os-volume_upload_image": answer | since(call, 1, visibility=seen_by, protected=protected)}


async def _revert(call: Call, volume: VolumeRecord, body: Fields) -> None:
    if call.version < (3, 40):
        raise ApiError(404, "the action revert needs microversion 3.40 or later")
    await call.ask(RevertVolume(volume.id, volume.project, body.only("snapshot_id").text("snapshot_id")))


async def _reset_status(call: Call, volume: VolumeRecord, body: Fields) -> None:
    """Attachments and migrations are facts, so their statuses can only be confirmed."""
    body.only("status", "attach_status", "migration_status").choice("migration_status", ("none", "None"), "none")
    fact = "attached" if volume.server_id else "detached"
    if body.text("attach_status", fact).lower() != fact:
        raise body.wrong("attach_status", f"can't be reset: the volume is {fact}; use Compute to change that")
    if not body.values:
        raise body.wrong("status", "is required")
    status = body.text("status", volume.marked_status or volume.state.value).lower()
    await call.ask(ResetVolume(volume.id, volume.project, status))


async def _force_delete(call: Call, volume: VolumeRecord, body: Fields) -> None:
    await delete_volume(call)


_ACTIONS: Final[Mapping[str, _Action]] = {
    "os-extend": _extend,
    "os-retype": _retype,
    "os-set_bootable": _set_bootable,
    "os-update_readonly_flag": _set_read_only,
    "os-reserve": _reserve,
    "os-unreserve": _unreserve,
    "os-show_image_metadata": _show_image_metadata,
    "os-set_image_metadata": _set_image_metadata,
    "os-unset_image_metadata": _unset_image_metadata,
    "os-volume_upload_image": _upload,
    "os-reset_status": _reset_status,
    "os-force_delete": _force_delete,
    "revert": _revert,
}


@routes.post("/{volume}/action", Rule.MEMBER, 202)
async def _act(call: Call) -> Json | Response | None:
    volume, body = (await find_volume(call)).record, await call.body()
    name = ", ".join(body.values)
    if name not in _ACTIONS:
        raise ApiError(400, f"the action {short(name)!r} is not supported; there are {', '.join(_ACTIONS)}")
    # Clients send null or "" for an action without fields.
    fields = body.part(name) if body.values[name] else Fields({}, name)
    if name == "revert":  # the one action that Cinder refuses with 409
        return await _ACTIONS[name](call, volume, fields)
    with conflict_is_400():
        return await _ACTIONS[name](call, volume, fields)
