"""Volumes.

Problem: some changes need a detached volume: a new type, and in some pools a larger size. The update can fail, or the
controller can die, while the server lacks its disk.

Idea: the step saves the server as `holder` before it detaches. An update ends by attaching the volume to the saved
holder, so the server gets its volume back after a crash or a failure too.

Invariants:
- A volume never shrinks. A template that lowers the size below the volume's is refused, and a rollback leaves it larger.
- A deletion does not take the volume's snapshots along. With the policy `Snapshot`, a volume with data is backed up
  first.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Set
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

from scheduler.answers.storage import VolumeDetails
from scheduler.errors import ErrorKind, ServiceError
from scheduler.formats.public_names import DEFAULT_TYPE, zone_label
from scheduler.lifecycle.servers.labels import Labels
from scheduler.lifecycle.servers.needs import Need
from scheduler.lifecycle.servers.new_server import BlockDevice
from scheduler.lifecycle.volumes.volume_operations import Notes
from scheduler.records.types import VolumeRecord, VolumeState
from scheduler.requests.backups import ShowVolumeBackup
from scheduler.requests.volumes import CreateVolume, DeleteVolume, ExtendVolume, MoveVolume, SetVolume, ShowVolume
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Cloud, Demand, Outcome, Preview, Resource, ResourceFailed, ResourceType, Step
from scheduler.stacks.types.compute import steps
from scheduler.stacks.types.compute.steps import GIB, idle_volume, known, metadata_of, type_name, whole_gib
from scheduler.stacks.types.lookups import ANY_ZONE, differences, find, or_none, resolve, run_task, shown_name

_setting = partial(Property, on_change="update")
_SOURCES: Final = ("image", "snapshot_id", "source_volid", "backup_id")
_ATTACHMENTS: Final = ("attachments", "attachments_list")


class Volume(ResourceType):
    """A disk that outlives servers. With the deletion policy `Snapshot`, it is backed up before it is deleted."""

    name = "OS::Cinder::Volume"
    deletion_policies = ("Delete", "Retain", "Snapshot")
    properties = {
        "name": _setting("string", "Its name."),
        "description": _setting("string", "Its description."),
        "size": _setting(
            "integer", "In GiB. It can only grow. It is detached meanwhile if its pool needs that.", minimum=1
        ),
        "availability_zone": Property("string", "Its zone. Without one, it can follow its server.", synonyms=ANY_ZONE),
        "volume_type": _setting("string", "Its type. It is detached during a change."),
        "metadata": _setting("map", "Keys and values.", default={}, has_text_values=True),
        "image": Property("string", "The image to fill it from.", old_names=("imageRef",), refers_to="glance.image"),
        "snapshot_id": Property("string", "The snapshot to copy.", refers_to="cinder.snapshot"),
        "source_volid": Property("string", "The volume to copy.", refers_to="cinder.volume"),
        "backup_id": Property("string", "The backup to restore.", refers_to="cinder.backup"),
        "read_only": _setting("boolean", "Servers can only read it. This can change only while it is detached."),
        "multiattach": Property("boolean", "A volume has one server at a time.", default=False, allowed=(False,)),
        "scheduler_hints": Property(
            "map",
            "Where it goes.",
            fields={"local_to_instance": Property("string", "A server that must reach it.", refers_to="nova.server")},
        ),
    }
    attributes: Mapping[str, str] = {
        "availability_zone": "The zone that it is in.",
        "size": "Its size in GiB, as text.",
        "snapshot_id": "The snapshot that it was copied from.",
        "source_volid": "The volume that it was copied from.",
        "display_name": "Its name.",
        "display_description": "Its description.",
        "volume_type": "Its type.",
        "metadata": "Its metadata as JSON text.",
        "metadata_values": "Its metadata as a map.",
        "status": "Such as `available` or `in-use`.",
        "created_at": "When it was created, in UTC.",
        "bootable": "`true` or `false`.",
        "encrypted": "`True` if all its data is encrypted, else `False`.",
        "multiattach": "Always false.",
        "attachments": "`attachments_list` as text.",
        "attachments_list": "Its attachment, with `server_id` and `device`.",
    }
    changes_attributes = {
        "name": ("display_name",),
        "description": ("display_description",),
        "metadata": ("metadata_values",),
        "size": _ATTACHMENTS,
        "volume_type": ("availability_zone", *_ATTACHMENTS),
    }

    def validate(self, properties: Values) -> None:
        """Check the metadata, and that the volume has one source or a size. Raises BadProperty."""
        sources = [name for name in _SOURCES if known(properties[name])]
        if len(sources) > 1:
            raise BadProperty(f"a volume has one source: remove {' or '.join(sources)}", sources[1])
        if not any(properties[name] for name in ("size", *_SOURCES)):
            raise BadProperty("an empty volume needs a size: add `size` in GiB")
        steps.check_metadata(properties)

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Return the room that a new or growing volume needs. Raises BadProperty for a size or change that can't work."""
        properties = await preview.without_own_names(self, properties, old)
        given = {name: known(each) for name, each in properties.items()}
        size_bytes = (given["size"] or 0) * GIB
        kind = await type_name(preview, given["volume_type"])
        if old is None:
            least_bytes = await _source_bytes(preview, given)
            if 0 < size_bytes < least_bytes:
                raise BadProperty(f"its source does not fit: write a size of at least {whole_gib(least_bytes)}", "size")
            device = BlockDevice(size_bytes=size_bytes or least_bytes or GIB, type=kind)
        else:
            volume = await _record(old)
            if volume is None:
                return Demand()
            if refusal := _refusal_to_shrink(volume, old.properties, given):
                raise BadProperty(refusal, "size")
            if volume.server_id and bool(properties["read_only"]) != bool(old.properties["read_only"]):
                raise BadProperty("read_only can't change while the volume is attached: detach it first", "read_only")
            if size_bytes <= volume.size_bytes:
                return Demand()
            device = BlockDevice(volume.id, size_bytes=size_bytes)
        need = Need(zone=given["availability_zone"] or "", block_devices=(device,))
        return Demand(needs=await steps.checked(preview, need))

    async def data_at_risk(self, resource: Resource) -> str:
        """Describe the volume if deleting it would destroy data. Else return an empty string."""
        volume = await _record(resource)
        return steps.volume_text(volume) if volume and _has_data(volume) else ""

    async def create(self, step: Step) -> Outcome:
        """Create the volume, empty or from its source, and wait until it is ready."""
        given = step.properties
        request = CreateVolume(
            "",
            step.project,
            (given["size"] or 0) * GIB,
            zone=given["availability_zone"] or "",
            type=await type_name(step, given["volume_type"]),
            image=await resolve(step, "glance.image", given["image"]),
            source=await resolve(step, "cinder.volume", given["source_volid"]),
            snapshot=await resolve(step, "cinder.snapshot", given["snapshot_id"]),
            backup=await resolve(step, "cinder.backup", given["backup_id"]),
            near=await resolve(step, "nova.server", (given["scheduler_hints"] or {}).get("local_to_instance")),
            notes=_notes(step),
            with_others=True,
            id=step.id,
        )
        await run_task(step, request)
        if given["read_only"]:
            await step.ask(SetVolume(step.id, step.project, read_only=True))
        return _outcome(await idle_volume(step, step.id))

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Change the volume's labels, type, read-only flag and size. If it was detached for that, attach it again."""
        volume = (await idle_volume(step, step.id)).record
        if not step.is_rollback and (refusal := _refusal_to_shrink(volume, old, step.properties)):
            raise ResourceFailed(refusal)
        if changed & {"name", "description", "metadata"}:
            await step.ask(SetVolume(step.id, step.project, _notes(step)))
        try:
            await _change_disk(step, volume, changed)
        except (ServiceError, ResourceFailed):
            await _reattach(step)
            raise
        await _reattach(step)
        return _outcome(await idle_volume(step, step.id))

    async def delete(self, step: Step) -> None:
        """Delete the volume, but not one that has snapshots. The policy `Snapshot` backs it up first."""
        if step.deletion_policy == "Snapshot" and await self.data_at_risk(step):
            await steps.back_up(step, volume=step.id)
        await or_none(run_task(step, DeleteVolume(step.id, step.project, with_snapshots=False)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the volume's attributes, and report its differences or its failure. None if it is gone."""
        volume = await or_none(resource.ask(ShowVolume(resource.id, resource.project)))
        if volume is None or volume.record.state is VolumeState.DELETING:
            return None
        record = volume.record
        wanted = {"metadata": None, **resource.properties}
        is_type_given_by_id = wanted.get("volume_type") == record.type_id
        actual = {
            "name": shown_name(record),
            "description": record.description,
            "size": whole_gib(record.size_bytes),
            "metadata": record.metadata,
            "read_only": bool(record.read_only),
            "volume_type": record.type_id if is_type_given_by_id else (record.type or DEFAULT_TYPE),
        }
        wanted |= {"metadata": metadata_of(wanted), "name": wanted.get("name") or None}
        fault = ""
        if record.state is VolumeState.ERROR:
            fault = record.fault or "the volume has failed"
        return replace(_outcome(volume), differences=differences(wanted, actual), fault=fault)


async def _record(resource: Resource) -> VolumeRecord | None:
    """Return the record of a resource's volume, or None if it is gone."""
    volume = await or_none(resource.ask(ShowVolume(resource.id, resource.project)))
    return volume.record if volume else None


def _has_data(volume: VolumeRecord) -> bool:
    """Whether a volume may hold data: it has storage, and is neither being created nor deleted."""
    return bool(volume.sr_id) and volume.state not in (VolumeState.CREATING, VolumeState.DELETING)


def _refusal_to_shrink(volume: VolumeRecord, old: Values, new: Values) -> str:
    """Return a refusal if the template lowers the size below the volume's, else an empty string.

    A volume that has grown outside the stack just stays larger.
    """
    if new["size"] and new["size"] != old["size"] and new["size"] * GIB < volume.size_bytes:
        return f"{steps.volume_text(volume)} can't shrink: keep its size, or add a smaller volume and copy the data"
    return ""


async def _source_bytes(cloud: Cloud, given: Values) -> int:
    """Return the least size that a volume needs for its image, backup, snapshot or source volume. 0 if it has none."""
    if given["image"]:
        image = await find(cloud, "glance.image", given["image"])
        return int(max(image.disk_bytes, image.min_disk_bytes))
    if backup_id := await resolve(cloud, "cinder.backup", given["backup_id"]):
        backup = await cloud.ask(ShowVolumeBackup(backup_id, cloud.project))
        return backup.notes.size_bytes
    for name, constraint in (("snapshot_id", "cinder.snapshot"), ("source_volid", "cinder.volume")):
        if given[name]:
            source = await find(cloud, constraint, given[name])
            return int(source.size_bytes)
    return 0


def _notes(step: Step) -> Notes:
    """Return the name, description and metadata that the properties give the volume."""
    labels = Labels(metadata=metadata_of(step.properties), clear_metadata=True)
    return Notes(step.properties["name"] or step.default_name, step.properties["description"] or "", labels)


async def _change_disk(step: Step, volume: VolumeRecord, changed: Set[str]) -> None:
    """Give the volume its wanted type, read-only flag and size. It may be left detached, for `_reattach` to attach."""
    given = step.properties
    if "volume_type" in changed:
        kind = await type_name(step, given["volume_type"])
        if kind != volume.type:
            await _detach_for_change(step, volume)
            await run_task(step, MoveVolume(step.id, step.project, zone=volume.zone, near=volume.server_id, type=kind))
    if "read_only" in changed and bool(given["read_only"]) != bool(volume.read_only):
        await step.ask(SetVolume(step.id, step.project, read_only=bool(given["read_only"])))
    size_bytes = (given["size"] or 0) * GIB
    if size_bytes > volume.size_bytes:
        try:
            await run_task(step, ExtendVolume(step.id, step.project, size_bytes))
        except ServiceError as error:
            if error.kind is not ErrorKind.CONFLICT:  # the pool may grow only detached volumes
                raise
            await _detach_for_change(step, volume)
            await run_task(step, ExtendVolume(step.id, step.project, size_bytes))


async def _detach_for_change(step: Step, volume: VolumeRecord) -> None:
    """Detach the volume from its server, if it has one. The server is saved first, as `holder`."""
    if volume.server_id:
        await step.save(holder=[volume.server_id, volume.delete_with_server])
        await steps.detach(step, step.id, volume.server_id)


async def _reattach(step: Step) -> None:
    """Attach the volume to the server that `_detach_for_change` took it from, if there is one."""
    if holder := step.data.get("holder"):
        await or_none(steps.attach(step, step.id, *holder))
        await step.save(holder=None)


def _outcome(volume: VolumeDetails) -> Outcome:
    """Return a volume's attributes, as Heat shows them."""
    record = volume.record
    link = {"id": record.id, "volume_id": record.id, "server_id": record.server_id, "device": f"/dev/{record.device}"}
    attachments = [link] if record.server_id else []
    attributes: dict[str, Any] = {
        "id": record.id,
        "availability_zone": zone_label(volume.zone),
        "size": str(whole_gib(record.size_bytes)),
        "snapshot_id": record.source_snapshot_id or None,
        "source_volid": record.source_volume_id or None,
        "display_name": shown_name(record),
        "display_description": record.description,
        "volume_type": record.type or DEFAULT_TYPE,
        "metadata": json.dumps(record.metadata),
        "metadata_values": dict(record.metadata),
        "status": record.state.value,
        "created_at": f"{datetime.fromtimestamp(record.created_s, UTC):%Y-%m-%dT%H:%M:%S.%f}",
        "bootable": str(record.bootable).lower(),
        "encrypted": str(volume.is_encrypted),
        "multiattach": False,
        "attachments": str(attachments),
        "attachments_list": attachments,
    }
    return Outcome(attributes)


TYPES: Final = (Volume(),)
