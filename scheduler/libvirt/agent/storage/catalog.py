"""The records of all disks on an iSCSI LUN or in a Ceph pool, as one value. Pure.

Problem: such storage has no file system whose renames and locks could order the changes of several hosts.

Idea: the catalog lies on the storage and is replaced whole, by compare-and-swap. It gives each disk a place. New content is
prepared in a spare place, and one swap of the catalog makes it the disk's and leaves the old place as the spare.

Invariants:
- Whatever of ours is on the storage is named by an entry or a spare, from before its first byte until after its last.
- Only its own host writes to a spare or gives it up. So a stalled host never writes to a place that has been reused.
- A spare that is being discarded never becomes a disk's.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from scheduler.drivers.hypervisor import Gone, TryAgain
from scheduler.libvirt.model import Disk


@dataclass(frozen=True, slots=True)
class Place:
    """Bytes of a LUN, or an RBD image or one of its snapshots."""

    offset: int = 0
    length: int = 0
    image: str = ""
    snapshot: str = ""


@dataclass(frozen=True, slots=True)
class CatalogEntry:
    disk: Disk
    place: Place
    serial: int = 0
    """Counts its changes, so a disk that was taken, written to and released does not look untouched."""


@dataclass(frozen=True, slots=True)
class Spare:
    """A place that a host keeps from being reused: it is being filled or read, or is to be given up."""

    id: str
    host: str
    place: Place
    is_discarded: bool = False
    domain: str = ""
    """Uuid of a domain that may have the place open, for a copy of a running disk."""
    resumes: bool = False
    """That domain was running, and may have been paused for the copy."""
    left_by: str = ""
    """Id of the disk that had the place until a commit."""


@dataclass(frozen=True, slots=True)
class Catalog:
    """`uuid` is the SR's."""

    uuid: str
    entries: tuple[CatalogEntry, ...] = ()
    spares: tuple[Spare, ...] = ()

    def find(self, disk_id: str) -> CatalogEntry | None:
        return next((each for each in self.entries if each.disk.disk_id == disk_id), None)

    def get(self, disk_id: str) -> CatalogEntry:
        """Return a disk's entry. Raises Gone if there is none."""
        if (entry := self.find(disk_id)) is None:
            raise Gone(f"the storage has no disk {disk_id}")
        return entry

    def spare(self, spare_id: str) -> Spare | None:
        return next((each for each in self.spares if each.id == spare_id), None)

    @property
    def places(self) -> list[Place]:
        """All places that are taken."""
        return [*(each.place for each in self.entries), *(each.place for each in self.spares)]

    def with_entry(self, entry: CatalogEntry) -> Catalog:
        if (old := self.find(entry.disk.disk_id)) is not None:
            entry = replace(entry, serial=old.serial + 1)
        return replace(self, entries=(*self.without_entry(entry.disk.disk_id).entries, entry))

    def without_entry(self, disk_id: str) -> Catalog:
        """The caller accounts for its place."""
        return replace(self, entries=tuple(each for each in self.entries if each.disk.disk_id != disk_id))

    def with_spare(self, spare: Spare) -> Catalog:
        return replace(self, spares=(*self.without_spare(spare.id).spares, spare))

    def without_spare(self, spare_id: str) -> Catalog:
        """Return the catalog without that spare, whose place is then free."""
        return replace(self, spares=tuple(each for each in self.spares if each.id != spare_id))

    def committed(
        self, spare_id: str, disk: Disk, expected: CatalogEntry | None, source: CatalogEntry | None = None
    ) -> Catalog:
        """Return the catalog in which the spare's place is that disk's.

        Raises TryAgain unless the disk's entry is still `expected`.

        `source` is the entry that was copied into the place, as it was before the copy began. It must be unchanged too.
        """
        if source is not None and self.find(source.disk.disk_id) != source:
            raise TryAgain(f"disk {source.disk.name} was changed by another host while it was copied")
        spare = self.spare(spare_id)
        if spare is None or spare.is_discarded or self.find(disk.disk_id) != expected:
            raise TryAgain(f"disk {disk.name} was changed by another host meanwhile")
        changed = self.with_entry(CatalogEntry(disk, spare.place))
        if expected is None:
            return changed.without_spare(spare_id)
        return changed.with_spare(replace(spare, place=expected.place, is_discarded=True, left_by=disk.disk_id))

    def taken_back(self, spare_id: str) -> Catalog:
        """Undo a commit, for a domain that could not follow it."""
        if (spare := self.spare(spare_id)) is None or (entry := self.find(spare.left_by)) is None:
            return self
        changed = self.with_entry(replace(entry, place=spare.place))
        return changed.with_spare(replace(spare, place=entry.place, left_by=""))

    def discarding(self, spare_id: str) -> Catalog:
        """A commit of that spare can no longer succeed, even one that is already under way."""
        spare = self.spare(spare_id)
        return self if spare is None else self.with_spare(replace(spare, is_discarded=True))

    def deleted(self, disk_id: str, spare_id: str, host: str) -> Catalog:
        """Return the catalog without a disk. Its place is left for `host` to give up."""
        if (entry := self.find(disk_id)) is None:
            return self
        return self.without_entry(disk_id).with_spare(Spare(spare_id, host, entry.place, is_discarded=True))

    def replaced(self, disk_id: str, by_disk_id: str, spare_id: str, host: str) -> Catalog:
        """See `Storage.replace`. Raises Gone if both are missing."""
        old, new = self.find(disk_id), self.find(by_disk_id)
        if new is None:
            self.get(disk_id)
            return self
        disk = replace(new.disk, disk_id=disk_id)
        if old is not None:
            disk = replace(old.disk, uuid=disk.uuid, size_bytes=disk.size_bytes, unfinished=disk.unfinished)
        changed = (
            self.deleted(disk_id, spare_id, host).without_entry(by_disk_id).with_entry(CatalogEntry(disk, new.place))
        )
        for each in (each for each in self.entries if each.disk.snapshot_of == by_disk_id):
            changed = changed.with_entry(replace(each, disk=replace(each.disk, snapshot_of=disk_id)))
        return changed
