"""Key pairs, image imports and server changes at the command line of a real cluster."""

from __future__ import annotations

import gzip
import hashlib
import json
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringstead.cli import cli
from tests.ringstead.commands.cloud.test_servers import Cloud, _until_pools_are_up
from tests.scheduler.first_boot.test_drive import run
from tests.scheduler.images.samples import DATA, DISK, ISO, MIB, xva
from tests.scheduler.images.test_prepare import converted
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.guest import demo_image
from tests.support.live_files import read_files
from tests.support.mirror import publish, served

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


class Shell:
    """Commands as they are typed."""

    def __init__(self, data: Path) -> None:
        self.data = data

    def __call__(self, line: str, *, as_json: bool = True) -> Any:
        answer = call(cli, [*shlex.split(line), "--data", str(self.data), *(["--json"] * as_json)])
        assert answer.code == 0, answer
        return json.loads(answer.out) if as_json else answer.out

    def refused(self, line: str) -> str:
        """The one line with which it fails."""
        answer = call(cli, [*shlex.split(line), "--data", str(self.data)])
        assert (answer.code in (1, 2), "\n" in answer.error) == (True, False), answer
        return answer.error

    def disks(self) -> list[bytes]:
        """What the simulated pools hold."""
        return [content for _, content in read_files(self.data, "*.raw", 16 * MIB)]


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    """At a small cluster."""
    run("qemu-img", "--version")
    data = tmp_path_factory.mktemp("cloud") / "data"
    cluster = TestCluster(data, "--zones", "3", "--devices-per-zone", "1", "--workers", "1", xen=True).start()
    try:
        cluster.wait_ready()
        _until_pools_are_up(Cloud(cluster))
        yield Shell(data)
    finally:
        cluster.stop()


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The URL of the test's folder, which is the current one."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("no_proxy", "*")
    with served(tmp_path) as url:
        yield url


def test_from_a_url_to_a_changed_server(shell: Shell, site: str, tmp_path: Path) -> None:
    """A compressed qcow2, a new key and the largest user data reach a pool, and every change command works."""
    Path("cloud.gz").write_bytes(published := gzip.compress(converted(tmp_path, "qcow2")))
    Path("live.iso").write_bytes(ISO)
    Path("setup").write_bytes(script := b"#!/bin/sh\n".ljust(64 << 10, b"#"))
    shell(f"image create cloud {site}/cloud.gz --checksum SHA256:{hashlib.sha256(published).hexdigest().upper()}")
    shell("image create live live.iso")
    fingerprint = shell("keypair create me --private-key me")["keypair"]["fingerprint"]
    assert fingerprint in run("ssh-keygen", "-lf", "me")
    shell("server create web --flavor tiny --disk 8M --image cloud --ssh-key me --user-data setup --tag a --wait")
    assert DISK.ljust(8 * MIB, b"\0") in shell.disks()
    key = shell("keypair show me")["public_key"].encode()
    assert any(script in disk and key in disk for disk in shell.disks())
    shell("server set web --remove-tag a --tag prod --property url=a=b")
    shell("server rename web shop --wait")
    while "not detected" in shell("server show shop", as_json=False):  # a booting guest cannot shut down cleanly
        pass
    shell("server resize shop --disk 10M --wait")
    shell("server rescue shop --wait")
    assert "in rescue" in shell("server list --tag prod", as_json=False)
    shell("server unrescue shop --wait")
    assert shell("server rebuild shop --image live --firmware UEFI --hostname till --wait")["server"]["iso"] == "live"
    shell("server eject shop --wait")
    shown = {" ".join(line.split()) for line in shell("server show shop", as_json=False).splitlines()}
    assert {"state active", "tags prod", "metadata url=a=b", "firmware uefi", "host name till", "key pairs me"} <= shown
    assert "cached on" in shell("image show cloud", as_json=False)


