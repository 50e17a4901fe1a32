"""A copy of a cluster's folder runs beside the original, and neither learns anything from the other."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import time
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
import swiftclient

from ringstead.cli import cli
from ringstead.errors import RingsteadError
from ringstead.one_machine.copies import check_node_folder, note_home, promote, settle_in
from ringstead.one_machine.home import Home, home_of, is_copied, write_home
from ringstead.one_machine.http_service import api_url, set_up_api
from ringstead.one_machine.layout import DataDirectory, load_shape, open_directory
from ringstead.one_machine.up import lock
from ringstead.processes.control import ask
from ringstead.settings.cluster_key import is_copy, load_cluster_key, load_wire_key
from ringstead.settings.isolation import DAEMONS_IN_COPY, isolated
from tests.conftest import ClusterFactory
from tests.ringstead.one_machine.test_up import swift
from tests.support.cluster import TestCluster, free_port
from tests.support.command_line import call
from tests.support.rotating_keys import RotatingKeys
from tests.support.waiting import until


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


@pytest.mark.medium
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
    assert promote(copy)
    assert settle_in(copy, 0) == []
    assert not is_copy(copy.key_file)


def test_a_folder_that_was_moved_or_restored_is_no_copy(
    original: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Under another name with the old one gone, and a backup at the place of what was lost, outside a container."""
    machine_id = original.path.with_name("machine-id")
    machine_id.write_text("1")
    monkeypatch.setattr("ringstead.one_machine.home._MACHINE_ID", machine_id)
    monkeypatch.setattr("ringstead.one_machine.home._has_lasting_id", lambda: True)
    note_home(original)
    backup = copy_of(original, "backup")
    moved = DataDirectory(original.path.rename(original.path.with_name("moved")))
    assert settle_in(moved, 0) == []
    assert not promote(moved)
    restored = DataDirectory(backup.path.rename(original.path))
    assert settle_in(restored, 0) == []


LAST = Home("/data", inode=2, birth_ns=5, host_name="a", machine_id="1", lasting_id=True)
IN_CONTAINER = replace(LAST, machine_id="", lasting_id=False)


@pytest.mark.parametrize(
    ("last", "changes", "copied"),
    [
        pytest.param(LAST, {"host_name": "b", "inode": 3}, False, id="rebooted with another name and inode"),
        pytest.param(LAST, {"birth_ns": 6}, False, id="restored in place"),
        pytest.param(LAST, {"birth_ns": 6, "path": "/copy"}, True, id="copied to the root of a volume"),
        pytest.param(LAST, {"birth_ns": 6, "host_name": "b"}, True, id="copied to a clone of the machine"),
        pytest.param(LAST, {"machine_id": "2"}, True, id="snapshot on another machine"),
        pytest.param(LAST, {"machine_id": "2", "lasting_id": False, "path": "/v"}, False, id="put into a container"),
        pytest.param(IN_CONTAINER, {"host_name": "b"}, False, id="new container"),
        pytest.param(IN_CONTAINER, {"host_name": "b", "birth_ns": 6}, True, id="container with a copied volume"),
        pytest.param(IN_CONTAINER, {"birth_ns": 6}, True, id="the same under the same host name"),
        pytest.param(Home("/data"), {"inode": 2, "host_name": "b"}, False, id="put back by `restore`"),
        pytest.param(replace(LAST, birth_ns=0), {"inode": 3, "path": "/copy"}, True, id="no birth times"),
        pytest.param(Home("/data", 2), {"path": "/new", "birth_ns": 5, "host_name": "b"}, False, id="old and moved"),
    ],
)
def test_what_counts_as_a_copy(last: Home, changes: dict[str, Any], copied: bool) -> None:
    """While the original is out of sight. Beside it, even a snapshot is a copy."""
    now = replace(last, **changes)
    assert is_copied(last, now, original_in_sight=False) == copied
    assert is_copied(last, now, original_in_sight=True)


def test_a_copy_at_the_same_path_of_another_machine(original: DataDirectory) -> None:
    """It is a copy until it is promoted, and a restart does not change that."""
    write_home(original, replace(home_of(original), host_name="elsewhere"))
    backup = copy_of(original, "backup")
    shutil.rmtree(original.path)
    backup.path.rename(original.path)
    for _ in range(2):
        assert f"a copy of elsewhere:{original.path}" in settle_in(original, 0)[0]
        note_home(original)
    assert "no longer a copy" in call(cli, ["promote-copy", "--data", str(original.path)]).out
    assert settle_in(original, 0) == []


def test_the_console_of_a_copy_follows_its_port(original: DataDirectory) -> None:
    """It leaves the original's port free, also while the original is stopped."""
    shape = load_shape(original)
    set_up_api(original, False, 1024, shape)
    port = free_port()
    set_up_api(original, True, None, replace(shape, port=port), renumber=True)
    assert int(api_url(original).rpartition(":")[2]) > port


