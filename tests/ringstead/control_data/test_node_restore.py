"""The steps of `node restore` on one machine, without a running cluster."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from ringstead.control_data import backup as collecting
from ringstead.control_data import node_restore
from ringstead.control_data.archive import Backup, Places
from ringstead.control_data.replication import read_marker
from ringstead.control_data.saved_nodes import SavedNode
from ringstead.errors import UsageError
from ringstead.node import creation, own_files
from ringstead.node.record import Place
from ringstead.node.state import Node
from storage_node.device.files.disk import RealDisk
from storage_node.device.files.identity import read_filling
from storage_node.wire.remembered import is_replacement


class Lost:
    """A node that was founded, backed up, and has lost everything."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch, **controller: str) -> None:
        self.file, self.disk = folder / "node.toml", folder / "disk"
        monkeypatch.setenv("RINGSTEAD_NODE", str(self.file))
        monkeypatch.setattr(creation, "check_port", lambda *_: None)
        self.disk.mkdir()
        request = creation.Request(
            self.file, Place("127.0.0.1", 6200, 1, 1), [self.disk], True, {"controller": controller}
        )
        node, _ = creation.found(request, 1, 6)
        node.keys.begin_list()
        node.keys.change(lambda known: known.with_nodes(known.nodes.closed()))
        state, proxy = node.directory, node.proxy()
        files = collecting._files(state.path, [self.file], [proxy], state.devices_dir)
        with closing(sqlite3.connect(":memory:")) as database:
            database.execute("CREATE TABLE saved (id)")
            image = database.serialize()
        places = Places(state.path, state.config_file("proxy-1"), state.key_file, None)
        self.backup = Backup(0, proxy.node, places, files, (), image)
        self.saved = SavedNode(node.member, own_files.loads(own_files.dumps([own_files.describe(node)]))[0])
        self.database = state.path / "scheduler/controller.db"
        self.identity = node.tls.identity.read_bytes()
        self.file.unlink()
        shutil.rmtree(state.path)
        shutil.rmtree(self.disk)

    def restore(self, step_count: int | None = None) -> list[str]:
        """Plan, and run that many steps. Returns the verbs of the plan."""
        node = node_restore.node_of(self.saved, self.file)
        steps = node_restore.node_steps(self.backup, self.saved, node, {}, allow_folders=False)
        for step in steps[:step_count]:
            step.action()
        return [step.verb for step in steps]


@pytest.mark.parametrize("step_count", range(5))
def test_it_can_be_repeated_after_any_step(tmp_path, monkeypatch, step_count):
    """The machine is a node only after the last one. Its blank disk is a replacement, and its controller stands by."""
    lost = Lost(tmp_path, monkeypatch)
    assert lost.restore(step_count) == ["add", "format", "add", "add"]
    assert lost.file.exists() == (step_count == 4)
    lost.restore()
    assert lost.restore() == ["keep"]
    assert Node.load(lost.file).disk_paths() == {"disk-0": lost.disk}
    assert is_replacement(read_filling(RealDisk(), str(lost.disk)))
    assert (read_marker(lost.database).standby, lost.database.exists()) == (True, False)


def test_the_node_gets_a_new_key_and_opens_the_list(tmp_path, monkeypatch):
    """No backup has its former key, not even by a link. A key that is left in the folder is not used."""
    lost = Lost(tmp_path, monkeypatch)
    assert not [one.path for one in lost.backup.files if lost.identity in one.data]
    key_file = lost.backup.places.key_file
    key_file.parent.mkdir()
    (identity := key_file.with_name("identity.pem")).write_bytes(lost.identity)
    (link := tmp_path / "link.pem").symlink_to(identity)
    assert own_files.without_identity([identity, link], [key_file]) == []
    lost.restore()
    known = Node.load(lost.file).keys.read()
    assert identity.read_bytes() != lost.identity
    assert (known.nodes.is_reopened, known.is_listed, known.nodes.entries[1].serial) == (True, True, 2)


def test_a_database_that_exists_is_never_replaced(tmp_path, monkeypatch):
    """Without failover the backup's is installed, but only once."""
    lost = Lost(tmp_path, monkeypatch, failover="off")
    lost.restore()
    with closing(sqlite3.connect(lost.database)) as database:
        database.execute("ALTER TABLE saved RENAME TO later")
    assert lost.restore() == ["keep", "keep"]
    with closing(sqlite3.connect(lost.database)) as database:
        assert database.execute("SELECT name FROM sqlite_master").fetchall() == [("later",)]


def test_a_folder_with_files_is_not_formatted(tmp_path, monkeypatch):
    """Nothing else is written either."""
    lost = Lost(tmp_path, monkeypatch)
    lost.disk.mkdir()
    (lost.disk / "photos").touch()
    with pytest.raises(UsageError, match="is not empty and holds no device"):
        lost.restore()
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["disk", "photos"]
