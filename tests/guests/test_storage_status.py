"""`status` beside VM storage whose file system other files have filled."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]


def test_full_storage_is_reported(tmp_path: Path) -> None:
    """No guest has to write first."""
    with GuestCluster(tmp_path / "data") as cluster:

        def on_host(line: str) -> None:
            subprocess.run(cluster.host_command(1, "sh", "-ec", line), check=True)

        on_host(
            "mkdir /run/small; mount -t tmpfs -o size=200M,mode=777 small /run/small; mkdir -m 777 /run/small/disks"
        )
        cluster.run("volume", "storage", "add", "directory", "small", "/run/small/disks", "--host", "host-1")
        assert "small" not in cluster.run("status").stdout
        on_host("fallocate -l 199M /run/small/other.iso")
        until(lambda: "small on host-1 is full" in cluster.run("status").stdout, "status names it", poll_s=3)
        assert cluster.run("status", "--strict", check=False).returncode == 3
