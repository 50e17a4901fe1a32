"""A copy of a cluster's folder runs beside the original, and neither learns anything from the other."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from ringstead.errors import RingsteadError
from ringstead.one_machine.copies import note_home, settle_in
from ringstead.one_machine.layout import DataDirectory, open_directory
from ringstead.settings.cluster_key import copy_file, is_copy, load_cluster_key, load_wire_key
from tests.conftest import ClusterFactory
from tests.ringstead.one_machine.test_up import swift
from tests.support.cluster import TestCluster


@pytest.fixture
def original(tmp_path: Path) -> DataDirectory:
    """The folder of a cluster that was used once."""
    made = DataDirectory(tmp_path / "original")
    open_directory(made, {"xen": False})
    note_home(made)
    return made


def copy_of(original: DataDirectory, name: str) -> DataDirectory:
    """A copy beside it, as `cp -a` makes it."""
    path = original.path.with_name(name)
    subprocess.run(["cp", "-a", original.path, path], check=True)
    return DataDirectory(path)


def test_a_copy_proves_another_key(original: DataDirectory) -> None:
    """Its own after each copying; what is sealed at rest can be read as before. The original is as it was."""
    copy = copy_of(original, "copy")
    (note,) = settle_in(copy, 0)
    assert f"a copy of {original.path}" in note
    note_home(copy)
    second = copy_of(copy, "second")
    assert settle_in(second, 0)
    assert settle_in(original, 0) == []
    folders = (original, copy, second)
    assert len({load_wire_key(folder.key_file) for folder in folders}) == 3
    assert len({load_cluster_key(folder.key_file) for folder in folders}) == 1
    assert load_wire_key(original.key_file) == load_cluster_key(original.key_file)
    copy_file(copy.key_file).unlink()
    assert settle_in(copy, 0) == []
    assert not is_copy(copy.key_file)


def test_a_folder_that_was_moved_or_restored_is_no_copy(original: DataDirectory) -> None:
    """Under another name with the old one gone, and a backup at the place of what was lost."""
    backup = copy_of(original, "backup")
    moved = DataDirectory(original.path.rename(original.path.with_name("moved")))
    assert settle_in(moved, 0) == []
    restored = DataDirectory(backup.path.rename(original.path))
    assert settle_in(restored, 0) == []


def test_devices_of_the_original_are_not_opened(original: DataDirectory, tmp_path: Path) -> None:
    """A link in the copy that leads out of it stops the start, with the reason."""
    disk = tmp_path / "disk"
    disk.mkdir()
    (original.devices_dir / "z1d1").symlink_to(disk)
    with pytest.raises(RingsteadError, match="which is the original's"):
        settle_in(copy_of(original, "copy"), 0)


@pytest.mark.cluster
def test_a_copy_runs_beside_the_original(make_cluster: ClusterFactory, tmp_path: Path) -> None:
    """What was stored before can be fetched from it; what either stores afterwards the other never has."""
    cluster = make_cluster("--devices-per-zone", "1", "--workers", "1")
    swift(cluster, "PUT", "copied")
    swift(cluster, "PUT", "copied/before", b"content")
    copy = TestCluster(tmp_path / "copy")
    with cluster.suspended():  # cp fails if a file that it has listed is renamed
        subprocess.run(["cp", "-a", cluster.data, copy.data], check=True)
    swift(cluster, "PUT", "copied/original", b"")
    copy.start()
    try:
        assert f"is a copy of {cluster.data}" in copy.output
        assert swift(copy, "GET", "copied/before") == b"content"
        swift(copy, "PUT", "copied/copy", b"")
        assert swift(copy, "GET", "copied") == b"before\ncopy\n"
        assert swift(cluster, "GET", "copied") == b"before\noriginal\n"
        assert not copy.processes("controller")
    finally:
        assert copy.stop() == 0
    assert swift(cluster, "GET", "copied") == b"before\noriginal\n"
