"""Conversion to dynamic VHD by `qemu-img`, with the checks that it does not make.

Problem: qcow2 and VMDK files can name other files, which qemu-img would copy from this machine into the image. And it reads
zeros past the end of a truncated file, and reports success.

Idea: headers are read here first, and any reference to another file is refused. qemu-img is told the format, so it never
guesses, and to open no backing file. Every extent that it maps must lie inside the file. It runs in a sandbox, and its
output is read in pieces of bounded size.
"""

from __future__ import annotations

import json
import re
import shutil
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Final

from scheduler.drivers.limits import check_image_bytes
from scheduler.images.formats import HEAD_BYTES, SECTOR_BYTES, BadImage, truncated
from scheduler.images.sandbox import MEMORY_BYTES_MAX, SETUP_FAILED, confined

INSPECT_S_MAX: Final = 600.0
_INFO_LINES_MAX: Final = 20_000
_LINE_BYTES_MAX: Final = 4096
_EXTENT: Final = re.compile(r'"length": ([0-9]{1,19}),.*"offset": ([0-9]{1,19})')
_FLATTEN: Final = "make it one file with `qemu-img convert -O qcow2`"
_QCOW2_DATA_FILE: Final = 1 << 2
_QCOW2_DIRTY: Final = 1
_ERRORS_FOUND, _ONLY_LEAKS = 2, 3
"""Exit codes of `qemu-img check`. Leaks waste space, and harm no data."""
_NOT_COUNTED_YET: Final = re.compile(r"ERROR (cluster [0-9]+ refcount=0 reference=1|OFLAG_COPIED .* refcount=0)$")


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
    with closing(_run(["info", "--output=json"], path, source)) as lines:
        info = "".join(islice(lines, _INFO_LINES_MAX))
    try:
        disk_bytes = check_image_bytes(int(json.loads(info)["virtual-size"]))
    except json.JSONDecodeError:
        raise BadImage(f"it has too many snapshots or bitmaps; {_FLATTEN}") from None
    _check_tables(path, source, is_dirty=image_format == "qcow2" and _qcow2_features(head) & _QCOW2_DIRTY != 0)
    extents = map(_EXTENT.search, _run(["map", "--output=json"], path, source))
    needed = max((int(each[1]) + int(each[2]) for each in extents if each), default=0)
    if needed > path.stat().st_size:
        raise truncated(path.stat().st_size, needed)
    _write_vhd(path, source, disk_bytes, target, progress)


def convert_raw(path: Path, disk_bytes: int, target: Path, progress: Callable[[float], None]) -> None:
    """Write the first `disk_bytes` of a file as a dynamic VHD. RequestError."""
    _write_vhd(path, _source(path, driver="raw", size=check_image_bytes(disk_bytes)), disk_bytes, target, progress)


def convert_vhd(path: Path, disk_bytes: int, target: Path, progress: Callable[[float], None]) -> None:
    """Write a dynamic VHD anew, in the order in which pools read it. RequestError."""
    check_image_bytes(disk_bytes)
    # For files of most tools, qemu would otherwise compute a smaller size from the geometry.
    _write_vhd(path, _source(path, driver="vpc", force_size_calc="current_size"), disk_bytes, target, progress)


def _check_tables(path: Path, source: str, *, is_dirty: bool) -> None:
    """Raise BadImage if `qemu-img check` finds more than leaks and missing reference counts.

    A qcow2 file with lazy reference counts is dirty after a loss of power. Reading it needs no counts.
    """
    with closing(_run(["check", "-q"], path, source, with_findings=is_dirty)) as lines:
        for line in lines:
            if line.strip() and not line.startswith("Leaked") and not _NOT_COUNTED_YET.match(line):
                raise _failure(_first_line(line, source))


def _qcow2_features(head: bytes) -> int:
    """Return the qcow2 header's incompatible features: those that a reader must know."""
    version, features = struct.unpack_from(">4xI64xQ", head)
    return int(features) if version >= 3 else 0


def _check_qcow2(head: bytes) -> None:
    backing_at, encryption = struct.unpack_from(">8xQ16xI", head)
    if backing_at:
        raise BadImage(f"it needs a backing file; {_FLATTEN}")
    if _qcow2_features(head) & _QCOW2_DATA_FILE:
        raise BadImage(f"its data is in another file; {_FLATTEN}")
    if encryption:
        raise BadImage("it is encrypted; decrypt it with `qemu-img convert`")


