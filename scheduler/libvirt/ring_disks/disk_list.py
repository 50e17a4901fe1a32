"""The list of all disks that a host's agent gets, kept from one catalog to the next. Pure."""

from __future__ import annotations

from scheduler.drivers.differences import differing
from scheduler.libvirt.calls.ring import RingDisks
from scheduler.libvirt.change_log import ChangeLog
from scheduler.libvirt.model import Disk
from scheduler.libvirt.report_changes import is_same_state
from scheduler.libvirt.ring_disks.catalog import Catalog


class DiskList:
    """The disks of the catalog as an agent sees them, with a log of their changes."""

    def __init__(self, run: int) -> None:
        """`run` differs for each start of the service."""
        self._run = str(run)
        self._log = ChangeLog[str, Disk]()
        self._catalog = Catalog()
        self._is_usable = False
        self._change_count = 0

    @property
    def generation(self) -> str:
        """A text that changes whenever the state of a disk or of the ring does. See `RingDisks.generation`."""
        return f"{self._run}-{self._change_count}"

    def follow(self, catalog: Catalog, *, is_usable: bool) -> None:
        """Bring the list up to date with a catalog, and log the disks that have changed."""
        before = self._catalog
        self._catalog = catalog
        if before.problem != catalog.problem or self._is_usable != is_usable:
            self._change_count += 1
        self._is_usable = is_usable
        if catalog is before:
            return
        gone, come = differing(list(before.entries.values()), list(catalog.entries.values()))
        if (before.full, before.store_problems) != (catalog.full, catalog.store_problems):
            come = list(catalog.entries.values())
        for _, entry in gone:
            if entry.disk.disk_id not in catalog.entries:
                self._log.remove(entry.disk.disk_id)
                self._change_count += 1
        for group, entry in come:
            self._note(catalog.disk(group, entry))

    def _note(self, disk: Disk) -> None:
        """Log a disk if it has changed. Only a change of its state makes a new generation; one of its figures does not."""
        old = self._log.values.get(disk.disk_id)
        if old is None or not is_same_state(old, disk):
            self._change_count += 1
        elif (old.used_bytes, old.replication) == (disk.used_bytes, disk.replication):
            return
        self._log.put(disk.disk_id, disk)

    def since(self, version: str) -> RingDisks:
        """Return the changes since a `RingDisks.version`, or all disks if that is not known."""
        run, _, number = version.partition(" ")
        is_known = run == self._run and number.isdecimal() and self._log.knows(int(number))
        disks, removed = self._log.since(int(number) if is_known else None)
        return RingDisks(
            tuple(sorted(disks, key=lambda disk: disk.disk_id)),
            self.generation,
            self._catalog.problem,
            self._is_usable,
            version=f"{self._run} {self._log.version}",
            is_change=is_known,
            removed=tuple(removed),
        )
