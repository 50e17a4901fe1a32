"""How the program in a file reader finds file systems and paths. Folders of this machine stand in for mounts."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from scheduler.backup_files.guest import files
from scheduler.backup_files.guest.__main__ import answer
from scheduler.backup_files.guest.file_systems import FileSystem, _with_btrfs_joined


def mounted(folder: Path) -> FileSystem:
    (folder / "etc").mkdir(parents=True)
    (folder / "etc/hosts").touch()
    made = FileSystem(folder.name, "", 0, 1)
    made.problem = ""
    made._folder = str(folder)
    return made


@pytest.mark.parametrize("code", [errno.EIO, errno.EUCLEAN, errno.EBADMSG])
def test_damage_is_not_taken_for_absence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    """Nor does a short path lead to the other file system that has it."""
    found = {name: mounted(tmp_path / name) for name in ("disk1", "disk2")}
    real_lstat = os.lstat

    def lstat(path: str, **options: int) -> os.stat_result:
        if path == f"{tmp_path}/disk1/etc":
            raise OSError(code, os.strerror(code))
        return real_lstat(path, **options)

    monkeypatch.setattr(os, "lstat", lstat)
    for path in ("/disk1/etc/hosts", "/etc/hosts"):
        reply, _ = answer(found, {"path": path})
        assert f"it can't be read ({os.strerror(code)})" in reply["problem"]
        assert not reply.get("is_missing")
    for path in ("/disk2/etc/none", "/disk2/etc/hosts/below"):
        with pytest.raises(files.NoSuchPath):
            files.locate(found, path)


@pytest.mark.parametrize(
    ("device_uuids", "further_counts", "is_readable"),
    [("ab", [1], True), ("aa", [0, 0], True), ("aab", [0, 0, 0], False)],
)
def test_only_different_devices_form_one_btrfs(device_uuids: str, further_counts: list[int], is_readable: bool) -> None:
    """A copy of a device is listed by itself."""
    devices = [FileSystem(f"disk{number}", "", 0, number) for number in range(1, len(device_uuids) + 1)]
    for each, device_uuid in zip(devices, device_uuids, strict=True):
        vars(each).update(kind="btrfs", uuid="same", device_uuid=device_uuid, problem="")
    joined = _with_btrfs_joined(devices)
    assert [len(each.further) for each in joined] == further_counts
    assert {not each.problem for each in joined} == {is_readable}
