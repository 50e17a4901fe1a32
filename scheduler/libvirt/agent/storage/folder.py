"""The files of a directory storage, changed in transactions. Everything here blocks.

Problem: a snapshot changes two records and adds a layer, hosts share the directory over NFS, and any of them can die.

Idea: one lock for the directory, held for milliseconds. A change is first written into the locked file, as a journal, and
whoever takes the lock next finishes it. An NFS server refuses that write to a host that has lost the lock. Layers are made
without the lock, in a folder for each host, and renamed into place by the change.

NFS clients cache attributes and names, but ask the server whenever a file or folder is opened. So each transaction opens the
folders first, and nothing is decided by a file's times.

Invariants:
- A directory without our label is not mounted. It is never taken for empty, and nothing is written to it.
- Only a layer that a change has marked as hidden is deleted or merged into. The layers of a lost record stay as they are.
- Nothing is deleted or merged while a record's chain cannot be read to its end.
- Records are written before the journal, so finishing a change needs no free space, and neither does deleting a disk.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import struct
import uuid
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import structlog

from scheduler.drivers.hypervisor import Gone, NextSr, Refused, TryAgain
from scheduler.libvirt.agent.access import shared_group
from scheduler.libvirt.agent.files import (
    Unreadable,
    decode_record,
    encode_record,
    read_record,
    sync,
    write_record,
)
from scheduler.libvirt.agent.storage.label import LABEL as LABEL
from scheduler.libvirt.agent.storage.label import Label as Label
from scheduler.libvirt.agent.storage.layers import (
    CHAIN_MAX,
    HEADER_BYTES,
    NAME,
    DiskEntry,
    Layer,
    Layers,
    broken,
    is_image,
    mergeable,
    parse_header,
    unused,
)
from scheduler.libvirt.agent.vms import checked_id

FOLDERS: Final = ("records", "layers", "hidden", "work")
JOURNAL: Final = "journal"
MERGES: Final = "merges"
"""An empty file. Whoever merges a disk's layers locks a byte of it."""
LOCK_S_MAX: Final = 20.0
_RECORD: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9-]{0,127}\.json")
_JOURNAL_BYTES: Final = 64 << 10
"""Allocated in advance, so that a disk can be deleted from a full file system."""

log = structlog.get_logger("scheduler.agent")


class Locked(TryAgain):
    """Another host has the directory's lock."""


@dataclass(frozen=True)
class Change:
    """One transaction. It takes effect once all `added` layers are in place."""

    added: tuple[str, ...] = ()
    written: tuple[DiskEntry, ...] = ()
    removed: tuple[str, ...] = ()
    """Disk ids."""
    hidden: tuple[str, ...] = ()
    """Layers that no record names afterwards. They are deleted once no other layer reads through them."""


