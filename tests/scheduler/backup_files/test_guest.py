"""How the program in a file reader finds file systems and paths. Folders of this machine stand in for mounts."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from scheduler.backup_files.guest import files
from scheduler.backup_files.guest.__main__ import answer
from scheduler.backup_files.guest.file_systems import FileSystem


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
