"""All machines of a cluster are lost, and one backup brings them back."""

from __future__ import annotations

import re
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from ringstead.control_data import archive
from ringstead.settings.cluster_key import load_key_generations
from storage_node.device.device import Device
from tests.nodes.checker import BUCKET, Checker
from tests.nodes.site import QUICK, Host, Site, open_site, until
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only, pytest.mark.timeout(1800)]


def form(site: Site) -> Checker:
    """Three nodes, with a controller on the first and some objects."""
    one, two, three = site.hosts
    tokens = one.init(one.disk(), *QUICK)
    two.join(tokens[0], "z2", two.disk(), "--set", "proxy.s3_region=own-1")
    three.join(tokens[1], "z3", three.disk())
    one.run("node", "apply", "--yes", "--wait")
    checker = Checker(site.client, one.credentials(), [one.endpoint])
    checker.store_first()
    one.until_well()
    add_flavor(one, "saved")
    return checker


def add_flavor(host: Host, name: str) -> None:
    host.run("flavor", "create", name, "--memory", "1G", "--vcpus", "1", "--disk", "1G")


def lose_system(host: Host) -> None:
    host.kill()
    shutil.rmtree(host.state)
    (host.folder / "node.toml").unlink()


def empty(folder: Path) -> None:
    for path in folder.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()


def test_disks_that_survive_outrank_the_backup(tmp_path: Path) -> None:
    """Each node gets its own settings, wrong disks are refused, and the one surviving copy has what came later."""
    with open_site(tmp_path, 3) as site:
        (one, two, three), checker, file = site.hosts, form(site), tmp_path / "backup"
        three.run("backup", "cluster", file)
        settings = [(host.folder / "node.toml").read_text() for host in site.hosts]
        add_flavor(one, "later")
        for host in site.hosts:
            host.run("node", "stop")
        for host in site.hosts:
            lose_system(host)
        disk = one.folder / "sdb"
        empty(disk)
        empty(two.folder / "sdb")

        (disk / "photos").touch()
        assert "is not empty and holds no device" in one.run("node", "restore", file, "--yes", code=2)
        empty(disk)
        Device.create(disk, "sdb-0")
        assert "may be another cluster's" in one.run("node", "restore", file, "--yes", code=2)
        empty(disk)
        for named, why in (
            (f"sdb-0={tmp_path}/none", "no disk is mounted"),
            (f"sdb-0={three.folder}/sdb", "holds the device sdb-2"),
            ("sdc-0=/srv", "has no disk 'sdc-0'"),
        ):
            assert why in one.run("node", "restore", file, "--yes", "--disk", named, code=2)
        assert "add --yes" in one.run("node", "restore", file, code=2)
        assert "format  the blank disk sdb-0" in one.run("node", "restore", file, "--dry-run")
        assert (list(disk.iterdir()), (one.state / "cluster.key").exists()) == ([], False)

        one.run("node", "restore", file, "--yes", "--no-start")
        (one.folder / "node.toml").unlink()  # as after a crash before the last step
        assert "keep    the disk sdb-0" in one.run("node", "restore", file, "--yes")
        two.run("node", "restore", file, "--yes")
        assert "no answer from n3" in one.run("finish-restore", file, "--yes", "--timeout", "0", code=1)
        assert "keep    the disk sdb-2" in three.run("node", "restore", file, "--yes")
        assert [(host.folder / "node.toml").read_text() for host in site.hosts] == settings
        assert "The next step is: Accept the loss?" in one.run("finish-restore", file, "--dry-run")
        assert "add --yes" in one.run("finish-restore", file, code=2)
        said = one.run("finish-restore", file, "--yes")
        assert "the copy that has survived in the store" in said
        assert "later" in two.run("flavor", "list")
        checker.verify(three.endpoint)


