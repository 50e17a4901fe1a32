"""Config drives in pools, read by sfdisk, blkid, bsdtar and cloud-init.

`.ci/install` unpacks Debian's cloud-init and python3-configobj into build/cloud-init.
Installing cloud-init would configure this machine at its next boot.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from ipaddress import ip_address, ip_interface
from pathlib import Path
from typing import Any

import pytest

from scheduler.errors import ErrorKind, ServiceError
from scheduler.first_boot import keys
from scheduler.first_boot.drive import config_drive
from scheduler.first_boot.guest import Guest, GuestAddress, GuestInterface
from scheduler.first_boot.servers import FirstBoot
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.requests import guests, servers
from tests.scheduler.served import served_cloud
from tests.support.guest import built

KEY, OTHER_KEY = (keys.generate(comment)[0].line for comment in ("zoë: #1 🔑", "bob"))
CLOUD_INIT = built("cloud-init") / "usr/lib/python3/dist-packages"
needs_cloud_init = pytest.mark.skipif(not CLOUD_INIT.exists(), reason="cloud-init is not unpacked: run `.ci/install`")


def run(program: str, *words: object, given: bytes = b"") -> str:
    """What a program prints; skips the test where it is not installed."""
    path = shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin:/sbin")
    if path is None:
        pytest.skip(f"{program} is not installed")
    done = subprocess.run([path, *map(str, words)], input=given, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout.decode()


def read_with_cloud_init(drive: bytes, folder: Path) -> list[Any]:
    """What NoCloud and what ConfigDrive find on it."""
    (disk := folder / "drive.raw").write_bytes(drive)
    found = {}
    for partition in json.loads(run("sfdisk", "--json", disk))["partitiontable"]["partitions"]:
        start, size = 512 * partition["start"], 512 * partition["size"]
        label = run("blkid", "-p", "-O", start, "-S", size, "-s", "LABEL", "-o", "value", disk).strip()
        (files := folder / label).mkdir()
        run("bsdtar", "-xC", files, "-f", "-", given=drive[start : start + size])
        script = Path(__file__).with_name("read_with_cloud_init.py")
        found[label] = json.loads(run(sys.executable, script, CLOUD_INIT, label, files))
    return [found["cidata"], found["config-2"]]


@pytest.mark.medium
@needs_cloud_init
async def test_cloud_init_reads_the_drive_in_the_pool(tmp_path: Path) -> None:
    """Both data sources find the host name, each key once, the user data and the VM's NIC."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.ask(guests.CreateKeyPair("zoe", "demo", KEY))
        user_data = "#cloud-config\r\npackages: [nginx]\r\n".encode("utf-16")
        await cloud.create("Web 1", first_boot=FirstBoot("", ("zoe",), (OTHER_KEY, KEY), user_data))
        drive, server = cloud.disk("Web 1 config drive"), await cloud.server("Web 1")
        macs = [vif["MAC"] for vif in cloud.sim.rows("VIF")]
    for found in read_with_cloud_init(drive, tmp_path):
        assert "iface eth0 inet dhcp" in found.pop("interfaces")
        assert found == {
            "id": server.record.id,
            "hostname": "web-1",
            "keys": [KEY, OTHER_KEY],
            "config": {"packages": ["nginx"]},
            "macs": macs,
        }


@pytest.mark.medium
@needs_cloud_init
def test_cloud_init_renders_static_addresses(tmp_path: Path) -> None:
    """IPv4 and IPv6 on several NICs, one default route for each family, and words that YAML would take for other types."""

    def address(own: str, gateway: str) -> GuestAddress:
        return GuestAddress(ip_interface(own), ip_address(gateway))

    both = (address("10.1.0.5/24", "10.1.0.1"), address("fd00::5/64", "fd00::1"))
    nics = (
        GuestInterface("12:34:56:12:34:56", both, (ip_address("10.1.0.53"),), mtu=1400),
        GuestInterface("02:00:00:00:00:02", (address("10.2.0.5/16", "10.2.0.1"),)),
    )
    for found in read_with_cloud_init(config_drive(Guest("1", "no", interfaces=nics)).content, tmp_path):
        assert (found["id"], found["hostname"], found["macs"]) == ("1", "no", [nic.mac for nic in nics])
        for wanted in ("10.1.0.5/24", "10.1.0.1", "fd00::5/64", "fd00::1", "10.1.0.53", "mtu 1400", "10.2.0.5/16"):
            assert wanted in found["interfaces"]
        assert "10.2.0.1" not in found["interfaces"]


