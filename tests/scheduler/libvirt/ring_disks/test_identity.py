"""Directories that are replaced, restored or given another owner, on real files."""

import os
import shutil
import subprocess

import pytest

from bench.disks.hosts import MIB, all_current
from scheduler.libvirt.agent.files import write_record
from scheduler.libvirt.agent.storage.label import LABEL, Label
from scheduler.libvirt.ring_disks.checked_files import CheckedFiles
from scheduler.libvirt.ring_disks.quorum import newest
from tests.scheduler.libvirt.ring_disks.services import services
from tests.scheduler.libvirt.ring_disks.test_damage import DATA, OTHER, file_of, read, stored, write

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("short_waits")]


def chown(host):
    """Repeat it until the time of change differs, which follows the kernel's coarse clock."""
    (marker,) = host.directory.glob("*/*/marker")
    before = marker.stat().st_ctime_ns
    while marker.stat().st_ctime_ns == before:
        for path in host.directory.rglob("*"):
            os.chown(path, os.getuid(), os.getgid())


def store_of(host):
    return host.service.node.stores[host.sr]


async def all_idle(hosts):
    for host in hosts:
        await host.until_node(lambda node: not node.opened and not any(each.writer for each in node.listing.copies))


@pytest.mark.parametrize("is_noticed", [True, False])
async def test_a_directory_that_is_restored_under_a_running_service_is_repaired_first(tmp_path, is_noticed):
    """It makes no difference whether a check has seen it away."""
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        await write(a, 0, DATA)
        shutil.copytree(a.directory, tmp_path / "backup")
        await write(a, 0, OTHER)
        await all_idle(hosts)
        a.directory.rename(tmp_path / "dead")
        if is_noticed:
            store_of(a).check()
        (tmp_path / "backup").rename(a.directory)
        if is_noticed:
            store_of(a).check()
        assert await read(a, 0, MIB) == OTHER[:MIB]
        await a.until(all_current)
        assert stored(a, len(OTHER)) == OTHER


async def test_a_flush_does_not_count_files_that_were_replaced(tmp_path):
    """So all three drives can be changed in turn under a guest that has them open."""
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        async with a.open() as disk:
            for number, host in enumerate(hosts):
                host.directory.rename(tmp_path / f"old-{number}")
                shutil.copytree(tmp_path / f"old-{number}", host.directory)
                await disk.write(number * MIB, DATA[number * MIB : (number + 1) * MIB])
                await disk.flush()
                await host.until(all_current)
        assert [stored(host, 3 * MIB) for host in hosts] == [DATA[: 3 * MIB]] * 3


async def test_a_restore_in_place_is_noticed_by_the_next_check(tmp_path):
    """The files keep their inodes, as with `chown`."""
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        await write(a, 0, DATA)
        shutil.copytree(a.directory, tmp_path / "backup")
        await write(a, 0, OTHER)
        await all_idle(hosts)
        store_of(a).clean_regions(everything=True)
        shutil.copytree(tmp_path / "backup", a.directory, dirs_exist_ok=True)
        store_of(a).check()
        assert not store_of(a).statuses[0].votes
        assert await read(a, 0, MIB) == OTHER[:MIB]


@pytest.mark.parametrize("is_open", [True, False])
async def test_a_copy_with_an_older_layer_in_place_of_its_own_loses_its_vote(tmp_path, is_open):
    """A restore that is interrupted leaves that. The older data matches the older checksums."""
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        await write(a, 0, DATA)
        store_of(a).clean_regions(everything=True)
        paths = [file_of(a, name) for name in ("1.data", "1.data.sums")]
        for path in paths:
            subprocess.run(["cp", "--sparse=always", path, tmp_path], check=True)
        await write(a, 0, OTHER)
        if not is_open:
            await all_idle(hosts)
        store_of(a).clean_regions(everything=True)
        for path in paths:
            (tmp_path / path.name).rename(path)
        store_of(a).check()
        assert not store_of(a).statuses[0].votes
        assert await read(a, 0, MIB) == OTHER[:MIB]


async def test_a_table_of_stamps_that_has_lost_slots_is_built_anew(tmp_path):
    """Otherwise its regions would count as empty, and a new copy would not get them."""
    async with services(tmp_path) as hosts:
        a = hosts[0]
        await a.create()
        await write(a, 0, DATA)
        await all_idle(hosts)
        await a.stop()
        os.truncate(file_of(a, "stamps"), 32)
        await a.start()
        assert store_of(a).statuses[0].stamp_sum


async def test_a_truncated_copy_is_not_the_source_when_no_copy_has_a_vote(tmp_path):
    """The two that have only changed their owner are better."""
    async with services(tmp_path) as hosts:
        a, b, c = hosts
        await a.create()
        await write(a, 0, DATA)
        await all_idle(hosts)
        for host in hosts:
            await host.stop()
        chown(b)
        chown(c)
        for name in ("1.data", "1.data.sums"):
            os.truncate(file_of(a, name), 0)
        for host in hosts:
            await host.start()
        assert newest(store_of(host).statuses[0] for host in hosts).store != a.sr
        await a.until(all_current)
        assert [stored(host, len(DATA)) for host in hosts] == [DATA] * 3


async def test_an_old_drive_has_no_vote_after_another_has_had_its_place(tmp_path):
    """Its files are unchanged, but it has missed the promises that the other one gave."""
    async with services(tmp_path) as (a, b, _):
        await a.create()
        await write(a, 0, DATA)
        await b.stop()
        b.directory.rename(tmp_path / "old")
        b.directory.mkdir()
        write_record(b.directory / LABEL, Label(b.sr))
        await b.start()
        await b.until(all_current)
        await b.stop()
        b.directory.rename(tmp_path / "new")
        (tmp_path / "old").rename(b.directory)
        await b.start()
        assert not store_of(b).statuses[0].votes
        await b.until(all_current)


async def test_chown_under_a_running_service_keeps_the_vote(tmp_path):
    """Also after a restart, with only one other host."""
    async with services(tmp_path) as (a, b, c):
        await a.create()
        await write(a, 0, DATA)
        chown(b)
        await c.stop()
        await b.stop()
        await b.start()
        assert store_of(b).statuses[0].votes
        assert await read(a, 0, MIB) == DATA[:MIB]


async def test_after_chown_a_stopped_copy_regains_its_vote_without_reading_data(tmp_path, monkeypatch):
    """Its stored checksums are compared instead."""
    async with services(tmp_path) as hosts:
        a, b, _ = hosts
        await a.create()
        await write(a, 0, DATA)
        await all_idle(hosts)
        await b.stop()
        chown(b)
        compared = []
        monkeypatch.setattr(CheckedFiles, "actual_sums", lambda *arguments: compared.append(arguments))
        await b.start()
        assert store_of(b).statuses[0].is_doubtful
        await b.until(all_current)
        assert not compared