def test_a_backup_of_an_earlier_release_serves_all_machines(tmp_path: Path) -> None:
    """It has only its maker's files. Users, buckets and the scheduler's records return on blank disks."""
    with open_site(tmp_path, 3) as site:
        (one, two, three), file = site.hosts, tmp_path / "backup"
        form(site)
        one.run("backup", "cluster", file)
        file.write_bytes(archive.dumps(replace(archive.loads(file.read_bytes()), nodes=b"")))
        for host in site.hosts:
            lose_system(host)
        for host in site.hosts:
            empty(host.folder / "sdb")

        assert "`ringstead node restore` on each machine" in two.run("finish-restore", file, code=2)
        assert f"makes this machine the node {one.address}" in two.run("restore", file, "--dry-run")
        assert "add --disk sdb-1=PATH" in two.run("node", "restore", file, "--yes", code=2)
        for number, host in ((1, two), (2, three)):
            said = host.run("node", "restore", file, "--yes", "--disk", f"sdb-{number}={host.folder}/sdb")
            assert f"it gets those of {one.address}" in said
        one.run("node", "restore", file, "--yes")
        said = one.run("finish-restore", file, "--yes")
        assert ("with the records of the backup" in said, "\nbucket " in said) == (True, True)
        assert ("saved" in three.run("flavor", "list"), "admin" in two.run("user", "list")) == (True, True)
        assert "take over" not in two.run("finish-restore", file)
        one.until_well()
        Checker(site.client, one.credentials(), [one.endpoint]).store_first()


def test_a_backup_from_before_a_rotation_opens_the_surviving_disks(tmp_path: Path) -> None:
    """All system disks are lost. The recovery key brings the new cluster key back, and no node needs to be admitted."""
    with open_site(tmp_path, 3) as site:
        (one, two, three), checker, file = site.hosts, form(site), tmp_path / "backup"
        (paper := tmp_path / "paper").write_text(re.search(r"RK1\S+", one.run("key", "recovery", "create"))[0])
        one.run("backup", "cluster", file, "--encrypt")
        one.run("key", "cluster", "rotate", "--now", "--yes")
        keys = load_key_generations(one.state / "cluster.key").key_set()
        add_flavor(one, "later")
        secret = {"Bucket": BUCKET, "Key": "secret"}
        checker.call(one.endpoint, lambda s3: s3.put_object(**secret, Body=b"later", ServerSideEncryption="AES256"))
        for host in site.hosts:
            host.run("node", "stop")
        for host in site.hosts:
            lose_system(host)

        source = (file, "--recovery-key-file", paper, "--yes")
        for host in site.hosts:
            assert "node admit" not in host.run("node", "restore", *source)
        said = one.run("finish-restore", *source)
        assert "lacks 1 later cluster key" in said
        assert "the copy that has survived in the store" in said
        assert "key cluster rotate" in said.splitlines()[-1]
        for host in site.hosts:
            assert load_key_generations(host.state / "cluster.key").key_set() == keys
        assert "later" in two.run("flavor", "list")
        assert checker.call(three.endpoint, lambda s3: s3.get_object(**secret)["Body"].read()) == b"later"


def test_a_node_that_is_restored_beside_living_ones_waits_to_be_admitted(tmp_path: Path) -> None:
    """The backup has no node's own key, and the printed command lets the new one in."""
    with open_site(tmp_path, 3) as site:
        (one, _, three), checker, file = site.hosts, form(site), tmp_path / "backup"
        three.run("backup", "cluster", file)
        identity = (three.state / "identity.pem").read_bytes()
        assert not [each.path for each in archive.loads(file.read_bytes()).files if identity in each.data]
        lose_system(three)
        said = three.run("node", "restore", file, "--yes")
        assert "finish-restore" not in said
        one.run(*re.search(r"ringstead (node admit [^\s`]+ [^\s`]+)", said)[1].split())
        one.until_well()
        until(lambda: "admin" in three.run("user", "list", code=None))
        checker.verify(one.endpoint)