def _check_vmdk(head: bytes) -> None:
    """Raise BadImage unless the VMDK has all its data in this file.

    A file without a capacity of its own is only a descriptor, whatever its signature.
    """
    signature, capacity, descriptor_sector = struct.unpack_from("<4s8xQ8xQ", head)
    descriptor = head[descriptor_sector * SECTOR_BYTES :].partition(b"\0")[0].lower()
    whole = re.search(rb'createtype\s*=\s*"(monolithicsparse|streamoptimized)"', descriptor)
    if signature != b"KDMV" or not capacity or not whole:
        raise BadImage(f"it is one part of a VMDK whose data is in another file; {_FLATTEN}")
    if b"parentfilenamehint" in descriptor:
        raise BadImage(f"it needs a backing file; {_FLATTEN}")


def _source(path: Path, **options: object) -> str:
    """Name a file for qemu-img in JSON, so that no file name is taken for an option or a protocol.

    Raises BadImage if qemu-img is not installed.
    """
    if not is_installed():
        raise BadImage("converting it needs qemu-img; install the package qemu-utils or qemu-img")
    return "json:" + json.dumps({**options, "file": {"driver": "file", "filename": str(path.absolute())}})


def _write_vhd(path: Path, source: str, disk_bytes: int, target: Path, progress: Callable[[float], None]) -> None:
    # Without force_size the disk is rounded to whole cylinders, and a GPT's backup is no longer at its end.
    with closing(
        _run(["convert", "-p", "-O", "vpc", "-o", "force_size=on"], path, source, target, disk_bytes)
    ) as lines:
        for line in lines:
            if percent := re.search(r"([0-9]+\.[0-9]+)/100%", line):
                progress(float(percent[1]) / 100)


def _run(
    words: Sequence[str],
    path: Path,
    source: str,
    target: Path | None = None,
    disk_bytes: int = 0,
    *,
    with_findings: bool = False,
) -> Generator[str, None, None]:
    """The lines that qemu-img prints. It can open only these two files, and a conversion must read 1 MiB a second.

    `with_findings` adds what it prints as errors, for the caller to judge.
    """
    time_s = INSPECT_S_MAX + ((path.stat().st_size >> 20) + 10 * (disk_bytes >> 30) if target else 0)
    command = [shutil.which("qemu-img") or "", *words, source, *([str(target.absolute())] if target else [])]
    command = confined(command, path, target, disk_bytes + disk_bytes // 100 + (16 << 20), time_s)
    deadline_s = time.monotonic() + time_s
    with (
        tempfile.TemporaryFile() as errors,
        subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT if with_findings else errors,
            errors="replace",
        ) as run,
    ):
        timer = threading.Timer(time_s, run.kill)
        timer.daemon = True
        timer.start()
        try:
            while run.stdout and (line := run.stdout.readline(_LINE_BYTES_MAX)):
                yield line
            run.wait()
        finally:
            timer.cancel()
            run.kill()
        if run.returncode in (0, _ONLY_LEAKS) or (with_findings and run.returncode == _ERRORS_FOUND):
            return
        if time.monotonic() >= deadline_s:
            raise BadImage(f"`qemu-img {words[0]}` did not finish with it in {time_s:.0f} s")
        errors.seek(0)
        said = errors.read(HEAD_BYTES).decode(errors="replace") or f"qemu-img ended with status {run.returncode}"
        reason = _first_line(said, source)
        if run.returncode == SETUP_FAILED:
            raise BadImage(f"qemu-img was not run, because {reason}")
        raise _failure(reason)


def _first_line(said: str, source: str) -> str:
    """Return the beginning of what qemu-img has printed, without the name of its source."""
    return said.replace(f" '{source}'", "").strip().partition("\n")[0][:200]


def _failure(reason: str) -> BadImage:
    """Return the error for the first line that a failed qemu-img has printed. Only its words tell the causes apart."""
    if "allocate" in reason:
        return BadImage(f"reading it takes more than {MEMORY_BYTES_MAX >> 30} GiB of memory; {_FLATTEN}")
    if "while writing" in reason:
        return BadImage(f"the converted image cannot be written ({reason}); set TMPDIR to a folder with room")
    if "needs to be replayed" in reason:
        return BadImage("its VM was not shut down; replay its log with `qemu-img check -r all`, or open it in Hyper-V")
    if reason.endswith(" lock"):
        return BadImage("a running virtual machine uses it; stop that first")
    return BadImage(f"it is truncated or damaged ({reason}); copy it again")
