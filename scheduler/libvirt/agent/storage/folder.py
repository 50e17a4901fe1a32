"""The files of a directory storage, changed in transactions. Everything here blocks.

Problem: a snapshot changes two records and adds a layer, hosts share the directory over NFS, and any of them can die.

Idea: one lock for the directory, held for milliseconds. A change is first written into the locked file, as a journal, and
whoever takes the lock next finishes it. An NFS server refuses that write to a host that has lost the lock. Layers are made
without the lock, in a folder for each host, and renamed into place by the change.

NFS clients cache attributes and names, but ask the server whenever a file or folder is opened. So each transaction opens the
folders first, and nothing is decided by a file's times.

Invariants:
- A directory without our label is not mounted. It is never taken for empty, and nothing is written to it.
- A layer is deleted only by a change that names it, and only if no record or layer reads through it.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import shutil
import struct
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from scheduler.drivers.hypervisor import Gone, NextSr, Refused, TryAgain
from scheduler.libvirt.agent.files import (
    Unreadable,
    decode_record,
    encode_record,
    read_record,
    sync,
    write_record,
)
from scheduler.libvirt.agent.storage.layers import (
    CHAIN_MAX,
    HEADER_BYTES,
    NAME,
    Entry,
    Layer,
    chain,
    parse_header,
    unused,
)
from scheduler.libvirt.agent.vms import checked_id

LABEL: Final = "ringstead-storage.json"
JOURNAL: Final = "journal"
MERGES: Final = "merges"
"""An empty file. Whoever merges a disk's layers locks a byte of it."""
LOCK_S_MAX: Final = 20.0
_RECORD: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,127}\.json")
_JOURNAL_BYTES: Final = 64 << 10
"""Allocated in advance, so that a disk can be deleted from a full file system."""


class Locked(TryAgain):
    """Another host has the directory's lock."""


@dataclass(frozen=True)
class Label:
    """Names the storage."""

    uuid: str


@dataclass(frozen=True)
class Change:
    """One transaction. It takes effect once all `added` layers are in place."""

    added: tuple[str, ...] = ()
    written: tuple[Entry, ...] = ()
    removed: tuple[str, ...] = ()
    """Disk ids."""
    deleted: tuple[str, ...] = ()
    """Layers."""


def label(path: Path, new_uuid: str) -> str:
    """The uuid of the storage in an existing directory, which becomes one if it is none yet. Raises OSError, Unreadable."""
    if (found := read_record(path / LABEL, Label)) is not None:
        return found.uuid
    for name in ("records", "layers", "work"):
        (path / name).mkdir(exist_ok=True)
    for folder in (path, path / "layers"):  # QEMU's user must get through
        folder.chmod(folder.stat().st_mode | 0o011)
    with open(os.open(path / JOURNAL, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o660), "r+b", buffering=0) as journal:
        if not try_lock(journal.fileno()):
            raise Locked(f"another host is preparing {path}")
        sync(path)
        if (found := read_record(path / LABEL, Label)) is not None:
            return found.uuid
        journal.write(bytes(_JOURNAL_BYTES))
        os.fsync(journal.fileno())
        write_record(path / LABEL, Label(new_uuid))
    return new_uuid


def try_lock(descriptor: int, start: int = 0, length: int = 0) -> bool:
    """Lock these bytes of a file until this descriptor is closed. Such a lock also holds between threads, and over NFS."""
    try:
        fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, start, length, 0))
    except OSError as error:
        if error.errno in (errno.EAGAIN, errno.EACCES):
            return False
        raise
    return True


