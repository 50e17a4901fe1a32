"""The beginnings of file systems, judged by Linux's own tools."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path
from uuid import UUID

import pytest

from scheduler.images.formatted import ext4_start, swap_start

KEY = UUID("5d0c7a52-8f0e-4b1c-9d57-3a6e1f2b4c68")
pytestmark = pytest.mark.slow


def disk(folder: Path, start: bytes, size_bytes: int) -> Path:
    with (folder / "disk").open("wb") as file:
        file.write(start)
        file.truncate(size_bytes)
    return folder / "disk"


def run(program: str, *words: object) -> str:
    if (path := shutil.which(program, path="/usr/sbin:/sbin:/usr/bin")) is None:
        pytest.skip(f"needs {program}")
    done = subprocess.run([path, *map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("gib", [1, 17, 2040])
def test_e2fsck_finds_no_fault(tmp_path: Path, gib: int) -> None:
    """It asks no question, and blkid finds the label by which cloud-init looks for the disk."""
    start = ext4_start(gib << 30, "ephemeral0", KEY)
    assert len(start) < 3 << 20
    path = disk(tmp_path, start, gib << 30)
    assert "?" not in run("e2fsck", "-fn", path)
    assert {"TYPE=ext4", "LABEL=ephemeral0", f"UUID={KEY}"} <= {*run("blkid", "-p", "-o", "export", path).split()}


def test_the_file_system_can_grow(tmp_path: Path) -> None:
    """As after a resize to a flavor with a larger ephemeral disk."""
    path = disk(tmp_path, ext4_start(1 << 30, "ephemeral0", KEY), 20 << 30)
    run("resize2fs", "-f", path)
    assert f"/{20 << 18} blocks" in run("e2fsck", "-fn", path)


def test_a_swap_area_is_that_of_mkswap(tmp_path: Path) -> None:
    """Byte for byte."""
    path = disk(tmp_path, b"", 5 << 20)
    run("mkswap", "--pagesize", 4096, "--label", "swap0", "--uuid", KEY, path)
    assert path.read_bytes() == swap_start(5 << 20, "swap0", KEY).ljust(5 << 20, b"\0")
