"""`ringstead volume storage` on a whole cluster, with a directory and a real LUN."""

from __future__ import annotations

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.storage_servers import Tgt, needs_tgt
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, needs_tgt, full_size_only]


@dataclass
class Switch:
    """Lets `Tgt` run at the cluster's switch."""

    cluster: GuestCluster

    def switch_command(self, *arguments: str) -> list[str]:
        return self.cluster.host_command(0, *arguments)

    def start_in_switch(self, *arguments: str, **environment: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen(self.switch_command(*arguments), env=os.environ | environment)


def test_storage_is_added_used_and_removed(tmp_path: Path) -> None:
    """Tags are volume types, mistakes get one line, and the list names a storage that is away."""
    with GuestCluster(tmp_path / "data") as cluster, Tgt(Switch(cluster)) as tgt:

        def storage(*arguments: str, code: int = 0) -> str:
            done = cluster.run("volume", "storage", *arguments, check=False)
            print("$", *arguments, f"\n{done.stdout}{done.stderr}")
            assert done.returncode == code
            assert not code or done.stderr.count("\n") == 1
            return done.stdout + done.stderr

        def listed() -> dict:
            return {each["name"]: each for each in cluster.json("volume", "storage", "list")}

        tgt.new_lun(2 << 30)
        (secret := tmp_path / "chap").write_text(f"{tgt.PASSWORD}\n")
        lun = ("--portal", tgt.address, "--target", tgt.TARGET, "--lun", "1", "--user", tgt.USER)
        assert "give --secret-file" in storage("add", "iscsi", "san", *lun, code=2)
        assert "not a folder" in storage("add", "directory", "ssd", "/run/ssd", "--host", "host-2", code=1)
        subprocess.run(cluster.host_command(2, "mkdir", "/run/ssd"), check=True)
        assert "added on host-2\n" in storage("add", "directory", "ssd", "/run/ssd", "--host", "host-2")
        added = storage("add", "iscsi", "san", *lun, "--secret-file", str(secret), "--tag", "slow")
        assert added == "storage san: added on host-1, host-2, host-3\n"
        storage("set", "san", "--tag", "gold")
        assert storage() == storage("list")
        cluster.run("volume", "create", "data", "--size", "1G", "--type", "gold", "--wait")
        until(lambda: listed()["san"]["used_bytes"], "a host has reported the volume", poll_s=2)
        san = listed()["san"]
        assert san["types"] == ["gold"]
        taken_mib = (san["size_bytes"] - san["free_bytes"]) / 2**20
        assert round(taken_mib) == 1024 + 4  # each extent has a fixed overhead
        assert "still has volumes" in storage("remove", "san", code=1)
        tgt.kill()
        until(lambda: "storage san cannot be used by host host-3" in storage("list"), "it is listed", poll_s=5)
        tgt.start()
        until(lambda: "cannot be used" not in storage("list"), "it is back", poll_s=5)
        cluster.run("volume", "delete", "data", "--wait")
        for name in ("san", "ssd"):
            storage("remove", name)
        assert not {"san", "ssd"} & listed().keys()
        assert "there is no" in storage("remove", "san", code=2)
        assert tgt.PASSWORD not in cluster.logs()