def label(path: Path, new_uuid: str) -> str:
    """The uuid of the storage in an existing directory, which becomes one if it is none yet. Raises OSError, Unreadable."""
    if (found := read_record(path / LABEL, Label)) is not None:
        return found.uuid
    for name in FOLDERS:
        (path / name).mkdir(path.stat().st_mode & 0o777, exist_ok=True)
    for folder in (path, path / "layers") if shared_group(path) is None else ():  # QEMU's user must get through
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
        """The folder for layers that are being made. What is left there is deleted after the agent's next start."""
        self._records = path / "records"
        self._hidden = path / "hidden"
        self._sr = sr
        self._journal = -1
        self._is_swept = False
        self._broken: set[str] = set()
        self._parsed: dict[str, tuple[bytes, DiskEntry]] = {}

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Lock the directory during the block, and first finish what a crash has left.

        The lock is for one thread at a time. Raises Locked, and NextSr if the directory is not mounted.
        """
        self._require_label()
        with open(self.path / JOURNAL, "r+b", buffering=0) as journal:
            if not try_lock(journal.fileno()):
                raise Locked(f"another host keeps {self.path} locked")
            self._journal = journal.fileno()
            for folder in (self._records, self.layers, self._hidden):
                os.close(os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC))
            if (first := journal.read(1)) not in (b"", b"\0"):
                self._recover(first + journal.readall())
            if not self._is_swept:
                self.work.mkdir(exist_ok=True)
                for left in (*self.work.iterdir(), *self._records.glob(".*.partial")):
                    left.unlink()
                self._is_swept = True
            yield

    def _require_label(self) -> None:
        found = read_record(self.path / LABEL, Label)
        if found is None:
            raise NextSr(f"{self.path} has no file {LABEL}; mount the storage there")
        if found.uuid != self._sr:
            raise NextSr(f"{self.path} holds another storage, {found.uuid}; mount the right one there")

    # --------------------------------------------------------------------------------------------------------- reading

    def find(self, disk_id: str) -> DiskEntry | None:
        """Read a disk's entry, or return None if there is none. Raises Unreadable."""
        path = f"{self._records}/{checked_id(disk_id)}.json"
        try:
            with open(path, "rb", buffering=0) as file:
                data = file.readall()
        except FileNotFoundError:
            self._parsed.pop(disk_id, None)
            return None
        if self._parsed.get(disk_id, (None,))[0] != data:
            self._parsed[disk_id] = data, decode_record(data, DiskEntry, path)
        return self._parsed[disk_id][1]

    def get(self, disk_id: str) -> DiskEntry:
        """Read a disk's entry. Raises Gone if there is none."""
        if (entry := self.find(disk_id)) is None:
            raise Gone(f"{self.path} has no disk {disk_id}")
        return entry

    def entries(self) -> dict[str, DiskEntry]:
        """The entries by disk id."""
        entries = {}
        for name in sorted(filter(_RECORD.fullmatch, os.listdir(self._records))):
            if (entry := self.find(name[:-5])) is not None and entry.disk.disk_id == name[:-5]:
                entries[name[:-5]] = entry
        self._parsed = {disk_id: self._parsed[disk_id] for disk_id in entries}
        return entries

    def layer(self, name: str) -> Layer:
        """Read a layer's qcow2 header. Raises Unreadable if it is missing or damaged."""
        path = f"{self.layers}/{name}"
        try:
            with open(path, "rb", buffering=0) as file:
                return parse_header(name, file.read(HEADER_BYTES), path)
        except FileNotFoundError:
            raise Unreadable(f"{path} is missing; restore it from a backup, or delete its disk") from None

    def chain(self, top: str) -> list[Layer]:
        """Return `top` and the layers that back it, from the top down. Raises Unreadable."""
        found = [self.layer(top)]
        while found[-1].backing:
            if len(found) > 2 * CHAIN_MAX:
                raise Unreadable(f"the backing files of {self.layers / top} form a loop")
            found.append(self.layer(found[-1].backing))
        return found

    def all_layers(self) -> dict[str, Layer]:
        """Return all layers by name.

        One with a damaged header has no size and no backing file, so its disk can still be deleted.
        """
        found = {}
        for name in filter(NAME.fullmatch, os.listdir(self.layers)):
            try:
                found[name] = self.layer(name)
            except Unreadable:
                found[name] = Layer(name, "", 0)
        return found

    def hidden(self) -> set[str]:
        return set(filter(NAME.fullmatch, os.listdir(self._hidden)))

    def mergeable(self, layers: Layers) -> dict[str, Layer]:
        """See `layers.mergeable`."""
        tops = {entry.top for entry in self.entries().values()}
        return {} if self._is_in_doubt(layers, tops) else mergeable(layers, self.hidden() - tops)

    def _is_in_doubt(self, layers: Layers, tops: set[str]) -> bool:
        """Whether a record reads through a damaged or missing layer. Any hidden layer could lie below that one."""
        found = {name for name in broken(layers, tops) if not is_image(name) and not (self.layers / name).is_symlink()}
        for name in sorted(found - self._broken):
            log.warning("a layer is damaged or missing, so none is deleted or merged", file=str(self.layers / name))
        self._broken = found
        return bool(found)

    def broken_layers(self) -> tuple[str, ...]:
        """Return the paths of the layers that have stopped a deletion or a merge here, and still would.

        Only then are headers read.
        """
        if self._broken:
            self._is_in_doubt(self.all_layers(), {entry.top for entry in self.entries().values()})
        return tuple(str(self.layers / name) for name in sorted(self._broken))

    # -------------------------------------------------------------------------------------------------------- changing

    def commit(self, *written: DiskEntry, added: Sequence[str] = (), removed: Sequence[str] = ()) -> None:
        """Write and remove records, and move `added` layers from `work` into place, all or nothing."""
        for name in added:
            if (self.layers / name).exists():
                raise Refused(f"{self.layers / name} is in the way; no record names it, so move it elsewhere")
        replaced = filter(None, map(self.find, (*removed, *(entry.disk.disk_id for entry in written))))
        hidden = {*added, *_named(replaced)} - _named(written)
        # An unreadable record stops the change now, and not every later recovery.
        if hidden or any(entry.pull for entry in written):
            changed = {*removed, *(entry.disk.disk_id for entry in written)}
            hidden -= {entry.top for disk_id, entry in self.entries().items() if disk_id not in changed}
        stamped = tuple(replace(entry, stamp=uuid.uuid4().hex[:16]) for entry in written)
        try:
            for entry in stamped:
                self._stage(entry)
        except OSError:
            for entry in stamped:
                self._staged(entry).unlink(missing_ok=True)
            raise
        self._log(change := Change(tuple(added), stamped, tuple(removed), tuple(sorted(hidden))))
        for name in added:
            (self.work / name).rename(self.layers / name)
        if added:
            sync(self.layers)
        self._apply(change)

    def rename_layer(self, name: str, new_name: str) -> None:
        """Put a hidden layer in the place of the one above it."""
        self._log(change := Change(hidden=(name,)))
        (self.layers / name).replace(self.layers / new_name)
        self._apply(change)

    def _staged(self, entry: DiskEntry) -> Path:
        return self._records / f".{checked_id(entry.disk.disk_id)}.{entry.stamp}.partial"

    def _stage(self, entry: DiskEntry) -> None:
        with open(os.open(self._staged(entry), os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o660), "wb") as file:
            file.write(encode_record(entry))
            file.flush()
            os.fsync(file.fileno())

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
        if not all((self.layers / name).exists() for name in change.added):
            change = Change(hidden=change.added)
        for entry in change.written:
            if not self._staged(entry).exists() and self.find(entry.disk.disk_id) != entry:
                self._stage(entry)  # a power cut can lose a file's name
        self._apply(change)

    def _apply(self, change: Change) -> None:
        """Carry out a change that is in the journal, and clear the journal.

        This can be repeated, so clearing needs no sync.
        """
        for entry in change.written:
            with suppress(FileNotFoundError):
                self._staged(entry).replace(self._records / f"{entry.disk.disk_id}.json")
        for disk_id in change.removed:
            (self._records / f"{disk_id}.json").unlink(missing_ok=True)
        sync(self._records)
        if change.hidden or any(entry.pull or (self._hidden / entry.top).exists() for entry in change.written):
            self._collect(change.hidden)
        os.pwrite(self._journal, b"\0", 0)

    def _collect(self, newly_hidden: Sequence[str]) -> None:
        """Delete the hidden layers that nothing reads through, and mark the others."""
        entries, layers, marked = self.entries().values(), self.all_layers(), self.hidden()
        tops = {entry.top for entry in entries}
        # Release 0.3 knows no pulls, and would delete a marked layer that the top's new header skips.
        pulled = {entry.pull.backing for entry in entries if entry.pull}
        hidden = {*marked, *newly_hidden} & layers.keys() - tops - pulled
        for name in () if self._is_in_doubt(layers, tops) else unused(layers, hidden - _named(entries)):
            if (layer := self.layers / name).is_symlink():  # an adopted file
                with suppress(FileNotFoundError):
                    layer.resolve().unlink()
                    sync(layer.resolve().parent)
            layer.unlink()
            hidden.remove(name)
        sync(self.layers)
        for name in marked - hidden:
            (self._hidden / name).unlink()
        for name in hidden - marked:
            (self._hidden / name).touch(0o660)
        sync(self._hidden)


def _named(entries: Iterable[DiskEntry]) -> set[str]:
    return {
        name
        for entry in entries
        for name in (entry.top, entry.merging, entry.pull.backing if entry.pull else "")
        if name
    }
