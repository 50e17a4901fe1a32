"""Requests about volumes and their snapshots."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import InProject, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.storage import OneVolumeJson, VolumeListJson, VolumeWorkJson
    from scheduler.answers.storage import Message, VolumeDetails, VolumeWork
    from scheduler.lifecycle.servers.labels import Labels
    from scheduler.lifecycle.volumes.volume_operations import Notes
    from scheduler.records.types import SnapshotRecord


class CreateVolume(InProject["VolumeWork", "VolumeWorkJson"], action="volume.create"):
    """A volume. Who repeats the request with the same `id` gets the same volume and task.

    size_bytes   0: as large as the image or the source
    image        whose content it has
    source       the volume that it is a copy of
    near         a server whose host must reach it
    storage      `local`, `shared`, `ring`, or empty for the cluster's default
    snapshot     the id of the snapshot that it is a copy of
    backup       the volume's backup that it is restored from
    with_others  without `zone` and `near`, it goes to the zone of the project's oldest volume if that has room
    bootable     a server may boot from it although it is empty, to install a system
    """

    size_bytes: int = 0
    zone: str = ""
    type: str = ""
    image: str = ""
    source: str = ""
    near: str = ""
    storage: str = ""
    id: str = ""
    snapshot: str = ""
    notes: Notes | None = None
    backup: str = ""
    with_others: bool = False
    bootable: bool = False


class ListVolumes(Request["tuple[VolumeDetails, ...]", "VolumeListJson"], action="volume.list"):
    """All volumes, or those of a project or in a zone."""

    project: str = ""
    zone: str = ""
    snapshot: str = ""
    """Asks for only the volume that has or is taking the snapshot of this id."""


class ShowVolume(Request["VolumeDetails", "OneVolumeJson"], action="volume.show"):
    name: str
    project: str = ""


class SetVolume(InProject["VolumeDetails"], action="volume.set"):
    """Set a volume's name, description, metadata, and flags. The disk keeps its name in the pool.

    read_only         for later attachments; the volume must be detached
    image_metadata    a change of those
    metadata_before   the change is refused unless the volume still has exactly these metadata
    """

    notes: Notes = deferred(lambda: Notes())
    bootable: bool | None = None
    read_only: bool | None = None
    image_metadata: Labels | None = None
    metadata_before: Mapping[str, str] | None = None
    delete_with_server: bool | None = field(default=None, kw_only=True)
    """For its present attachment."""


class SetVolumeSnapshot(InProject["SnapshotRecord"], action="volume.snapshot-set"):
    """The name, description and metadata of the snapshot whose id is `name`."""

    notes: Notes


class AdoptVolume(InProject["VolumeWork", "VolumeWorkJson"], action="volume.adopt"):
    """Take over a disk that is in a pool, by its uuid or name there."""

    disk: str


class AttachVolume(InProject["VolumeWork", "VolumeWorkJson"], action="volume.attach"):
    """Attach a volume to a server of the same project."""

    server: str
    read_only: bool = False
    delete_with_server: bool = False
    bring: bool = False
    """Move it first if the server's host does not reach it."""
    tag: str = field(default="", kw_only=True)
    """See `scheduler.first_boot.devices`."""
    device_alias: str = field(default="", kw_only=True)
    """See `VolumeRecord`."""


class SetAttachment(InProject[None], action="volume.attachment-set"):
    """Whether the volume is deleted with `server`, to which it must be attached."""

    server: str
    delete_with_server: bool


class DetachVolume(InProject["VolumeWork", "VolumeWorkJson"], action="volume.detach"):
    """Out of the server that has it."""


class ExtendVolume(InProject["VolumeWork", "VolumeWorkJson"], action="volume.extend"):
    """Grow it. An attached one grows only in a pool with `Traits.grows_attached_disks`."""

    size_bytes: int


class MoveVolume(InProject["VolumeWork", "VolumeWorkJson"], action="volume.move"):
    """A detached one, to storage that meets all that is named, in any pool. `type` is its new type; None keeps it.

    `storage` is `ring` or `local`. That also converts an attached one, by a migration of its server, which `zone` is for.
    """

    zone: str = ""
    pool: str = ""
    sr: str = ""
    near: str = ""
    type: str | None = None
    storage: str = ""
    migration_policy: str = field(default="on-demand", kw_only=True)
    """With `never`, only its type changes. That is refused unless its storage has the new type."""


class SnapshotVolume(InProject["VolumeWork", "VolumeWorkJson"], action="volume.snapshot"):
    snapshot: str
    notes: Notes | None = None
    id: str = field(default="", kw_only=True)


class DeleteVolumeSnapshot(InProject["VolumeWork", "VolumeWorkJson"], action="volume.snapshot-delete"):
    snapshot: str


class DeleteVolume(InProject["VolumeWork", "VolumeWorkJson"], action="volume.delete"):
    """Delete a volume. Without `with_snapshots`, it must have none."""

    with_snapshots: bool = True


class RevertVolume(InProject["VolumeWork"], action="volume.revert"):
    """Put a detached volume back to its newest snapshot, whose id is `snapshot`. What was written since is lost."""

    snapshot: str


class ReserveVolume(InProject["VolumeDetails"], action="volume.reserve"):
    """Keep a detached volume from all use, except from being attached to `server`. Attaching ends the reservation."""

    server: str = ""


class UnreserveVolume(InProject[None], action="volume.unreserve"):
    """End its reservation, if it has one."""


class ListVolumeMessages(Request["tuple[Message, ...]"], action="volume.message-list"):
    """List all messages about volumes, or those of a project."""

    project: str = ""


class DeleteVolumeMessage(Request[None], action="volume.message-delete"):
    """Stop showing the message about a task. The task stays."""

    task_id: int
    project: str
