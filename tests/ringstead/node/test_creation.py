"""Making a node: what is refused, what is written, and what it then serves."""

from __future__ import annotations

import json
import os
import socket
import ssl
import subprocess
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trio

from ringstead.cli import cli
from ringstead.errors import RingsteadError, UsageError
from ringstead.node.certificates import Authority, issue_date
from ringstead.node.compute import _missing_packages
from ringstead.node.disks import check_mount, parse_mounts
from ringstead.node.location import node_file
from ringstead.node.protocol import ask_with_token
from ringstead.node.run import renew_certificates
from ringstead.node.settings import inheritable, settings_of
from ringstead.node.state import Node
from ringstead.node.tokens import Token
from ringstead.one_machine.layout import DataDirectory, open_directory
from ringstead.rings.in_force import load_generations, load_ring
from ringstead.settings.cluster_key import load_cluster_key
from tests.support.command_line import Answer, call

ADDRESS = f"127.77.{os.getpid() % 250}.{os.getpid() // 250 % 250 + 1}"
"""Of this process alone, so the ports are free."""
MOUNTS = parse_mounts(
    "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n"
    "2 1 8:16 / /srv/my\\040disk rw shared:1 - xfs /dev/sdb rw\n"
    "3 1 8:16 /part /srv/bound rw - xfs /dev/sdb rw\n"
    "4 1 0:50 / /srv/nas rw - autofs systemd-1 rw\n"
    "5 4 0:51 / /srv/nas rw - nfs4 nas:/export rw\n"
    "6 1 0:52 / /srv/ssh rw - fuse.sshfs host: rw\n"
    "7 1 0:53 / /srv/ram rw - tmpfs tmpfs rw\n"
)
NEEDS_PACKAGES = pytest.mark.skipif(
    bool(_missing_packages(is_xen=False, has_networks=True)), reason="a compute host's packages are missing"
)


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """An empty machine with a folder `disk`."""
    monkeypatch.setenv("RINGSTEAD_NODE", str(tmp_path / "etc" / "node.toml"))
    monkeypatch.delenv("RINGSTEAD_DATA", raising=False)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "disk").mkdir()


def init(words: str) -> Answer:
    return call(cli, f"node init --address {ADDRESS} --zone z1 --port 6480 --no-start {words}".split())


@pytest.mark.parametrize(
    ("path", "allow_folders", "reason"),
    [
        ("/srv/unmounted", False, "no disk is mounted"),
        ("/srv/bound", False, "one file system"),
        ("/srv/ram", False, "in memory"),
        ("/srv/nas/folder", True, "nfs4"),
        ("/srv/ssh", True, "fuse.sshfs"),
        ("/srv/my disk/inside", True, "overlaps"),
    ],
)
def test_unfit_mounts_are_refused(path: str, allow_folders: bool, reason: str) -> None:
    """Each with its reason, beside a disk that is accepted."""
    check_mount(Path("/srv/my disk"), [], MOUNTS, allow_folders=False)
    with pytest.raises(UsageError, match=reason):
        check_mount(Path(path), [Path("/srv/my disk")], MOUNTS, allow_folders=allow_folders)


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("", "at least one DISK"),
        ("missing", "not a folder"),
        ("disk disk", "overlaps"),
        ("disk used", "not empty"),
        ("disk --state disk/state", "can't be on the disk"),
        ("disk --zone rack1", "write z1"),
        ("disk --address example.com", "not an IP address"),
        ("disk --address 0.0.0.0", "other nodes can reach"),
        ("disk --port 6201", "must all differ"),
        ("disk --workers 99", "above the maximum"),
        ("disk --hostname https://a", "neither a host name"),
        ("disk --set proxy.writer=7", "assigned by the node"),
        ("disk --set proxy.s3_regoin=x", "did you mean 's3_region'"),
        ("disk --set proxy.tls_certificate_file=missing.pem", "missing.pem"),
        ("disk --bridge br0", "add --compute"),
        ("disk --compute --bridge a/b", "not a bridge name"),
        pytest.param("disk --compute --bridge rs-missing0", "no bridge rs-missing0", marks=NEEDS_PACKAGES),
        ("disk --compute --set compute.zone=2", "assigned by the node"),
        ("disk --compute --port 6300", "needs the port 6300"),
        pytest.param(
            "disk --compute --set compute.libvirt_uri=qemu+unix:///system?socket=missing",
            "libvirt does not answer",
            marks=NEEDS_PACKAGES,
        ),
        ("--from used", "holds no cluster"),
    ],
)
def test_a_refused_init_leaves_nothing(words: str, reason: str, tmp_path: Path) -> None:
    """It says why, and writes no file."""
    (tmp_path / "used" / "photos").mkdir(parents=True)
    before = set(tmp_path.rglob("*"))
    assert reason in init(f"--allow-folders {words}").error
    assert set(tmp_path.rglob("*")) == before


@pytest.mark.parametrize("address", ["192.0.2.11", "2001:db8::11"])
def test_tokens_survive_copying_and_typing_errors_are_named(address: str) -> None:
    """Case and line breaks don't matter; a missing or wrong letter is found."""
    token = Token(address, 6200, bytes(range(20)), bytes(16))
    text = token.text()
    assert Token.parse(f" {text[:30].upper()}\r\n{text[30:]}\n") == token
    for wrong in (text[:-3], text.replace("a", "b", 1), "rs1", "rs1ä"):
        with pytest.raises(UsageError, match="incomplete or mistyped"):
            Token.parse(wrong)


