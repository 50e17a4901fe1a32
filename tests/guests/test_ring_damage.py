"""Lost sectors and a full ring on a whole cluster, as the operator sees them. The guests are one boot sector."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import GuestCluster
from tests.support.guest import IDLE_READY, idle_disk, writing_sector
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

HOSTS = (1, 2, 3)
STORE = "/run/small/disks"


@pytest.fixture
def guests(tmp_path: Path) -> Iterator[GuestCluster]:
    """Each host keeps its copies on a file system of 200 MiB. The images are `idle` and `writing`."""
    with GuestCluster(tmp_path / "data") as cluster:
        on_hosts(
            cluster, f"mkdir /run/small; mount -t tmpfs -o size=200M,mode=777 small /run/small; mkdir -m 777 {STORE}"
        )
        for number in HOSTS:
            run(cluster, f"volume storage add directory small-{number} {STORE} --host host-{number} --tag ring")
        for name, content in (("idle", idle_disk()), ("writing", writing_sector().ljust(1 << 20, b"\0"))):
            (tmp_path / name).write_bytes(content)
            run(cluster, f"image create {name} {tmp_path / name} --format raw")
        run(cluster, "flavor create tiny --memory 64M --vcpus 1 --disk 16M")
        shows(cluster, "volume ring show", "small-1, small-2, small-3")
        yield cluster


def on_hosts(cluster: GuestCluster, line: str) -> None:
    for number in HOSTS:
        subprocess.run(cluster.host_command(number, "sh", "-ec", line), check=True)


def run(cluster: GuestCluster, line: str, *, check: bool = True) -> str:
    """What a command prints, without its line breaks."""
    done = cluster.run(*line.split(), check=check)
    print(f"$ ringstead {line}\n{done.stdout}{done.stderr}")
    return " ".join((done.stdout + done.stderr).split())


def shows(cluster: GuestCluster, line: str, text: str) -> None:
    """Wait until the command prints this."""
    until(lambda: text in run(cluster, line, check=False), f"`{line}` says {text!r}", poll_s=2, timeout_s=60)


def rot_boot_sector(cluster: GuestCluster) -> None:
    """Overwrite it in all copies of the root disk, whose data is told from the config drive's by the guest's greeting."""
    overwrite = "dd if=/dev/urandom of=$data bs=512 count=1 conv=notrunc status=none"
    on_hosts(cluster, f"for data in $(grep -l 'IDLE GUEST' {STORE}/ring/*/*.data); do {overwrite}; done")


def test_a_lost_sector_is_restored_from_a_backup_and_the_guest_resumes(guests: GuestCluster) -> None:
    """The BIOS reads the boot sector, so the guest only boots once that is whole."""
    run(guests, "server create web --flavor tiny --image idle --storage ring --wait")
    shows(guests, "server log web", IDLE_READY.decode().strip())
    shows(guests, "server show web", "checksums web root: yes")
    run(guests, "backup create web --name night --wait")
    run(guests, "server stop web --hard --wait")

    rot_boot_sector(guests)
    run(guests, "server start web --wait")
    shows(guests, "server show web", "has sectors that no copy has intact")
    shows(guests, "status", "at offset 0, so reads there fail; its newest backup is night")
    assert guests.run("status", "--strict", check=False).returncode != 0

    assert "older than the rest of the disk" in run(guests, "volume ring repair web --server --from-backup")
    until(lambda: guests.run("server", "log", "web").stdout.count("IDLE GUEST") == 2, "the guest boots", poll_s=2)
    shows(guests, "status", "ring disks 2 safe")
    assert "found in small-1 on host-1" in run(guests, "status", check=False)
    shows(guests, "server show web", "state active")
    assert "has no lost sectors" in run(guests, "volume ring repair web --server --zero", check=False)


def test_a_full_ring_deletes_snapshots_volumes_and_paused_servers(guests: GuestCluster) -> None:
    """The warning comes first, and the remaining guest resumes when there is room."""
    for name in ("web", "old"):
        run(guests, f"server create {name} --flavor tiny --image writing --storage ring --wait")
    run(guests, "server snapshot web monday --wait")
    for name in ("data", "spare"):
        run(guests, f"volume create {name} --size 16M --image idle --storage ring --wait")
    run(guests, "volume snapshot data before --wait")

    on_hosts(guests, "fallocate -l 155M /run/small/other")
    shows(guests, "status", "the ring can fill up")
    on_hosts(guests, "fallocate -l 22M /run/small/more")
    shows(guests, "status", "reads and deletions work")
    for name in ("web", "old"):
        shows(guests, f"server show {name}", "storage ring is full")

    run(guests, "server snapshot web monday --delete --wait")
    run(guests, "volume snapshot data before --delete --wait")
    run(guests, "volume delete spare --wait")
    run(guests, "server delete old --wait")
    on_hosts(guests, "rm /run/small/other /run/small/more")
    shows(guests, "server show web", "state active")
    shows(guests, "status", "ring disks 3 safe")