def test_a_server_from_an_exported_vm(shell: Shell, tmp_path: Path) -> None:
    """It has all disks, which count towards its project's quota and move with it."""
    (tmp_path / "vm.xva").write_bytes(xva())
    shell(f"image create appliance {tmp_path}/vm.xva")
    shell("server create box --project p --flavor tiny --disk 12M --template appliance --zone z1 --wait")
    assert shell("server migrate box --project p --zone z2 --wait")["server"]["firmware"] == "uefi"
    assert (shell.disks().count(DISK.ljust(12 * MIB, b"\0")), shell.disks().count(DATA)) == (1, 2)  # one is cached
    assert str(14 * MIB) in str(shell("quota --project p"))
    assert shell("reconcile")["differences"] == []


def test_bad_input_is_one_line_and_leaves_nothing(shell: Shell, site: str, tmp_path: Path) -> None:
    """No image, key pair or server is made, no file is overwritten, and no secret is repeated."""
    Path("half").write_bytes(converted(tmp_path, "qcow2")[:400_000])
    shell("keypair create other --private-key secret")
    Path("whole").write_bytes(b"an operating system".ljust(MIB, b"."))
    shell("image create whole whole")
    create, wrong = "server create bad --flavor tiny --image whole", f"--checksum {'0' * 64}"
    for line, cause in {
        "image create bad half": "truncated",
        "image create bad half --format vmdk": "format is qcow2",
        "image create bad half --checksum sha256:abc": "malformed",
        f"image create bad {site}/half": "needs --checksum",
        f"image create bad {site}/half {wrong}": "not the one given",
        f"image create bad {site}/gone?signature=AAAA {wrong}": "404",
        "keypair create bad --private-key secret": "exists",
        "keypair create other --private-key unused": "already",
        "keypair create bad --public-key secret": "private key",
        f"{create} --ssh-key nobody": "neither a key pair",
        f"{create} --ssh-key 'ssh-ed25519 AAAAC3Nz'": "cut off",
        f"{create} --user-data half": "64 KiB",
        f"{create} --property x": "KEY=VALUE",
    }.items():
        assert cause in (said := shell.refused(line))
        assert "AAAA" not in said
    assert "bad" not in [each["name"] for noun in ("image", "keypair", "server") for each in shell(f"{noun} list")]
    assert not Path("unused").exists()


def test_an_official_image_is_pulled_once(shell: Shell, site: str, tmp_path: Path) -> None:
    """Each failure leaves no image, so the pull can be repeated. A repetition after success changes nothing."""
    pull, content = f"image pull debian-13 --mirror {site}", converted(tmp_path, "qcow2")
    assert "SHA512SUMS: the server answers with status 404" in shell.refused(pull)
    publish(tmp_path, "debian-13", content).write_bytes(content[:-1] + b"x")
    assert "not the one given" in shell.refused(pull)
    publish(tmp_path, "debian-13", content)
    assert "not the one given" in shell.refused(f"{pull} --checksum {'0' * 64}")
    assert "choose one of debian-13" in shell.refused("image pull debian")
    assert "debian-13" not in [each["name"] for each in shell("image list")]

    image = shell(pull)["image"]
    assert (image["state"], image["visibility"], image["firmware"]) == ("ready", "public", "bios")
    assert image["properties"]["os_admin_user"] == "debian"
    assert shell(pull)["image"]["id"] == image["id"]
    publish(tmp_path, "debian-13", content + bytes(512))
    assert "another build" in call(cli, [*pull.split(), "--data", str(shell.data)]).error
    assert shell(f"{pull} --name newer")["image"]["id"] != image["id"]
    assert "another image is called" in shell.refused(f"image pull debian-12 --mirror {site} --name newer")
    assert max(map(len, shell("image pull --list", as_json=False).splitlines())) <= 80


def test_the_demo_image_is_imported_once(shell: Shell) -> None:
    """It names its user and the memory that it needs, and a repetition builds nothing."""
    image = shell(f"image demo --file {demo_image()}")["image"]
    assert (image["name"], image["visibility"], image["min_ram_mib"]) == ("demo", "public", 128)
    assert image["properties"]["os_admin_user"] == "root"
    assert shell("image demo", as_json=False).strip() == "image demo already exists"
