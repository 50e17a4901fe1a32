"""Adopted files in a directory storage, with an agent that dies at any system call."""

from __future__ import annotations

import os
import random
import struct
from contextlib import suppress
from pathlib import Path

import pytest

from scheduler.libvirt.agent.storage import links
from scheduler.libvirt.agent.storage.folder import Folder, label
from scheduler.libvirt.model import Disk

HEADER = struct.pack(">4sIQ8xQ", b"QFI\xfb", 3, 0, 1 << 20).ljust(512, b"\0")


class Died(BaseException):
    """Nothing catches it."""


def act(path: Path, verb: str, file: Path) -> None:
    """As an agent that has just started. The disk's id is the file's name."""
    folder = Folder(path, "sr", "host")
    with folder.locked():
        entry = folder.find(file.name)
        if verb == "adopt" and entry is None:
            links.link(folder, Disk(file.name, "c", file.name, "sr", file.name, links.size_of(file)), file)
        elif verb == "disown" and entry is not None:
            assert links.unlink(folder, file.name)
        elif verb == "delete" and entry is not None:
            folder.commit(removed=[file.name])


@pytest.mark.parametrize("seed", range(5))
def test_a_file_is_deleted_only_with_its_disk(seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Adopting and disowning never lose it, and a repetition finishes each verb."""
    chance, storage, calls_left = random.Random(seed), tmp_path / "storage", [-1]
    storage.mkdir()
    label(storage, "sr")

    def mortal(function):
        def call(*arguments, **keywords):
            calls_left[0] -= 1
            if calls_left[0] == 0:
                raise Died
            return function(*arguments, **keywords)

        return call

    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    for name in ("fsync", "unlink", "rename", "replace", "symlink", "pwrite"):
        monkeypatch.setattr(os, name, mortal(getattr(os, name)))
    files, adopted = (tmp_path.resolve() / "outside", storage.resolve() / "inside"), set()
    for _ in range(60):
        verb, file = chance.choice(("adopt", "adopt", "disown", "delete")), chance.choice(files)
        for each in files:
            if not each.exists():
                each.write_bytes(HEADER)
        for calls_left[0] in (chance.randint(1, 10), chance.randint(1, 10), -1):
            with suppress(Died):
                act(storage, verb, file)
        lost = {file} & adopted if verb == "delete" else set()
        adopted = adopted | {file} if verb == "adopt" else adopted - {file}
        assert {each for each in files if not each.exists()} == lost
        with (folder := Folder(storage, "sr", "host")).locked():
            assert {(folder.layers / entry.top).resolve() for entry in folder.entries().values()} == adopted
