"""From a file as it was downloaded or exported to files that pools import: raw disks, dynamic VHDs and ISOs.

Everything is checked and converted once, before it is stored, so that a bad file is refused while its owner is looking, and
controllers need no converter. The functions block, and write only into the folder that they are given.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from scheduler.drivers.limits import VHD_BYTES_MAX, check_image_bytes
from scheduler.images import formats, qemu, reader
from scheduler.images.formats import HEAD_BYTES, SECTOR_BYTES, BadImage
from scheduler.images.vhd import read_vhd
from scheduler.images.xva import unpack_xva
from scheduler.records.compute.templates import Template
from scheduler.records.types import Firmware

Progress = Callable[[str, float], None]
"""Told which step is at work, and how much of it is done, 0..1."""

_ZEROS: Final = bytes(reader.CHUNK_BYTES)
_WINDOW_LOG_MAX: Final = 31
"""The longest window that zstd writes, with `--long=31`."""


@dataclass(frozen=True, slots=True)
class DiskFile:
    """A file to be stored, and the size of the disk in it."""

    path: Path
    disk_bytes: int


@dataclass(frozen=True, slots=True)
class Prepared:
    """An image that can be stored. `format` is that of its files; only a template has several. `notes` are for people."""

    format: str
    disks: tuple[DiskFile, ...]
    firmware: Firmware = Firmware.DEFAULT
    template: Template | None = None
    notes: tuple[str, ...] = ()


def prepare(path: Path, folder: Path, expected: str = "auto", progress: Progress = lambda *_: None) -> Prepared:
    """Check and convert a file. `expected` is its format after decompression; `raw` skips the checks of what is on the disk.

    RequestError, OSError.
    """
    found, head = identify(path)
    if found not in formats.MAGICS:
        return _prepare_plain(path, found, head, folder, expected, progress, compressed=False)
    plain = folder / "decompressed"
    trailer_bytes = _decompress(path, found, plain, partial(progress, "decompressing"))
    found, head = identify(plain)
    if found in formats.MAGICS:
        raise BadImage("it is compressed twice; decompress it first")
    image = _prepare_plain(plain, found, head, folder, expected, progress, compressed=True)
    note = f"the {trailer_bytes:,} bytes after the compressed data, such as a signature, are left out"
    return replace(image, notes=(*image.notes, note)) if trailer_bytes else image


def _prepare_plain(
    path: Path, found: str, head: bytes, folder: Path, expected: str, progress: Progress, *, compressed: bool
) -> Prepared:
    size_bytes = path.stat().st_size
    as_it_is = DiskFile(path, -(-size_bytes // SECTOR_BYTES) * SECTOR_BYTES)
    if expected == "raw" and may_be_raw(found, head):
        return Prepared("raw", (as_it_is,), firmware_of(head))
    if expected not in ("auto", found):
        raise BadImage(f"its format is {found}, not {expected.upper()}; leave out the format")
    target, converting = folder / "converted.vhd", partial(progress, "converting")
    match found:
        case "iso":
            formats.check_iso(head, size_bytes)
            return Prepared("iso", (DiskFile(path, max(as_it_is.disk_bytes, 1 << 20)),))
        case "xva":
            return _template(path, folder, progress)
        case "raw":
            raw = _raw(as_it_is, head)
            if not (compressed and qemu.is_installed()):
                return raw
            qemu.convert_raw(path, as_it_is.disk_bytes, target, converting)  # so that its zeros are not stored
            return replace(_dynamic_vhd(target), notes=raw.notes)
        case "vhd":
            vhd = read_vhd(path)
            if vhd.streams:
                return _dynamic_vhd(path)
            convert = qemu.convert_raw if vhd.fixed else qemu.convert_vhd
            convert(path, vhd.disk_bytes, target, converting)
        case _:
            qemu.convert(path, found, target, converting)
    return _dynamic_vhd(target)


def may_be_raw(found: str, head: bytes) -> bool:
    """Whether a file is a disk byte for byte, as a hybrid ISO and a fixed VHD are too."""
    return found in ("raw", "iso", "vhd") and not head.startswith(formats.VHD_COOKIE)


def identify(path: Path) -> tuple[str, bytes]:
    """A file's format and its first bytes. BadImage if it is empty."""
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES)
        if not head:
            raise BadImage("it is empty")
        file.seek(max(0, path.stat().st_size - SECTOR_BYTES))
        return formats.format_of(head, file.read(SECTOR_BYTES)), head


def _raw(disk: DiskFile, head: bytes) -> Prepared:
    known = formats.check_raw(head, disk.disk_bytes)
    check_image_bytes(disk.disk_bytes)
    notes = () if known else ("it has no partition table and no known file system, so no server will boot from it",)
    return Prepared("raw", (disk,), firmware_of(head), notes=notes)


def _dynamic_vhd(path: Path) -> Prepared:
    vhd = read_vhd(path)
    return Prepared("vhd", (DiskFile(path, check_image_bytes(vhd.disk_bytes)),), firmware_of(vhd.head))


def firmware_of(head: bytes) -> Firmware:
    """What a disk that begins so needs."""
    return Firmware.UEFI if formats.needs_uefi(head) else Firmware.DEFAULT


def _template(path: Path, folder: Path, progress: Progress) -> Prepared:
    vm = unpack_xva(path, folder, partial(progress, "unpacking"))
    disks = [DiskFile(raw.with_suffix(".vhd"), raw.stat().st_size) for raw in vm.disks]
    for number, (raw, disk) in enumerate(zip(vm.disks, disks, strict=True), 1):
        qemu.convert_raw(raw, disk.disk_bytes, disk.path, partial(progress, f"converting disk {number}"))
        raw.unlink()
    notes = (
        ("each server gets an empty TPM; a disk that the old one unlocked needs its recovery key",)
        if vm.has_tpm
        else ()
    )
    return Prepared("vhd", tuple(disks), vm.firmware, vm.template, notes)


def _decompress(path: Path, compression: str, target: Path, progress: Callable[[float], None]) -> int:
    """Decompress `path` into the sparse file `target`. Return how many bytes follow the compressed data."""
    size_bytes = path.stat().st_size
    with path.open("rb") as file, target.open("wb") as plain:
        source = reader.Reader(iter(partial(file.read, reader.CHUNK_BYTES // 4), b""), "it")
        try:
            for piece in reader.decompress(source, compression, _WINDOW_LOG_MAX):
                if _ZEROS.startswith(piece):
                    plain.seek(len(piece), 1)
                else:
                    plain.write(piece)
                if plain.tell() > VHD_BYTES_MAX:
                    raise BadImage(f"it decompresses to more than {VHD_BYTES_MAX >> 30} GiB")
                progress(source.position / size_bytes)
        except reader.CutShort:
            raise BadImage(f"it is truncated: its {compression} data has no end; copy it again") from None
        except reader.BadFrame as error:
            raise BadImage(f"it is truncated or damaged ({compression}: {error}); copy it again") from None
        plain.truncate()
    return size_bytes - source.position
