"""A machine whose disks are files of the test."""

from __future__ import annotations

import hashlib
import json
import os
import random
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from scheduler.formats.installer_protocol import Disk
from scheduler.metal.installer.orders import Machine

MIB = 1 << 20
DEVICE = {"device.json": json.dumps({"name": "n2d1"})}
SYSTEM = {"var/lib/ringstead/cluster.key": "00"}
needs_mounts = pytest.mark.skipif(
    os.geteuid() != 0 or not os.path.exists("/dev/loop-control"), reason="needs root and loop devices"
)


def sh(*command: object, given: str = "") -> str:
    path = f"{os.environ['PATH']}:/usr/sbin"
    if shutil.which(str(command[0]), path=path) is None:
        pytest.skip(f"{command[0]} is not installed")
    done = subprocess.run(list(map(str, command)), input=given, capture_output=True, text=True, env={"PATH": path})
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


class Rig:
    def __init__(self, folder: Path) -> None:
        self.folder, self.disks = folder, []
        (folder / "efi").mkdir()

    def machine(self, firmware: str = "bios") -> Machine:
        return Machine(lambda: list(self.disks), firmware, self.folder / "efi")

    def disk(self, serial: str, mib: int = 32, *, is_used: bool = False) -> Path:
        """A used disk has no zeros."""
        file = self.folder / f"disk{len(self.disks)}"
        with file.open("wb") as opened:
            opened.write(b"\xa5" * (mib * MIB * is_used))
            opened.truncate(mib * MIB)
        self.disks.append(Disk(str(file), serial, mib * MIB))
        return file

    def seen(self, serial: str) -> Disk:
        return next(disk for disk in self.machine().inspect() if disk.serial == serial)


def partition(file: Path, script: str) -> None:
    sh("sfdisk", "--quiet", "--no-tell-kernel", file, given=script.replace(";", "\n"))


def table_of(file: Path) -> dict:
    """As sfdisk reads it, which must find no fault."""
    assert "No errors detected" in (verdict := sh("sfdisk", "--verify", file)) or "dos" in sh("sfdisk", "-d", file)
    assert not any(word in verdict for word in ("corrupt", "mismatch", "not on the end", "overlap")), verdict
    return json.loads(sh("sfdisk", "--json", file))["partitiontable"]


def ext4(file: Path, files: Mapping[str, str], label: str = "", at_mib: int = 0, mib: int = 0) -> Path:
    with tempfile.TemporaryDirectory() as folder:
        for name, text in files.items():
            Path(folder, name).parent.mkdir(parents=True, exist_ok=True)
            Path(folder, name).write_text(text)
        options = ("-O", "metadata_csum_seed", "-L", label, "-E", f"offset={at_mib * MIB},nodiscard", "-d", folder)
        sh("mkfs.ext4", "-qF", *options, file, *([f"{mib}M"] if mib else []))
    return file


@contextmanager
def mount(file: Path, options: str = "rw") -> Iterator[Path]:
    point = Path(tempfile.mkdtemp(dir=file.parent))
    sh("mount", "-o", f"loop,{options}", file, point)
    try:
        yield point
    finally:
        sh("umount", point)


def cut_power(file: Path, files: Mapping[str, str]) -> None:
    """Leaves the disk as it was just after these files were synced: they are only in its journal."""
    with mount(file) as root:
        root.chmod(0o750)
        for name, text in files.items():
            with (root / name).open("w") as opened:
                opened.write(text)
                opened.flush()
                os.fsync(opened.fileno())
        os.fsync(descriptor := os.open(root, os.O_RDONLY))
        os.close(descriptor)
        sh("cp", "--sparse=always", file, f"{file}.cut")
    os.replace(f"{file}.cut", file)


def digest(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha1").hexdigest()


def cloud_image(
    file: Path, script: str = "label: gpt;size=2MiB,type=uefi;type=linux", *, has_code: bool = True
) -> Path:
    """24 MiB, with data between holes."""
    generator = random.Random(1)
    with file.open("wb") as opened:
        opened.truncate(24 * MIB)
        opened.write(b"\xeb\x63" * has_code)
        for at, size_bytes in ((MIB - 700, 5 * MIB), (13 * MIB + 512, 1), (20 * MIB, 2 * MIB + 3)):
            os.pwrite(opened.fileno(), generator.randbytes(size_bytes), at)
    if script:
        partition(file, script)
    return file
