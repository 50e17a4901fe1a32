"""All three drives under the ring are replaced in turn, with no spare host, while a guest writes."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only, pytest.mark.timeout(1200)]

HOST_FOLDER = Path("/var/lib/ringstead-compute")
REPLACE = "volume storage replace"
WRITER = "setsid sh -c 'while sleep 1; do date >>/root/log; sync; done' >/dev/null 2>&1 &"


@pytest.fixture
def operator(tmp_path: Path) -> Iterator[Operator]:
    with GuestCluster(tmp_path / "data") as cluster:
        cluster.add_demo_image()
        yield Operator(cluster)


def on_host(operator: Operator, number: int, script: str) -> None:
    subprocess.run(operator.cluster.host_command(number, "sh", "-ec", script), check=True)


def mount_drive(operator: Operator, number: int, name: str) -> Path:
    """Mount an empty file system in the host's folder, and prepare it as the manual says. It hides what was there."""
    path = HOST_FOLDER / name
    on_host(operator, number, f"mkdir -p {path}; mount -t tmpfs -o size=2G drive {path}")
    on_host(operator, number, f"chgrp --reference {HOST_FOLDER} {path} && chmod 2770 {path}")
    return path


def lose_drive(operator: Operator, number: int) -> None:
    """Leave only an empty folder of the host's own storage, as when its drive is not mounted."""
    on_host(operator, number, f"cd {HOST_FOLDER}; mv disks dead; mkdir disks")


def current(operator: Operator) -> list[str]:
    """List the directories with a current copy of the server's root disk."""
    copies = operator.server("web")["safety"]["copies"]
    return sorted(copy["storage"] for copy in copies if copy["state"] == "current")


def test_all_drives_are_replaced_in_turn(operator: Operator) -> None:
    """The guest keeps running and keeps its files, and no step is accepted before its time."""
    operator.do("server create web --flavor demo --image demo --storage ring")
    operator.do("volume create scratch --size 8M --storage local --zone z3")
    with operator.session("web") as guest:
        digest = guest("head -c 4000000 /dev/urandom >/root/kept && sync && md5sum /root/kept")
        guest(WRITER)

        # A dead drive, and a new one at the same path.
        assert "may be taken out" in operator(f"{REPLACE} host-1-local --dry-run")
        lose_drive(operator, 1)
        assert "no drive is mounted at" in operator.refusal(f"{REPLACE} host-1-local")
        until(lambda: f"{REPLACE} host-1-local --wait" in operator.attempt("status").out, "status names the command")
        assert "its copy in host-1-local is away" in operator.refusal(f"{REPLACE} host-2-local --dry-run")
        mount_drive(operator, 1, "disks")
        operator("volume ring set --repair-rate 1MiB")
        assert "repeat this with --wait" in operator(f"{REPLACE} host-1-local")
        assert "needs the old drive of host-2-local" in operator.refusal(f"{REPLACE} host-2-local --dry-run")
        operator("volume ring set --repair-rate unlimited")
        assert "all copies are current" in operator(f"{REPLACE} host-1-local --wait")
        assert current(operator) == ["host-1-local", "host-2-local", "host-3-local"]
        operator.do("volume create new --size 8M --storage local --zone z1")

        # A failing drive that still works, and a new one beside it.
        second = mount_drive(operator, 2, "second")
        operator(f"{REPLACE} host-2-local {second}")
        assert "host-2-local has none left" in operator(f"{REPLACE} host-2-local {second} --wait")
        assert current(operator) == ["host-1-local", "host-2-local-2", "host-3-local"]
        lose_drive(operator, 2)
        operator.do(f"{REPLACE} host-2-local --allow-folder")

        # A dead drive with a local disk, and a new one at another path.
        lose_drive(operator, 3)
        third = mount_drive(operator, 3, "third")
        line = f"{REPLACE} host-3-local {third} --new-name nvme-3"
        assert "has local disks (scratch)" in operator.refusal(line)
        operator.do(f"{line} --abandon-local-disks")
        operator.do(f"{REPLACE} host-3-local --allow-folder --abandon-local-disks", "volume delete scratch")

        # An added directory, whose drive is swapped before any service has missed it.
        mount_drive(operator, 3, "third")
        operator.do(f"{REPLACE} nvme-3")
        assert current(operator) == ["host-1-local", "host-2-local-2", "nvme-3"]

        # It hands its tags on, and can then be removed.
        fourth = mount_drive(operator, 3, "fourth")
        assert "volume storage remove nvme-3" in operator(f"{REPLACE} nvme-3 {fourth} --wait")
        operator("volume storage remove nvme-3")
        assert guest("sync; echo 3 >/proc/sys/vm/drop_caches; md5sum /root/kept") == digest
    assert current(operator) == ["host-1-local", "host-2-local-2", "nvme-3-2"]
    until(lambda: operator.attempt("status --strict").code == 0, "nothing is left to report")
