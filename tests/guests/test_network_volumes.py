"""Guests on iSCSI and Ceph volumes."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import trio

from scheduler.drivers.hypervisor import DiskSpec, Migration, NicSpec, PowerAction, ServerSpec
from scheduler.first_boot import keys
from scheduler.first_boot.drive import config_drive
from scheduler.first_boot.guest import Guest
from scheduler.images.prepare import prepare
from scheduler.libvirt.view import network_uuid
from tests.scheduler.libvirt.idle import MIB, booted, place_of, start_idle, until
from tests.scheduler.libvirt.test_network_disks import Site
from tests.scheduler.xen.simulated import Image
from tests.support.guest import READY, demo_image
from tests.support.hosts import BRIDGE, TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.storage_servers import Ceph, Tgt, needs_tgt

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, needs_tgt, full_size_only]

MAC = "52:54:00:00:00:10"
VOLUMES = ("on-the-lun", "in-ceph")


async def test_a_guest_finds_its_volumes_by_serial_number_and_keeps_its_files(tmp_path: Path) -> None:
    """It boots from the LUN. Its mounted volumes grow, stay in place during a live migration, and have snapshots."""
    public, private = keys.generate("test")
    (key := tmp_path / "key").touch(0o600)
    key.write_text(private)
    with TestHosts(2) as hosts, Tgt(hosts) as tgt, Ceph(hosts) as ceph:

        def on_each(script: str) -> list[str]:
            loop = f"set -e; for v in {' '.join(VOLUMES)}; do disk=/dev/disk/by-id/virtio-$v; {script}; done"
            return hosts.ssh(MAC, key, loop).split()

        async def is_ready() -> bool:
            return READY in await pool.serial_ports.log("s1")

        pool = hosts.pool()
        lun, rbd = [(await pool.storages.add(spec)).id for spec in (tgt.new_lun(1024 * MIB), ceph.new_pool())]
        (first, _), (second, _) = [await place_of(pool, host) for host in hosts.hosts]
        image = await trio.to_thread.run_sync(lambda: prepare(demo_image(), tmp_path).disks[0].path.read_bytes())
        drive = config_drive(Guest("s1", "web", (public.line,)))
        root = DiskSpec("root", "root", 128 * MIB, lun, Image(image, "vhd"), image_id="demo")
        further, nics = (DiskSpec("drive", "drive", 0, rbd, drive),), (NicSpec(network_uuid(BRIDGE), MAC),)
        await pool.create_server(ServerSpec("s1", "web", 1, 128 * MIB, 1, root, "", further, nics), first)
        await pool.power("s1", PowerAction.START, first)
        await until(is_ready)

        for volume, sr in zip(VOLUMES, (lun, rbd), strict=True):
            await pool.create_disk(DiskSpec(volume, volume, 16 * MIB, sr))
            await pool.attach_disk("s1", volume)
        on_each(
            "until [ -b $disk ]; do sleep 0.2; done; mkfs.ext4 -q $disk; mkdir /$v; mount $disk /$v; echo $v >/$v/a"
        )
        for volume in VOLUMES:
            await pool.resize_disk(volume, 48 * MIB)
        on_each(f"until [ $(blockdev --getsize64 $disk) = {48 * MIB} ]; do sleep 0.2; done; resize2fs $disk")
        await pool.migrate("s1", Migration(second))
        assert (await pool.find_server("s1")).host == second
        on_each("dd if=/dev/zero of=/$v/large bs=1M count=20; echo $v >>/$v/large; umount /$v")

        for volume, sr in zip(VOLUMES, (lun, rbd), strict=True):
            assert (pool.hosts.view.disks[volume].sr, pool.hosts.view.disks[volume].holder) == (sr, second)
            await pool.snapshot_disk(volume, f"of-{volume}", "kept")
            await pool.detach_disk("s1", volume)
            await pool.delete_disk(volume)
        for volume, other_sr in zip(VOLUMES, (rbd, lun), strict=True):
            await pool.create_disk(DiskSpec(volume, volume, 48 * MIB, other_sr, copy_of=f"of-{volume}"))
            await pool.attach_disk("s1", volume)
        found = on_each(
            "until [ -b $disk ]; do sleep 0.2; done; mount $disk /$v; cat /$v/a; tail -c $((${#v} + 1)) /$v/large"
        )
        assert found == [word for volume in VOLUMES for word in (volume, volume)]


async def test_a_dead_host_s_server_restarts_elsewhere_and_its_ceph_client_is_blocklisted() -> None:
    """Its root disk is on the LUN. The blocklisting outlasts Ceph's default of one hour."""
    with TestHosts(2) as hosts, Tgt(hosts) as tgt, Ceph(hosts) as ceph:
        pool = hosts.pool()
        lun, rbd = [(await pool.storages.add(spec)).id for spec in (tgt.new_lun(256 * MIB), ceph.new_pool())]
        (first, _), (second, _) = [await place_of(pool, host) for host in hosts.hosts]
        await start_idle(pool, hosts[0], "s1", lun, disks=(DiskSpec("d", "d", 4 * MIB, rbd),))
        Site(hosts[0], pool, rbd).write(0, 1)
        hosts[0].power_cut()
        await pool.declare_dead(first)
        await pool.power("s1", PowerAction.START, second)
        await booted(hosts[1], "s1")
        (site := Site(hosts[1], pool, rbd)).write(1, 2)
        assert (await site.at_rest())[1] == 2
        (entry,) = json.loads(ceph.run("ceph", "osd", "dump", "--format=json").stdout)["blocklist"].items()
        assert entry[0].startswith(hosts[0].address)
        assert datetime.fromisoformat(entry[1]) > datetime.now(UTC) + timedelta(days=300)
