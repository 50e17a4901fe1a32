"""Which storage a new disk gets when its request names none, and why the ring may not be available.

Problem: the ring should be the default, but an upgrade must not change where a cluster puts its disks. Nor should a copy
of a disk be less safe than its original.

Idea: a cloud that starts empty stores the choice AUTOMATIC, which means the ring while it has three zones and there
is no shared storage. Other clouds have no stored choice, and keep their disks off the ring. The operator can replace
either. Placement learns the result as `Sr.is_default`, so requests and records do not change with it.

Rejected: deciding once, when the third host joins. The result would depend on whether a NAS was added before or after.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.replication import COPIES, RING, RING_SR
from scheduler.placement.request import OFF_RING
from scheduler.placement.resources import Sr
from scheduler.pools.links import Pools
from scheduler.pools.zones import RecordedZones
from scheduler.records import store
from scheduler.records.infrastructure.pool_notes import read_notes, write_note
from scheduler.records.types import SnapshotRecord, VolumeRecord
from scheduler.records.volume.backups import BackupDisk
from scheduler.records.volume.volume_types import VolumeTypeRecord

AUTOMATIC: Final = "automatic"
DEFAULTS: Final = (RING, OFF_RING, AUTOMATIC)
_NO_POOL: Final = ""
_NOTE: Final = "default-storage"


def read_default(connection: Connection) -> str:
    """One of DEFAULTS; empty in a cloud from before the ring whose operator has not chosen."""
    return read_notes(connection, _NO_POOL).get(_NOTE, b"").decode()


def write_default(connection: Connection, choice: str) -> None:
    """Store which storage new disks get. `choice` is one of DEFAULTS."""
    store.lock_name(connection, _NOTE)
    write_note(connection, _NO_POOL, _NOTE, choice.encode())


def is_ring_default(choice: str, srs: Collection[Sr]) -> bool:
    """Whether new disks go on the ring, by the stored choice and all SRs. The store of a host that is down counts."""
    shared, zones = {sr.sr_id for sr in srs if sr.shared}, {sr.zone for sr in srs if sr.is_store}
    return RING_SR in shared and (choice == RING or (choice == AUTOMATIC and len(shared) == 1 and len(zones) >= COPIES))


def add_ring_type(connection: Connection) -> None:
    """The volume type by which OpenStack and EC2 ask for the ring. An operator's type of that name stays as it is."""
    if not store.count_of(connection, VolumeTypeRecord, name=RING):
        description = "Three copies in three zones"
        store.add(connection, VolumeTypeRecord(RING_SR, RING, tags=(RING,), description=description))


def ring_problem(pools: Pools) -> str:
    """Why no disk can ask for the ring, with the remedy; empty if one can."""
    links = list(pools.links.values())
    srs = [(link, sr) for link in links if link.inventory is not None for sr in link.inventory.srs]
    if any(sr.uuid == RING_SR for _, sr in srs):
        return ""
    if unseen := [link for link in links if link.inventory is None]:
        return f"no host has reported the storage `ring`, and pool {unseen[0].record.name} does not answer; try again"
    zones = {zone for link, sr in srs if sr.is_store for zone in link.zones.get(sr.uuid, ())}
    if len(zones) < COPIES:
        return (
            f"the storage `ring` needs QEMU hosts of this release in {COPIES} zones, and this cluster has them in "
            f"{len(zones)}; add or upgrade hosts, or choose other storage"
        )
    return "the storage `ring` is not set up yet; after an upgrade it needs `ringstead upgrade finish`"


def storage_of_copy(connection: Connection, volume: VolumeRecord) -> str:
    """Return RING or OFF_RING for a copy of a volume or snapshot, which stays on or off the ring as its original is.

    It is empty for a copy of another type, and for other volumes.
    """
    snapshot = store.find(connection, SnapshotRecord, volume.source_snapshot_id) if volume.source_snapshot_id else None
    parent_id = snapshot.volume_id if snapshot else volume.source_volume_id
    parent = store.find(connection, VolumeRecord, parent_id) if parent_id else None
    if parent is None or volume.type not in ("", parent.type):
        return ""
    return RING if parent.sr_id == RING_SR else OFF_RING


def saved_type(volume_type: str, sr_id: str) -> str:
    """The type that a backup records of a disk. It is all that remembers the ring once the disk is gone."""
    return volume_type or (RING if sr_id == RING_SR else "")


def has_ring_in(connection: Connection, zone: str) -> bool:
    """Whether hosts in that zone reach the ring; in any zone if it is empty."""
    zones = RecordedZones(connection, RING_SR).of(_NO_POOL, RING_SR)
    return zone in zones if zone else bool(zones)


def storage_of_restored(connection: Connection, disk: BackupDisk, zone: str) -> str:
    """A disk from the ring returns there, if there is one: a restore must also work in a smaller cluster."""
    return RING if disk.volume_type == RING and has_ring_in(connection, zone) else ""
