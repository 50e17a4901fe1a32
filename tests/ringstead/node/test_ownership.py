"""Preparing a host's folder again changes only the files that need it."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from ringstead.node.compute import FOLDER_MODE, HostCheck
from scheduler.libvirt.agent.storage.label import LABEL

COPY = "disks/ring/a/0.data"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A host's folder with a copy of a ring disk, a local disk, and the disk service's own file."""
    for name in (COPY, f"disks/{LABEL}", "disks/layers/a", "ring/config"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    tmp_path.chmod(FOLDER_MODE)
    return tmp_path


def touched(folder: Path, user: int, group: int) -> set[str]:
    """Prepare the folder, and return the names whose ctime has changed."""
    before = {path: path.lstat().st_ctime_ns for path in (folder, *folder.rglob("*"))}
    with open(os.open(folder, os.O_TMPFILE | os.O_WRONLY), "wb") as clock:
        while os.fstat(clock.fileno()).st_ctime_ns <= max(before.values()):  # the kernel's clock has coarse ticks
            os.utime(clock.fileno())
    HostCheck("kvm", "", folder, (), user, group).make_folder()
    return {str(path.relative_to(folder)) for path, then in before.items() if path.lstat().st_ctime_ns != then}


def test_a_folder_that_is_right_keeps_every_ctime(folder: Path) -> None:
    """A new ctime would take the vote from the host's copies."""
    assert touched(folder, os.getuid(), os.getgid()) == set()


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_copies_change_only_for_another_user(folder: Path) -> None:
    """QEMU's group never opens them."""
    changed = touched(folder, 0, 64055)
    assert {name for name in changed if "ring/" in f"{name}/"} == {"ring", "ring/config"}
    assert (folder / "disks/layers/a").stat().st_gid == 64055
    assert COPY in touched(folder, 64900, 64055)
    assert {path.stat().st_uid for path in folder.rglob("*")} == {64900}