class Folder:
    """One storage's directory, on one host. Except for `locked`, the methods need the lock."""

    def __init__(self, path: Path, sr: str, host: str) -> None:
        self.path = path
        self.host = host
        self.layers = path / "layers"
        self.work = path / "work" / host
        """For layers that are being made. What is left there is deleted after the agent's next start."""
        self._records = path / "records"
        self._sr = sr
        self._journal = -1
        self._is_swept = False
        self._parsed: dict[str, tuple[bytes, Entry]] = {}

    @contextmanager
    def locked(self) -> Iterator[None]:
        """For one thread at a time. Raises Locked, and NextSr if the directory is not mounted."""
        self._require_label()
        with open(self.path / JOURNAL, "r+b", buffering=0) as journal:
            if not try_lock(journal.fileno()):
                raise Locked(f"another host keeps {self.path} locked")
            self._journal = journal.fileno()
            for folder in (self._records, self.layers):
                os.close(os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
            if (first := journal.read(1)) not in (b"", b"\0"):
                self._recover(first + journal.readall())
            if not self._is_swept:
                shutil.rmtree(self.work, ignore_errors=True)
                self.work.mkdir(exist_ok=True)
                for partial in self._records.glob(".*.partial"):
                    partial.unlink()
                self._is_swept = True
            yield

    def _require_label(self) -> None:
        found = read_record(self.path / LABEL, Label)
        if found is None:
            raise NextSr(f"{self.path} has no file {LABEL}; mount the storage there")
        if found.uuid != self._sr:
            raise NextSr(f"{self.path} holds another storage, {found.uuid}; mount the right one there")

    # --------------------------------------------------------------------------------------------------------- reading

    def find(self, disk_id: str) -> Entry | None:
        """Raises Unreadable."""
        path = f"{self._records}/{checked_id(disk_id)}.json"
        try:
            with open(path, "rb", buffering=0) as file:
                data = file.readall()
        except FileNotFoundError:
            self._parsed.pop(disk_id, None)
            return None
        if self._parsed.get(disk_id, (None,))[0] != data:
            self._parsed[disk_id] = data, decode_record(data, Entry, path)
        return self._parsed[disk_id][1]

    def get(self, disk_id: str) -> Entry:
        """Raises Gone."""
        if (entry := self.find(disk_id)) is None:
            raise Gone(f"{self.path} has no disk {disk_id}")
        return entry

    def entries(self) -> dict[str, Entry]:
        """By disk id."""
        entries = {}
        for name in sorted(filter(_RECORD.fullmatch, os.listdir(self._records))):
            if (entry := self.find(name[:-5])) is not None and entry.disk.disk_id == name[:-5]:
                entries[name[:-5]] = entry
        self._parsed = {disk_id: self._parsed[disk_id] for disk_id in entries}
        return entries

    def layer(self, name: str) -> Layer:
        """Raises Unreadable."""
        path = f"{self.layers}/{name}"
        try:
            with open(path, "rb", buffering=0) as file:
                return parse_header(name, file.read(HEADER_BYTES), path)
        except FileNotFoundError:
            raise Unreadable(f"{path} is missing; restore it from a backup, or delete its disk") from None

    def chain(self, top: str) -> list[Layer]:
        """From the top down. Raises Unreadable."""
        found = [self.layer(top)]
        while found[-1].backing:
            if len(found) > 2 * CHAIN_MAX:
                raise Unreadable(f"the backing files of {self.layers / top} form a loop")
            found.append(self.layer(found[-1].backing))
        return found

    def all_layers(self) -> dict[str, Layer]:
        """By name. One with a damaged header counts as standing alone: its disk is lost, and can still be deleted."""
        found = {}
        for name in filter(NAME.fullmatch, os.listdir(self.layers)):
            try:
                found[name] = self.layer(name)
            except Unreadable:
                found[name] = Layer(name, "", 0)
        return found

    # -------------------------------------------------------------------------------------------------------- changing

    def commit(
        self, *written: Entry, added: Sequence[str] = (), removed: Sequence[str] = (), released: Sequence[str] = ()
    ) -> None:
        """Write and remove records, and move `added` layers from `work` into place, all or nothing.

        Of the chains below the `released` layers, what is then unused is deleted.
        """
        for name in added:
            if (self.layers / name).exists():
                raise Refused(f"{self.layers / name} is in the way; no record names it, so move it elsewhere")
        layers = self.all_layers() if released else {}
        change = Change(
            tuple(added),
            tuple(replace(entry, stamp=uuid.uuid4().hex[:16]) for entry in written),
            tuple(removed),
            tuple(name for top in released for name in chain(layers, top)),
        )
        if released:
            self.entries()  # an unreadable record stops the change now, and not every later recovery
        self._log(change)
        for name in added:
            (self.work / name).rename(self.layers / name)
        if added:
            sync(self.layers)
        self._apply(change)

    def rename_layer(self, name: str, new_name: str) -> None:
        """Put a layer in the place of another."""
        self._log(Change())  # fails if the lock was lost
        (self.layers / name).replace(self.layers / new_name)
        sync(self.layers)
        self._apply(Change())

    def _log(self, change: Change) -> None:
        data = encode_record(change) + b"\0"
        if os.pwrite(self._journal, data, 0) != len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self.path / JOURNAL))
        os.fsync(self._journal)

    def _recover(self, journal: bytes) -> None:
        try:
            change = decode_record(journal.partition(b"\0")[0], Change, self.path / JOURNAL)
        except Unreadable as error:
            if error.__cause__ is None:  # whole, but of a later version
                raise
            change = Change()  # torn, so it never began
        is_whole = all((self.layers / name).exists() for name in change.added)
        self._apply(change if is_whole else Change(deleted=change.added))

    def _apply(self, change: Change) -> None:
        """Can be repeated, so clearing the journal needs no sync."""
        for entry in change.written:
            write_record(self._records / f"{checked_id(entry.disk.disk_id)}.json", entry)
        for disk_id in change.removed:
            (self._records / f"{disk_id}.json").unlink(missing_ok=True)
        if change.removed:
            sync(self._records)
        if change.deleted:
            for name in unused(self.all_layers(), {entry.top for entry in self.entries().values()}, change.deleted):
                (self.layers / name).unlink(missing_ok=True)
            sync(self.layers)
        os.pwrite(self._journal, b"\0", 0)
