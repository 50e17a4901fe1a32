"""Recognizes an export by its content, whatever its name."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, Protocol

from scheduler.images.reader import Piece, Reader
from scheduler.server_import import manifest, ova, ovf, vma
from scheduler.server_import.machine import UNCHECKED, BadFile, Machine
from scheduler.server_import.stream import Batch, has_checksum, uncompressed

HEAD_BYTES: Final = 4 << 20
"""The beginning of a file, which holds its whole description."""
_HEAD_CONTENT_BYTES_MAX: Final = 4 * HEAD_BYTES
_PIECE_BYTES: Final = 4096
"""The end of each compressed frame copies the rest of its piece, and a frame can be a few bytes."""


class Export(Protocol):
    """A file whose description has been read."""

    machine: Machine

    def batches(self) -> Iterator[Batch]:
        """The disks' data without most zeros. The file is known to be whole once all batches have run. Raises BadFile."""
        ...


def open_export(chunks: Iterable[Piece]) -> Export:
    """Recognize an export, and read its description. Raises BadFile."""
    file = Reader(chunks, "the file")
    is_protected = has_checksum(file)
    return _export(uncompressed(file), is_protected=is_protected)


def describe(head: bytes) -> Machine:
    """The machine in the file whose first HEAD_BYTES these are. Raises BadFile."""
    pieces = (head[start : start + _PIECE_BYTES] for start in range(0, HEAD_BYTES, _PIECE_BYTES))
    file = Reader(pieces, "the file")
    is_protected = has_checksum(file)
    content = uncompressed(file)
    bounded = iter(lambda: content.read(_HEAD_CONTENT_BYTES_MAX - content.position), b"")
    export = _export(Reader(bounded, content.name), is_protected=is_protected)
    return replace(export.machine, fingerprint=fingerprint(head))


def describe_packed(head: bytes, packed: Sequence[str]) -> Machine:
    """Describe an OVA that is being packed from these files, and check that no disk is missing. Raises BadFile."""
    machine = describe(head)
    if packed and ova.is_tar(head):
        file = Reader([head], "the file")
        ova.require_files(ovf.parse(ova.read_small(file, *next(ova.members(file)))), packed)
    certificates = filter(manifest.is_certificate, packed)  # they may be packed after the disks
    signatures = [UNCHECKED + manifest.unchecked_signature(name) for name in certificates]
    unnamed = [note for note in signatures if note not in machine.notes]
    return replace(machine, notes=(*machine.notes, *unnamed))


def fingerprint(head: bytes) -> str:
    """See `Machine.fingerprint`."""
    return hashlib.sha256(head[:HEAD_BYTES]).hexdigest()


def _export(file: Reader, *, is_protected: bool) -> Export:
    """Open uncompressed content. `is_protected` says that its compression has a checksum."""
    start = file.peek(512)
    if start.startswith(vma.MAGIC):
        backup = vma.Vma(file)
        if not is_protected:
            note = f"{UNCHECKED}the disks' data, because a VMA has no checksums but those of its compression"
            backup.machine = replace(backup.machine, notes=(*backup.machine.notes, note))
        return backup
    if ova.is_tar(start):
        return ova.Ova(file)
    if not start:
        raise BadFile("the file is empty; copy or export it again")
    if start.startswith(b"PK"):
        raise BadFile("this is a ZIP archive; unpack it, and import the .ovf or .ova file")
    if b"config.version" in start:
        raise BadFile("this is a .vmx file; export the VM first, as with `ovftool NAME.vmx NAME.ova`")
    if start.startswith(b"\x89LZO"):
        raise BadFile("LZO is not supported; unpack the file with `lzop -d`, or back up with `--compress zstd`")
    raise BadFile("this is no OVA, OVF or Proxmox backup (VMA); for a disk image use `ringstead image create`")
