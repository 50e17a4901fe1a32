"""Requests about storage repositories, their health, and volume types."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.answers.as_json.storage import OneVolumeTypeJson, StorageListJson, VolumeTypeListJson
    from scheduler.answers.storage import DefaultStorage, StorageDetails, VolumeTypeDetails
    from scheduler.drivers.storage import DriveChange, DriveProgress, StorageChange, StorageOutcome, StorageSpec
    from scheduler.pools.safety.ring import RingHealth
    from scheduler.records.volume.volume_limits import QosSpecRecord
    from scheduler.records.volume.volume_types import VolumeTypeRecord


class ShowDefaultStorage(Request["DefaultStorage"], action="storage.default-show"):
    """Show where new disks go that name no storage."""


class SetDefaultStorage(Request["DefaultStorage"], action="storage.default-set"):
    """Existing disks stay where they are."""

    storage: str


class AddStorage(Request["StorageOutcome"], action="storage.create"):
    """The hosts try it first. Its tags can be used as volume types."""

    spec: StorageSpec


class SetStorage(Request["StorageOutcome"], action="storage.set"):
    """Change the tags of a storage, or how hosts reach it. A running server keeps its connection until it is stopped."""

    name: str
    change: StorageChange


class RemoveStorage(Request["StorageOutcome"], action="storage.delete"):
    """Remove a storage that has no disks of this cluster, and is not about to get any."""

    name: str


class ReplaceDrive(Request[bool], action="storage.replace"):
    """Begin to fill a directory's new drive with its copies. The answer is False if that had begun already."""

    name: str
    change: DriveChange


class ShowDriveProgress(Request["DriveProgress"], action="storage.replace-show"):
    """How far the drive is that a `ReplaceDrive` with this name and path has prepared."""

    name: str
    path: str = ""
    waits: bool = False
    """Answer only after a moment, unless it is done."""


class SetVolumeType(Request["VolumeTypeDetails", "OneVolumeTypeJson"], action="volume-type.set"):
    """A type of these SRs (names or uuids) and of all SRs with one of these tags. With `existing` it replaces what a type is
    made of, unless only limits, extra specs or a description are given; its volumes stay where they are. `everywhere`
    means all SRs that there are now.

    `iops` and `bytes_per_s` limit each of its volumes. None keeps a limit, and 0 removes it. A type whose limits change no
    longer follows a QoS spec.
    """

    name: str
    srs: tuple[str, ...] = ()
    tags: tuple[str, ...] = ()
    existing: bool = False
    iops: int | None = None
    bytes_per_s: int | None = None
    description: str | None = None
    everywhere: bool = False
    id: str = field(default="", kw_only=True)
    extra_specs: Mapping[str, str | None] | None = field(default=None, kw_only=True)
    """Those that change; None removes one."""


class ListVolumeTypes(Request["tuple[VolumeTypeDetails, ...]", "VolumeTypeListJson"], action="volume-type.list"):
    """List all volume types."""


class DeleteVolumeType(Request["VolumeTypeRecord"], action="volume-type.delete"):
    """Delete a volume type that no volume has."""

    name: str


class ListStorage(Request["tuple[StorageDetails, ...]", "StorageListJson"], action="storage.list"):
    """The SRs of all pools."""


class SetQosSpec(Request["QosSpecRecord"], action="qos-spec.set"):
    """Create one, or with `existing` change it and every type that follows it. None keeps a value; 0 is no limit."""

    name: str
    iops: int | None = None
    bytes_per_s: int | None = None
    consumer: str | None = None
    existing: bool = False
    id: str = field(default="", kw_only=True)


class ListQosSpecs(Request["tuple[QosSpecRecord, ...]"], action="qos-spec.list"):
    """List all QoS specs. `ListVolumeTypes` says which types follow each."""

    id: str = ""


class AssociateQosSpec(Request[None], action="qos-spec.associate"):
    """Let a type follow a spec. It must have no limits yet."""

    name: str
    type: str


class DisassociateQosSpec(Request[None], action="qos-spec.disassociate"):
    """Take a spec's limits from one type, or without `type` from all that follow it."""

    name: str
    type: str = ""


class DeleteQosSpec(Request[None], action="qos-spec.delete"):
    """Remove a QoS spec that no type follows; with `force`, those types lose its limits."""

    name: str
    force: bool = False


class ShowRingHealth(Request["RingHealth | None"], action="storage.health-show"):
    """The health of all disks on the ring; None if no host has reported the ring."""
