"""Encrypted disks in real disk services, and what their files reveal."""

import pytest

from bench.disks.hosts import MIB, all_current
from scheduler.drivers.hypervisor import Refused, TryAgain, WrongState
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import upkeep
from scheduler.libvirt.ring_disks.layout import data_file
from tests.scheduler.libvirt.ring_disks.services import MASTER_ID, services

pytestmark = [pytest.mark.medium, pytest.mark.usefixtures("short_waits")]

TEXT = b"a guest's secret" * 256
LATER = b"a later secret. " * 32


def hosts_with_text(hosts):
    """Return the names of the hosts in whose storage any file has a piece of either text."""
    found = set()
    for host in hosts:
        for path in host.directory.glob(f"{ring.FOLDER}/*/*"):
            content = path.read_bytes()
            if TEXT[:32] in content or LATER[:32] in content:
                found.add(host.name)
    return found


def is_converted(copies):
    encryption = copies.encryption
    return all_current(copies) and encryption and not encryption.has_plain_data and not encryption.layers_left


async def read(host, offset, length, disk_id="disk"):
    async with host.open(disk_id, "") as disk:
        return await disk.read(offset, length)


async def fill(host):
    """Create a disk with text in a snapshot, and other text above it."""
    await host.create(size_bytes=8 * MIB)
    await host.call(ring.TrackRingDisk(await host.find()))
    async with host.open() as disk:
        await disk.write(2 * MIB, TEXT)
        await host.snapshot("old")
        await disk.write(2 * MIB + 512, LATER)
        await disk.flush()


async def check_content(host):
    hole = bytes(4096)
    assert await read(host, 2 * MIB - 4096, 3 * 4096, "old") == hole + TEXT + hole
    assert await read(host, 2 * MIB - 4096, 3 * 4096) == hole + TEXT[:512] + LATER + TEXT[1024:] + hole


async def test_a_new_disk_is_encrypted_and_thin(tmp_path):
    async with services(tmp_path, encrypts=True) as hosts:
        await fill(hosts[0])
        await check_content(hosts[1])
        await hosts[0].until(is_converted)
        assert not hosts_with_text(hosts)
        assert sum(path.stat().st_blocks * 512 for path in hosts[2].files()) <= 4 * 4096


async def test_no_plain_disk_is_made_while_the_ring_has_no_master_key(tmp_path):
    async with services(tmp_path, encrypts=True) as (a, _, _):
        await a.configure(master_id="")
        with pytest.raises(TryAgain, match="cannot encrypt disks yet"):
            await a.create()
        assert await a.find() is None


async def test_a_disk_is_converted_under_its_guest_and_its_backups_stay_incremental(tmp_path):
    async with services(tmp_path) as hosts:
        a, b, _ = hosts
        await fill(a)
        assert hosts_with_text(hosts) == {"a", "b", "c"}
        async with a.open() as disk:
            await b.call(ring.EncryptRingDisk("disk"))
            await disk.write(6 * MIB, LATER)
            await a.until(is_converted)
            assert await disk.read(6 * MIB, 1024) == LATER + bytes(512)
        assert not hosts_with_text(hosts)
        await check_content(b)
        await a.snapshot("new")
        assert await a.call(ring.RingChanges("old", "new")) == [1, 3]


async def test_a_disk_counts_as_plain_until_a_copy_that_was_away_is_converted(tmp_path):
    async with services(tmp_path) as hosts:
        a, _, c = hosts
        await fill(a)
        await a.until(all_current)
        await c.stop()
        await a.call(ring.EncryptRingDisk("disk"))
        await a.until(lambda copies: copies.encryption and not copies.encryption.layers_left)
        assert (await a.call(ring.ListRingDisks())).disks[0].replication.encryption.has_plain_data
        await c.start()
        await a.until(is_converted)
        await a.until_node(lambda node: not any(each.record.plain_stores for each in node.catalog.groups.values()))
        assert not hosts_with_text(hosts)
        await c.stop()
        assert not (await a.call(ring.ListRingDisks())).disks[0].replication.encryption.has_plain_data


async def test_data_that_a_crash_has_left_without_its_bit_does_not_appear(tmp_path, monkeypatch):
    """It lies where the plain layer has a hole, and the encrypted layer loses its map when the conversion ends."""
    async with services(tmp_path) as (a, _, _):
        await a.create(size_bytes=8 * MIB)
        with monkeypatch.context() as patched:
            patched.setattr(upkeep.Upkeep, "_maintain_writer", lambda *_: None)
            await a.call(ring.EncryptRingDisk("disk"))
            (opened,) = a.service.node.opened.values()
            opened.volume.stream.write(data_file(opened.volume.layout.get("disk").layer), 4 * MIB, 512, LATER)
            await opened.volume.flush()
        await a.until(is_converted)
        assert await read(a, 4 * MIB, 512) == bytes(512)


async def test_a_new_key_changes_the_stored_bytes_and_waits_for_a_conversion(tmp_path, monkeypatch):
    async with services(tmp_path, encrypts=True) as (a, _, _):
        await fill(a)
        before = {path.read_bytes()[2 * MIB : 2 * MIB + 512] for path in a.files()}
        await a.call(ring.EncryptRingDisk("disk"))
        assert {path.read_bytes()[2 * MIB : 2 * MIB + 512] for path in a.files()} == before
        with monkeypatch.context() as patched:
            patched.setattr(upkeep.Upkeep, "_maintain_writer", lambda *_: None)
            await a.call(ring.EncryptRingDisk("disk", new_key=True))
            with pytest.raises(WrongState, match="still being encrypted"):
                await a.call(ring.EncryptRingDisk("disk", new_key=True))
        await a.until(is_converted)
        after = {path.read_bytes()[2 * MIB : 2 * MIB + 512] for path in a.files()}
        assert not any(map(any, before & after))
        await check_content(a)


async def test_keys_follow_the_master_key_and_open_after_a_restart(tmp_path):
    async with services(tmp_path, encrypts=True) as hosts:
        await fill(hosts[0])
        for host in hosts:
            host.master_keys["next"] = b"n" * 32
            await host.configure(master_id="next")
        await hosts[0].until(lambda copies: copies.encryption.master_id == "next")
        await hosts[0].stop()
        del hosts[0].master_keys[MASTER_ID]
        await hosts[0].start()
        await check_content(hosts[0])


async def test_a_host_without_the_master_key_keeps_a_copy_and_serves_nothing(tmp_path):
    async with services(tmp_path, encrypts=True) as (a, _, c):
        c.master_keys.clear()
        await fill(a)
        await a.until(all_current)
        with pytest.raises(Refused, match=f"lacks master key {MASTER_ID}"):
            await read(c, 0, 512)
        with pytest.raises(Refused, match=f"lacks master key {MASTER_ID}"):
            await c.create("other")
