"""One real guest's life, through the command line of a cluster with three hosts."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts]


def test_files_outlive_migration_deletion_and_restore(tmp_path: Path) -> None:
    """A guest keeps its SSH session during a move with its disks, and a backup brings back what it wrote."""
    with GuestCluster(tmp_path / "data") as cluster:
        ringstead = Operator(cluster)
        cluster.add_demo_image()
        ringstead.do("server create web --flavor demo --image demo --storage local")
        first = ringstead.server("web")
        with ringstead.session("web") as guest:
            assert guest("hostname") == "web"
            guest("echo on the root disk >/root/note")

            ringstead.do("volume create data --size 16M --near web", "volume attach data web")
            device = ringstead.by_serial("data")
            guest.await_true(f"[ -b {device} ]")
            guest(f"mkfs.ext4 -q {device} && mount {device} /mnt && echo on the volume >/mnt/note")

            # The guest does not sync: only the freeze of its file systems gets the files into the backup.
            guest.await_true("[ -e /run/qemu-ga/pid ]")
            ringstead.do("backup create web --name monday")
            guest("echo after the backup >>/root/note; kept=in-memory")

            target = "host-1" if first["host"] != "host-1" else "host-2"
            ringstead.do(f"server migrate web --host {target}")
            assert list(ringstead.domains()) == [f"{target}/{first['id']}"]
            guest("sync; echo 3 >/proc/sys/vm/drop_caches")
            assert guest("echo $kept; cat /root/note /mnt/note").splitlines() == [
                "in-memory",
                "on the root disk",
                "after the backup",
                "on the volume",
            ]
        ringstead.delete_everything()

        ringstead.do("backup restore monday --new-server again")
        [volume] = ringstead.json("volume list")
        with ringstead.session("again") as guest:
            guest(f"mount {ringstead.by_serial(volume['id'])} /mnt")
            assert guest("cat /root/note /mnt/note").splitlines() == ["on the root disk", "on the volume"]
        ringstead.delete_everything()


def test_synced_files_on_the_ring_outlive_their_host(tmp_path: Path) -> None:
    """The host dies while its guest writes. Nobody says that it is off, and the guest boots elsewhere with a sound ext4."""
    with GuestCluster(tmp_path / "data") as cluster:
        ringstead = Operator(cluster)
        cluster.add_demo_image()
        ringstead.do("server create web --flavor demo --image demo --storage ring")
        ringstead("server set web --restart never")  # or automatic failover races the evacuation
        ringstead.do("volume create data --size 32M --storage ring", "volume attach data web")
        first, device = ringstead.server("web"), ringstead.by_serial("data")
        checksums = "md5sum /root/kept /mnt/kept-*"
        with ringstead.session("web") as guest:
            guest.await_true(f"[ -b {device} ]")
            guest(f"mkfs.ext4 -q {device} && mount {device} /mnt")
            guest("for file in /root/kept /mnt/kept-1 /mnt/kept-2; do head -c 200000 /dev/urandom >$file; done; sync")
            written = guest(checksums)
            guest("while :; do cp /root/kept /mnt/a && sync /mnt/a && mv /mnt/a /mnt/busy; done >/dev/null 2>&1 &")
            guest.await_true("[ -e /mnt/busy ]")
            cluster.set_power(first["host"], on=False)

        until(lambda: ringstead.json(f"host show {first['host']}")["state"] == "silent", cluster.logs, poll_s=0.5)
        ringstead.do(f"host evacuate {first['host']}")
        assert ringstead.server("web")["host"] != first["host"]
        with ringstead.session("web") as guest:
            guest(f"mount {device} /mnt")  # replays the journal
            assert guest(checksums) == written
            guest(f"umount /mnt && e2fsck -fn {device}")
            guest("mount -o remount,ro / && e2fsck -fn /dev/vda1")