@pytest.mark.medium
def test_no_promotion_beside_the_running_original(original: DataDirectory) -> None:
    """Both would drive the same pools. A rotation since the copy does not hide the original."""
    copy = copy_of(original, "copy")
    settle_in(copy, 0)
    RotatingKeys(load_cluster_key(original.key_file), original.key_file).rotate()
    with lock(original):
        assert "the original still runs" in call(cli, ["promote-copy", "--data", str(copy.path)]).error
    assert is_copy(copy.key_file)


def test_a_copy_of_a_nodes_folder_is_refused(original: DataDirectory) -> None:
    """Commands do not reach the original's nodes from it, until it is promoted."""
    original.member_file.write_text("{}")
    check_node_folder(original)
    copy = copy_of(original, "copy")
    assert "is a copy of the node's folder" in call(cli, ["status", "--data", str(copy.path)]).error
    assert promote(copy)
    check_node_folder(copy)


@pytest.mark.parametrize("is_node", [False, True])
def test_no_single_service_starts_in_a_new_copy(original: DataDirectory, is_node: bool) -> None:
    """It would run with the original's rules and key. After a promotion it starts."""
    if is_node:
        original.member_file.write_text("{}")
    copy = copy_of(original, "copy")
    words = ["serve", "daemons", "--config", str(copy.config_file("daemons"))]
    with patch("ringstead.services.run.run_service", return_value=0) as run:
        assert f"{copy.path} is a copy of" in call(cli, words).error
        assert not run.called
        promote(copy)
        with suppress(SystemExit):
            call(cli, words)
        assert run.called


def test_only_a_copy_is_kept_from_the_network(original: DataDirectory) -> None:
    """Whatever code tries to connect."""
    copy = copy_of(original, "copy")
    settle_in(copy, 0)
    with socket.create_server(("127.0.0.1", 0)) as server:
        with isolated(copy.key_file), pytest.raises(PermissionError, match="is a copy"):
            socket.create_connection(server.getsockname())
        with isolated(original.key_file):
            socket.create_connection(server.getsockname()).close()


def test_devices_of_the_original_are_not_opened(original: DataDirectory, tmp_path: Path) -> None:
    """A link in the copy that leads out of it stops the start, with the reason."""
    disk = tmp_path / "disk"
    disk.mkdir()
    (original.devices_dir / "z1d1").symlink_to(disk)
    with pytest.raises(RingsteadError, match="which is the original's"):
        settle_in(copy_of(original, "copy"), 0)


@pytest.mark.cluster
def test_a_copy_runs_beside_the_original(make_cluster: ClusterFactory, tmp_path: Path) -> None:
    """What was stored before can be fetched from it; what either stores afterwards the other never has.

    That includes an object past its time. The copy runs only the daemons that repair, and calls no webhook.
    """
    cluster = make_cluster("--devices-per-zone", "1", "--workers", "1")
    swift(cluster, "PUT", "copied")
    swift(cluster, "PUT", "copied/before", b"content")
    swift(cluster, "PUT", "due")
    url, token = cluster.log_in()
    due_s = int(time.time()) + 3
    with closing(swiftclient.Connection(preauthurl=url, preauthtoken=token)) as client:
        client.put_object("due", "contract", b"signed", headers={"X-Delete-At": str(due_s)})
    copy = TestCluster(tmp_path / "copy")
    with cluster.suspended():  # cp fails if a file that it has listed is renamed
        subprocess.run(["cp", "-a", cluster.data, copy.data], check=True)
    swift(cluster, "PUT", "copied/original", b"")
    until(lambda: time.time() > due_s, "the object is past its time")
    copy.start()
    try:
        assert f"is a copy of {cluster.data}" in copy.output
        assert swift(copy, "GET", "copied/before") == b"content"
        swift(copy, "PUT", "copied/copy", b"")
        assert swift(copy, "GET", "copied") == b"before\ncopy\n"
        assert swift(cluster, "GET", "copied") == b"before\noriginal\n"
        assert not copy.processes("controller")
        assert swift(copy, "GET", "due/contract") == b"signed"
        data = ["--data", str(copy.data)]
        status = json.loads(call(cli, ["status", "--json", *data]).out)
        assert (status["is_copy"], status["daemons"].keys()) == (True, DAEMONS_IN_COPY)
        assert "this cluster is a copy" in call(cli, ["status", *data]).out
        with socket.create_server(("127.0.0.1", 0)) as webhook:
            call(cli, ["notify", "add", "hook", f"http://127.0.0.1:{webhook.getsockname()[1]}", *data])
            assert "is a copy" in call(cli, ["notify", "test", "hook", *data]).error
            pager = ["notify", "alerts", "add", "pager", f"http://127.0.0.1:{webhook.getsockname()[1]}", *data]
            assert "is a copy" in call(cli, pager).error
        assert "known" not in ask(copy.data / "run/daemons.control", "alerts")
        assert "known" in ask(cluster.data / "run/daemons.control", "alerts")
    finally:
        assert copy.stop() == 0
    assert swift(cluster, "GET", "copied") == b"before\noriginal\n"
