"""All machines of a cluster are lost, and one backup brings them back."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from ringstead.control_data import archive
from storage_node.device.device import Device
from tests.nodes.checker import Checker
from tests.nodes.site import QUICK, Host, Site, open_site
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