def test_cloudbase_init_finds_both_layouts(tmp_path: Path) -> None:
    """It unpacks the first partition with an ISO signature, whatever its label, and reads its service's files from that."""
    drive = config_drive(Guest("id", "host", user_data=b"#ps1\n")).content
    (disk := tmp_path / "drive.raw").write_bytes(drive)
    starts = [512 * each["start"] for each in json.loads(run("sfdisk", "--json", disk))["partitiontable"]["partitions"]]
    first = next(drive[at:] for at in starts if drive.startswith(b"CD001", at + 0x8001))
    run("bsdtar", "-xC", tmp_path, "-f", "-", given=first[: 2048 * int.from_bytes(first[0x8050:0x8052], "little")])
    assert json.loads((tmp_path / "openstack/latest/meta_data.json").read_text())["hostname"] == "host"
    assert "local-hostname: host" in (tmp_path / "meta-data").read_text()
    assert (tmp_path / "openstack/latest/user_data").read_text() == (tmp_path / "user-data").read_text() == "#ps1\n"


def test_the_largest_drive_fits() -> None:
    """With everything at its limit, in characters that YAML or JSON make longer."""
    for character in 'Ж"':
        text = character * (254 // len(character.encode()))
        guest = Guest(
            "id", "host", (text * 4,) * 64, bytes(64 << 10), metadata={f"{n}{text}": text for n in range(128)}
        )
        assert config_drive(guest).size_bytes == 4 << 20


@pytest.mark.medium
async def test_the_drive_goes_with_its_server(tmp_path: Path) -> None:
    """Through a revert and a move to another pool, and away with it; a server that is told nothing has none."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.create("plain")
        await cloud.create("web", first_boot=FirstBoot(user_data=b"#!/bin/sh\necho hunter2\n"))
        assert not cloud.rows("VDI", "plain config drive")
        assert "hunter2" not in repr(await cloud.server("web"))
        await cloud.do(servers.SnapshotServer("web", "demo", "before"))
        await cloud.do(servers.RevertServer("web", "demo", "before"))
        await cloud.do(servers.MigrateServer("web", "demo", zone="z2"))
        assert b"hunter2" in cloud.disk("web config drive")
        assert await cloud.differences() == []
        await cloud.do(servers.DeleteServer("web", "demo"))
        assert not cloud.rows("VDI", "web config drive")
        assert await cloud.controller.read(lambda c: store.all_of(c, FirstBootRecord)) == []


@pytest.mark.medium
async def test_a_refused_first_boot_leaves_no_server(tmp_path: Path) -> None:
    """Another project's key pair, a damaged key, a bad host name and broken YAML are refused at once."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.ask(guests.CreateKeyPair("bob", "other", KEY))
        for wanted, kind in (
            (FirstBoot(key_pairs=("bob",)), ErrorKind.NOT_FOUND),
            (FirstBoot(public_keys=(KEY[:40],)), ErrorKind.INVALID),
            (FirstBoot(hostname="a_b"), ErrorKind.INVALID),
            (FirstBoot(user_data=b"#cloud-config\na: ["), ErrorKind.INVALID),
        ):
            with pytest.raises(ServiceError) as refused:
                await cloud.create("web", first_boot=wanted)
            assert refused.value.kind is kind
        assert await cloud.ask(servers.ListServers()) == ()
