"""A node's first boot, in a folder. A script stands in for `ringstead`; tests/metal has the real one."""

from __future__ import annotations

import json
import os
from dataclasses import asdict
from pathlib import Path

import pytest

from scheduler.formats.installer_protocol import Caller, Join, Order
from scheduler.metal.installer.first_boot import NODE_FILE, TRY_NEXT, Joiner
from scheduler.metal.installer.node_files import FIRST_BOOT_FILE, FirstBoot

SCRIPT = """#!/bin/sh
cd "${0%/*}"
token=$(cat)
echo "$token: $*" >>commands
case $token in
down) echo "ringstead: 192.0.2.1:6200 does not answer; is that node running?" >&2; exit 1 ;;
spent) printf 'Checking\\nringstead: the token was used\\n' >&2; exit 1 ;;
esac
touch etc/ringstead/node.toml
"""
LEFT = ("var/lib/ringstead/cluster.key", "srv/disk2/index/data", "srv/disk2/lost+found/1", "srv/disk1/device.json")


@pytest.fixture
def root(tmp_path, servers, monkeypatch) -> Path:
    """A system after a power cut in `node join`. It keeps disk1, and has formatted disk2."""
    for name in (*LEFT, "etc/ringstead/other"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    settings = FirstBoot("secret", servers.cluster().servers, servers.ca, ["/srv/disk1"], ["/srv/disk2"])
    (tmp_path / FIRST_BOOT_FILE).write_text(json.dumps(asdict(settings)))
    (tmp_path / "ringstead").write_text(SCRIPT)
    (tmp_path / "ringstead").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(Path, "is_mount", Path.is_dir)
    monkeypatch.setattr(os, "sync", lambda: None)
    return tmp_path


def join(joiner: Joiner, servers, *tokens: str):
    """The call that reports the end."""
    servers.order = Order("1", join=Join(("--zone", "z2"), tokens))
    assert not joiner.call()
    while joiner.session.is_working:
        joiner.session.pause()
    assert not joiner.call()
    return servers.wait(lambda call: call.report.is_ended)


def commands(root: Path) -> list[str]:
    return (root / "commands").read_text().replace(str(root), "").splitlines()


def test_a_system_joins_and_forgets_the_secret(root, servers):
    """Leftovers go, kept disks stay and come first, and the next token is tried if a node is down."""
    last = join(joiner := Joiner(root), servers, "down", "good", "spare")
    assert (servers.calls[0].caller, last.caller, last.report.error) == (Caller.SYSTEM, Caller.NODE, "")
    assert commands(root) == [f"{token}: node join - --zone z2 /srv/disk1 /srv/disk2" for token in ("down", "good")]
    assert [(root / name).exists() for name in LEFT] == [False, False, True, True]
    assert (root / FIRST_BOOT_FILE).exists()
    servers.order = None
    assert joiner.call()
    assert not (root / FIRST_BOOT_FILE).exists()


def test_a_refusal_is_reported_with_the_commands_last_line(root, servers):
    """No further token is tried, and the secret stays."""
    last = join(joiner := Joiner(root), servers, "spent", "good")
    assert (last.caller, last.report.error, len(commands(root))) == (Caller.SYSTEM, "the token was used", 1)
    servers.order = None
    assert not joiner.call()


def test_a_node_is_only_started(root, servers):
    """After a power cut with node.toml nothing is emptied, whatever the order says."""
    (root / NODE_FILE).touch()
    join(Joiner(root), servers, "good")
    assert ({call.caller for call in servers.calls}, commands(root)) == ({Caller.NODE}, [": node start"])
    assert all((root / name).exists() for name in LEFT)


def test_nothing_is_emptied_without_an_order_or_with_a_disk_missing(root, servers):
    """The missing disk is named."""
    assert not (joiner := Joiner(root)).call()
    (root / "srv/disk1").rename(root / "gone")
    assert "/srv/disk1 is not mounted" in join(joiner, servers, "good").report.error
    assert all((root / name).exists() for name in LEFT[:-1])


def test_the_reasons_for_another_token_are_real_lines():
    """`node join` still says what the first boot looks for."""
    folder = Path(__file__).parents[4] / "ringstead/node"
    for words, name in zip(TRY_NEXT, ("protocol.py", "kept_disks.py"), strict=True):
        assert f" {words}" in (folder / name).read_text()
