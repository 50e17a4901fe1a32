"""Conversion to dynamic VHD by `qemu-img`, with the checks that it does not make.

Problem: qcow2 and VMDK files can name other files, which qemu-img would copy from this machine into the image. And it reads
zeros past the end of a truncated file, and reports success.

Idea: headers are read here first, and any reference to another file is refused. qemu-img is told the format, so it never
guesses, and to open no backing file. Every extent that it maps must lie inside the file.
"""

from __future__ import annotations

import json
import re
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from scheduler.drivers.limits import check_disk_bytes
from scheduler.images.formats import HEAD_BYTES, SECTOR_BYTES, BadImage, truncated

INSPECT_S_MAX: Final = 600.0
_FLATTEN: Final = "make it one file with `qemu-img convert -O qcow2`"
_QCOW2_DATA_FILE: Final = 1 << 2
_ONLY_LEAKS: Final = 3
"""Exit code of `qemu-img check` for wasted space, which harms no data."""


def is_installed() -> bool:
    """Whether images can be converted here."""
    return shutil.which("qemu-img") is not None


def convert(path: Path, image_format: str, target: Path, progress: Callable[[float], None]) -> None:
    """Check a qcow2, VMDK or VHDX file and write it as a dynamic VHD. RequestError, OSError."""
    with path.open("rb") as file:
        head = file.read(HEAD_BYTES).ljust(HEAD_BYTES, b"\0")
    if image_format == "qcow2":
        _check_qcow2(head)
    elif image_format == "vmdk":
        _check_vmdk(head)
    source = _source(path, driver=image_format, backing=None)
    check_disk_bytes(json.loads(_inspect("info", source))["virtual-size"])
    _inspect("check", source)
    extents = json.loads(_inspect("map", source))
    needed = max((each["offset"] + each["length"] for each in extents if "offset" in each), default=0)
    if needed > path.stat().st_size:
        raise truncated(path.stat().st_size, needed)
    _write_vhd(source, target, progress)


def convert_raw(path: Path, disk_bytes: int, target: Path, progress: Callable[[float], None]) -> None:
    """Write the first `disk_bytes` of a file as a dynamic VHD. RequestError."""
    _write_vhd(_source(path, driver="raw", size=check_disk_bytes(disk_bytes)), target, progress)


def convert_vhd(path: Path, disk_bytes: int, target: Path, progress: Callable[[float], None]) -> None:
    """Write a dynamic VHD anew, in the order in which pools read it. RequestError."""
    check_disk_bytes(disk_bytes)
    # For files of most tools, qemu would otherwise compute a smaller size from the geometry.
    _write_vhd(_source(path, driver="vpc", force_size_calc="current_size"), target, progress)


def _check_qcow2(head: bytes) -> None:
    version, backing_at, encryption, features = struct.unpack_from(">4xIQ16xI36xQ", head)
    if backing_at:
        raise BadImage(f"it needs a backing file; {_FLATTEN}")
    if version >= 3 and features & _QCOW2_DATA_FILE:
        raise BadImage(f"its data is in another file; {_FLATTEN}")
    if encryption:
        raise BadImage("it is encrypted; decrypt it with `qemu-img convert`")


def _check_vmdk(head: bytes) -> None:
    """A file without a capacity of its own is only a descriptor, whatever its signature."""
    signature, capacity, descriptor_sector = struct.unpack_from("<4s8xQ8xQ", head)
    descriptor = head[descriptor_sector * SECTOR_BYTES :].partition(b"\0")[0].lower()
    whole = re.search(rb'createtype\s*=\s*"(monolithicsparse|streamoptimized)"', descriptor)
    if signature != b"KDMV" or not capacity or not whole:
        raise BadImage(f"it is one part of a VMDK whose data is in another file; {_FLATTEN}")
    if b"parentfilenamehint" in descriptor:
        raise BadImage(f"it needs a backing file; {_FLATTEN}")


def _source(path: Path, **options: object) -> str:
    """As JSON, so that no file name is taken for an option or a protocol."""
    if not is_installed():
        raise BadImage("converting it needs qemu-img; install the package qemu-utils or qemu-img")
    return "json:" + json.dumps({**options, "file": {"driver": "file", "filename": str(path.absolute())}})


def _inspect(command: str, source: str) -> bytes:
    words = ["qemu-img", command, "--output=json", source]
    try:
        done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, timeout=INSPECT_S_MAX, check=False)
    except subprocess.TimeoutExpired:
        raise BadImage(f"`qemu-img {command}` did not finish with it in {INSPECT_S_MAX:.0f} s") from None
    if done.returncode not in (0, _ONLY_LEAKS):
        raise _failure(done.stderr, source)
    return done.stdout


def _write_vhd(source: str, target: Path, progress: Callable[[float], None]) -> None:
    # Without force_size the disk is rounded to whole cylinders, and a GPT's backup is no longer at its end.
    words = ["qemu-img", "convert", "-p", "-O", "vpc", "-o", "force_size=on", source, str(target.absolute())]
    with tempfile.TemporaryFile() as errors:
        with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors, text=True) as run:
            try:
                for line in run.stdout or ():
                    if percent := re.search(r"([0-9.]+)/100%", line):
                        progress(float(percent[1]) / 100)
            except BaseException:
                run.kill()
                raise
        if run.returncode:
            errors.seek(0)
            raise _failure(errors.read(HEAD_BYTES), source)


def _failure(errors: bytes, source: str) -> BadImage:
    reason = errors.decode(errors="replace").replace(f" '{source}'", "").strip().partition("\n")[0][:200]
    if "while writing" in reason:
        return BadImage(f"the converted image cannot be written ({reason}); set TMPDIR to a folder with room")
    if reason.endswith(" lock"):
        return BadImage("a running virtual machine uses it; stop that first")
    return BadImage(f"it is truncated or damaged ({reason}); copy it again")
