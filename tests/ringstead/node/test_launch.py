"""What `node restart` checks first, and how long it waits."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from ringstead.errors import ConfigError, ServiceFailed
from ringstead.node import launch
from ringstead.node.settings import load_settings
from ringstead.node.state import Node
from ringstead.settings.cluster_key import make_cluster_key
from tests.ringstead.node.test_controller_choice import cluster

ROOT = Path(__file__).parents[3]


@pytest.fixture
def node(tmp_path: Path) -> Node:
    file = tmp_path / "node.toml"
    file.write_text(f'state_dir = "{tmp_path}"\n')
    made = Node(load_settings(file), cluster(1).members[0])
    make_cluster_key(made.directory.key_file)
    return made


def test_a_restart_needs_usable_key_files(node: Node) -> None:
    launch.check_readable(node)
    keys = node.directory.key_file.with_name("master.keys")
    keys.write_text("00" * 32)
    keys.chmod(0o644)
    with pytest.raises(ConfigError, match=r"was not restarted.*master\.keys: others may read it"):
        launch.check_readable(node)
    keys.chmod(0o600)
    launch.check_readable(node)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_root_checks_as_the_user_of_the_node(node: Node) -> None:
    """That user may not enter the test's folder."""
    os.chown(node.directory.key_file, 65534, 65534)
    node.settings.file.chmod(0o600)
    folder = Path.cwd()
    with pytest.raises(ConfigError, match=r"was not restarted.*node\.toml"):
        launch.check_readable(node)
    assert (os.geteuid(), Path.cwd()) == (0, folder)


def test_a_supervisor_that_never_gets_ready_is_not_awaited_for_ever(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launch, "ask", lambda *_, **__: {"pid": os.getpid(), "ready": False})
    monkeypatch.setattr(launch, "_POLL_S", 0.0)
    monkeypatch.setattr(launch, "_IN_PLACE_S_MAX", 0.0)
    with pytest.raises(ServiceFailed, match="not ready after 0 s"):
        launch.restart_in_place(node)


@pytest.mark.parametrize(("code", "falls_back"), [(0, False), (1, True), (2, False)])
def test_the_package_leaves_a_node_running_that_refuses_to_restart(code: int, falls_back: bool) -> None:
    """A restart by systemd would end a disk service that still has its keys."""
    text = (ROOT / "packaging/deb/postinst").read_text()
    last_steps = text[text.index("env -u RINGSTEAD_NODE") :].partition("\n}")[0]
    script = f"set -e; env() {{ return {code}; }}; restart_host() {{ {last_steps}\n}}; restart_host || echo systemd"
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True)
    assert bool(done.stdout) == falls_back