def test_settings_reach_the_services_however_the_file_is_saved() -> None:
    """A table in UTF-16 with CRLF applies to every worker, and each process has a writer number of its own."""
    assert init("--allow-folders disk --workers 28").code == 0
    assert "is a node already" in init("--allow-folders disk").error
    text = node_file().read_text().replace("[proxy]", '[proxy]\ns3_region = "eu-1"')
    node_file().write_text(text, encoding="utf-16", newline="\r\n")
    node = Node.load(node_file())
    assert node.proxy(27).s3_region == "eu-1"
    assert len({node.writer("agent"), *(each.writer for each in node.services() if hasattr(each, "writer"))}) == 32
    assert "good settings" in call(cli, ["config", "check", str(node_file())]).out


@pytest.mark.parametrize("days_ahead", [400, 2, -31, -400])
def test_a_certificate_is_dated_only_by_the_time_that_a_majority_agrees_on(days_ahead: int) -> None:
    """A start keeps the dates. One that is old, or that a wrong clock has dated, is replaced once that time is known."""
    init("--allow-folders disk")
    node, agreed = Node.load(node_file()), datetime(2031, 1, 1, tzinfo=UTC)
    agreed_us = int(agreed.timestamp() * 1e6)
    node.write_certificates(agreed + timedelta(days=days_ahead))
    assert not renew_certificates(node, None)
    assert renew_certificates(node, agreed_us)
    node.write_certificates()
    assert issue_date(node.tls) == agreed
    assert not renew_certificates(node, agreed_us + 29 * 86_400_000_000)


def test_the_printed_commands_suit_a_container() -> None:
    """Where something else runs the first node, the next ones don't start themselves either."""
    assert "--zone z2 --no-start DISK" in init("--allow-folders disk").out


def test_the_controllers_settings_are_passed_on() -> None:
    """A second controller gets the same database and policy, but not the first one's files and addresses."""

    def passed_on(**table: object) -> object:
        return inheritable(settings_of(node_file(), {"controller": table}))["controller"]

    shared = {"database": "postgresql+psycopg://ringstead@db.example/cloud", "vcpu_ratio": 2.0}
    assert passed_on(**shared, console_address=ADDRESS, simulator="http://127.0.0.1:1", data_dir="db") == shared
    assert passed_on(database="sqlite:////srv/cloud.db") == {}


def test_conversion_moves_no_partition_and_can_be_repeated(tmp_path: Path) -> None:
    """Devices get the machine's address and zone, and edited settings and plain HTTP stay."""
    directory = DataDirectory(tmp_path / "data")
    open_directory(directory, {"devices_per_zone": 1, "host": "0.0.0.0", "xen": False})
    before = load_ring(directory.ring_file)
    with directory.config_file("proxy-1").open("a") as file:
        file.write('s3_region = "eu-1"\n')
    assert "z1d1 is missing" in init("--from data").error
    for device in before.disks:
        (directory.devices_dir / device.name).mkdir()
    for _ in range(2):
        node_file().unlink(missing_ok=True)
        assert init("--from data").code == 0
    (ring,) = load_generations(directory.ring_file).rings
    assert (ring.table == before.table).all()
    assert {(device.node, device.zone) for device in ring.disks} == {(ADDRESS, 1)}
    proxy = Node.load(node_file()).proxy(1)
    assert (proxy.s3_region, proxy.plain_http_networks) == ("eu-1", ("0.0.0.0/0", "::/0"))
    assert "belongs to a node" in call(cli, ["up", "--data", "data"]).error


@pytest.mark.cluster
def test_a_node_tells_systemd_and_speaks_tls_at_every_port() -> None:
    """After READY=1 any node's CA verifies it strictly, commands find it, and its agent answers members and tokens only."""
    made = json.loads(init("--allow-folders disk --workers 1 --no-controller --json").out)
    token, ringstead = Token.parse(made["tokens"][0]), [sys.executable, "-m", "ringstead"]
    authority = Authority(load_cluster_key(Path(made["state"]) / "cluster.key"))
    context = ssl.create_default_context(cadata=authority.certificate())
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0ringstead-test-{ADDRESS}")
        systemd.settimeout(300)
        process = subprocess.Popen(
            [*ringstead, "node", "run"], env={**os.environ, "NOTIFY_SOCKET": f"@ringstead-test-{ADDRESS}"}
        )
        try:
            assert systemd.recv(100) == b"READY=1"
            for port in (6200, 6201, 6480, 6481):
                with context.wrap_socket(socket.create_connection((ADDRESS, port)), server_hostname=ADDRESS) as tls:
                    assert tls.version() == "TLSv1.3"
            assert f"https://{ADDRESS}:6480" in call(cli, ["status"]).out
            assert "admin" in call(cli, ["user", "list"]).out
            openrc = call(cli, ["user", "openrc"]).out
            assert f"https://{ADDRESS}:6481" in openrc
            Path(made["state"], "credentials.env").unlink()  # as on a node that has joined
            assert call(cli, ["user", "openrc"]).out == openrc
            assert json.loads(call(cli, ["node", "list", "--json"]).out)["nodes"][0]["node"] == "n1"
            with pytest.raises(RingsteadError, match="not the node that issued"):
                trio.run(ask_with_token, replace(token, pin=bytes(20)), {"do": "settings"})
            with pytest.raises(RingsteadError, match="does not answer that request"):
                trio.run(ask_with_token, token, {"do": "report", "proof": bytes(32)})
        finally:
            process.terminate()
            code = process.wait()
    assert code == 0
