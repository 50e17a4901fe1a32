"""Devices where the ground is different: copy-on-write file systems, and containers with PID namespaces of their own.

Each test skips, with the reason, where this user may not make such a place.
"""

from __future__ import annotations

import errno
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from storage_node.device.files.disk import overwrites_in_place
from storage_node.wire.operations import GetObject, PutObject, Status
from tests.storage_node.devices import drive_all, hash_of, make_device, open_device

pytestmark = pytest.mark.slow

MIB = 1 << 20


@pytest.fixture
def btrfs(tmp_path: Path) -> Iterator[Path]:
    """A small btrfs in a file."""
    if shutil.which("mkfs.btrfs") is None:
        pytest.skip("there is no mkfs.btrfs (Debian's package btrfs-progs)")
    image, folder = tmp_path / "image", tmp_path / "btrfs"
    folder.mkdir()
    with image.open("wb") as file:
        file.truncate(200 * MIB)
    subprocess.run(["mkfs.btrfs", "-q", image], check=True, capture_output=True)
    mounted = subprocess.run(["mount", "-o", "loop", image, folder], capture_output=True, text=True, check=False)
    if mounted.returncode:
        pytest.skip(f"a btrfs can't be mounted here: {mounted.stderr.strip()}")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


def fill(path: Path) -> None:
    """Write until there is no room for another byte."""
    for length in (MIB, 4096, 512):
        with path.open("ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(length))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
    os.sync()


WRITE = """
import sys
from pathlib import Path
from tests.storage_node.test_environments import write_while_full
write_while_full(Path(sys.argv[1]))
"""


def write_while_full(folder: Path) -> None:
    """Write, read and do background work on a device whose file system has no room left."""
    device = make_device(folder / "d")
    operations = [PutObject(hash_of(n), b"/a/%d" % n, 5, b"m" * 100, b"data" * 100) for n in range(500)]
    assert {answer.status for answer in device.apply(operations[:200])} == {Status.APPLIED}
    fill(folder / "filler")
    refused = 0
    for operation in operations[200:]:
        refused += device.apply([operation])[0].status in (Status.FULL, Status.FENCED)
    drive_all(device)
    assert refused
    assert device.read(GetObject(hash_of(5), b"/a/5", True)).status == Status.FOUND
    (folder / "filler").unlink()
    os.sync()
    device.close()
    device = open_device(folder / "d")
    if device.fenced:
        device.release_fence()
    assert device.apply([operations[-1]])[0].status in (Status.APPLIED, Status.NEWER)
    assert device.check() == []
    device.close()


def test_a_full_btrfs_kills_nobody(btrfs: Path) -> None:
    """The process lives, refuses writes, reads on, and takes writes again once there is room."""
    assert not overwrites_in_place(str(btrfs))
    done = subprocess.run([sys.executable, "-c", WRITE, btrfs], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


READ = """
import os, sys, time
from storage_node.wire.operations import GetObject, Status
from storage_node.device.reads.reader import LocalReader
reader = LocalReader(sys.argv[1])
status = Status(reader.read(GetObject(b"h" * 16, b"/a", False)).status)
print(os.getpid(), status.name, reader.problem, flush=True)
sys.stdin.read()
"""


def test_two_processes_with_one_id_are_told_so(memory_path: Path) -> None:
    """In PID namespaces of their own both are number 1: the second does not read the device, and says what to do."""
    namespace = ["unshare", "--pid", "--fork", "--mount-proc"]
    tried = subprocess.run([*namespace, "true"], capture_output=True, text=True, check=False)
    if tried.returncode:
        pytest.skip(f"there can be no PID namespace here: {tried.stderr.strip()}")
    device = make_device(memory_path / "d")
    device.apply([PutObject(b"h" * 16, b"/a", 5, b"", b"data")])
    command = [*namespace, sys.executable, "-c", READ, str(memory_path / "d")]
    readers = []
    try:
        for _ in range(2):
            reader = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
            )
            readers.append(reader)
            assert reader.stdout is not None
            line = reader.stdout.readline()
            while line and not line.startswith("1 "):  # what it logs comes first
                line = reader.stdout.readline()
            if reader is readers[0]:
                assert line.startswith("1 FOUND")
            else:
                assert line.startswith("1 UNREACHABLE another process with the id 1 has it open")
                assert "--pid=host" in line
    finally:
        for reader in readers:
            reader.communicate()
        device.close()
