"""Directory storage on real files: its format, and what happens when files are lost, damaged, full or shared."""

from __future__ import annotations

import os
import subprocess
import tarfile
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from structlog.testing import capture_logs

from scheduler.drivers.capabilities import BACKUP_DISK
from scheduler.drivers.hypervisor import NextSr, Refused, TryAgain
from scheduler.libvirt.agent.disks import merging
from scheduler.libvirt.agent.files import Unreadable
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.agent.storage import directory, qemu
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.storage.folder import label
from scheduler.libvirt.agent.storage.layers import Pull, new_name
from scheduler.libvirt.model import Disk
from scheduler.libvirt.tracking import unpacked
from scheduler.libvirt.wire import Access
from tests.support.hosts import needs_hosts

pytestmark = pytest.mark.cluster

KIB = 1 << 10
DISK = Disk("d", "owner", "uuid-d", "sr", "data", 256 * KIB)
SAMPLE = Path(__file__).with_name("directory-1.tar.xz")
"""Format 1: the disk `d` on the cached image `i1`, its snapshot `s2`, and the hidden layer of a deleted snapshot."""


def host_at(folder: Path, path: Path) -> tuple[Host, Directory]:
    """A host without libvirt that shares the storage at `path`."""
    host = Host(AgentSettings(folder.name, folder, "unused", libvirt_uri="unused"), Access(b"k"))
    host.storages["sr"] = storage = Directory(path, "sr", "shared", host.uuid, shared=True)
    return host, storage


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A labelled directory whose name is a trap for QEMU's options."""
    (made := tmp_path / "a,file.driver=b: c").mkdir()
    label(made, "sr")
    return made


async def made(storage: Directory) -> Disk:
    await storage.create(DISK)
    return await storage.change("d", lambda disk: replace(disk, unfinished=False))


async def snapshot(storage: Directory, snapshot_id: str) -> None:
    await storage.snapshot(await storage.find("d"), replace(DISK, disk_id=snapshot_id, snapshot_of="d"), None)


async def write(storage: Directory, value: int, length: int = KIB) -> None:
    image = await storage.image(DISK)
    await trio.run_process(["qemu-io", "-c", f"write -q -P {value} 0 {length}", "--image-opts", image.options])


async def first_kibs(storage: Directory, disk_id: str, tmp_path: Path) -> list[int]:
    """The value in each of the first four KiB."""
    image = await storage.image(await storage.find(disk_id))
    await qemu.img("convert", "--image-opts", image.options, tmp_path / "raw")
    return list((tmp_path / "raw").read_bytes()[: 4 * KIB : KIB])


async def test_the_first_format_still_opens(tmp_path: Path) -> None:
    """Its disks read as they were written, also after a merge."""
    with tarfile.open(SAMPLE) as sample:
        sample.extraction_filter = getattr(tarfile, "data_filter", None)  # Python before 3.11.4 has no filters
        sample.extractall(tmp_path / "sample")
    host, storage = host_at(tmp_path / "a", tmp_path / "sample")
    report = await storage.report()
    assert [(disk.name, disk.snapshot_of) for disk in report.disks] == [("data", ""), ("image i1", ""), ("data", "d")]
    assert [each.internal for each in report.foreign] == [True]
    for layer_count in (4, 3):
        assert len(await storage.chain("d")) == layer_count
        assert [await first_kibs(storage, each, tmp_path) for each in ("d", "s2")] == [[3, 2, 1, 9], [2, 2, 1, 9]]
        await merging.merge_all(host, storage)


async def test_hosts_lose_none_of_each_others_changes(path: Path) -> None:
    """Each change sees the one before it."""
    storages = [Directory(path, "sr", "shared", name, shared=True) for name in "abc"]
    await made(storages[0])
    async with trio.open_nursery() as nursery:
        for storage in storages * 10:
            nursery.start_soon(storage.change, "d", lambda disk: replace(disk, epoch=disk.epoch + 1))
    assert [(await storage.find("d")).epoch for storage in storages] == [30] * 3


async def test_another_storage_at_the_path_is_refused(path: Path) -> None:
    """Labelling it again keeps its uuid."""
    assert label(path, "other") == "sr"
    with pytest.raises(NextSr, match="another storage"):
        await Directory(path, "other", "other", "a", shared=True).find("d")


async def test_the_layer_of_a_lost_record_is_kept(path: Path, tmp_path: Path) -> None:
    """It is neither merged nor deleted with its disk, it is shown as foreign, and the restored record finds it."""
    host, storage = host_at(tmp_path / "a", path)
    await made(storage)
    await write(storage, 1)
    await snapshot(storage, "s")
    await write(storage, 2)
    (path / "records/s.json").rename(tmp_path / "s.json")
    await merging.merge_all(host, storage)
    await storage.delete("d")
    assert [each.internal for each in (await storage.report()).foreign] == [False]
    (tmp_path / "s.json").rename(path / "records/s.json")
    assert await first_kibs(storage, "s", tmp_path) == [1, 0, 0, 0]


async def test_a_damaged_record_does_not_count_as_missing(path: Path, tmp_path: Path) -> None:
    """The report names the file, and nothing is deleted until it is repaired."""
    _, storage = host_at(tmp_path / "a", path)
    await made(storage)
    await snapshot(storage, "s")
    record = path / "records/s.json"
    record.write_text(record.read_text().replace("data", "date"))
    assert "s.json is damaged" in (await storage.report()).problem
    with pytest.raises(Unreadable):
        await storage.delete("d")
    assert await storage.find("d") is not None


@pytest.mark.parametrize("fault", ["damaged", "missing"])
async def test_the_layers_below_an_unreadable_one_are_kept(path: Path, tmp_path: Path, fault: str) -> None:
    """They are neither deleted nor merged with another branch, so the disk is whole again once that file is."""
    host, storage = host_at(tmp_path / "a", path)
    await made(storage)
    await write(storage, 1, 2 * KIB)
    await snapshot(storage, "fork")
    await write(storage, 2)
    await snapshot(storage, "branch")
    await storage.revert(await storage.find("d"), await storage.find("fork"))
    top = path / "layers" / (await storage.chain("d"))[0].name
    top.rename(tmp_path / "whole")
    if fault == "damaged":
        top.write_bytes(bytes(4 * KIB))
    with capture_logs() as logged:
        for each in ("fork", "branch"):
            await storage.delete(each)
            await merging.merge_all(host, storage)
    assert [each["file"] for each in logged if "file" in each] == [str(top)]
    assert (await storage.report()).broken_layers == (str(top),)
    (tmp_path / "whole").replace(top)
    assert (await storage.report()).broken_layers == ()
    assert await first_kibs(storage, "d", tmp_path) == [1, 1, 0, 0]
    await storage.delete("d")
    assert not os.listdir(path / "layers")


async def test_a_layer_that_names_a_foreign_file_is_not_opened(path: Path, tmp_path: Path) -> None:
    """Its disk can still be deleted."""
    _, storage = host_at(tmp_path / "a", path)
    await made(storage)
    (top,) = (path / "layers").iterdir()
    await qemu.img("rebase", "-u", "-f", "qcow2", "-F", "raw", "-b", tmp_path / "other", top)
    with pytest.raises(Unreadable):
        await storage.element(DISK)
    await storage.delete("d")
    assert not top.exists()


async def test_a_backups_snapshot_that_is_taken_again_hides_no_change(path: Path, tmp_path: Path) -> None:
    """A stalled call takes it again after the backup was stored. The next backup still reads what was written between."""
    _, storage = host_at(tmp_path / "a", path)
    await made(storage)
    await storage.track("d", None)
    await snapshot(storage, stored := f"{BACKUP_DISK}1")
    await write(storage, 1)
    await storage.delete(stored)
    await snapshot(storage, stored)
    tracking = (await storage.settle("d", None)).tracking
    assert unpacked(tracking.mark(stored).blocks) == [0]


async def test_a_chain_has_a_limit(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """There is room again once a deleted snapshot is merged."""
    monkeypatch.setattr(directory, "CHAIN_MAX", 3)
    host, storage = host_at(tmp_path / "a", path)
    await made(storage)
    await snapshot(storage, "s1")
    await snapshot(storage, "s2")
    with pytest.raises(Refused, match="delete some of its snapshots"):
        await snapshot(storage, "s3")
    await storage.delete("s1")
    with pytest.raises(TryAgain):
        await snapshot(storage, "s3")
    await merging.merge_all(host, storage)
    await snapshot(storage, "s3")


async def test_a_merge_waits_for_room(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It writes nothing while the upper layer's data might fill the storage."""
    host, storage = host_at(tmp_path / "a", path)
    await storage.create(replace(DISK, size_bytes=8 << 20))
    await storage.change("d", lambda disk: replace(disk, unfinished=False))
    await snapshot(storage, "s")
    await write(storage, 1, 2 << 20)
    await storage.delete("s")
    with monkeypatch.context() as patched:
        space = SimpleNamespace(f_bavail=directory.FREE_BYTES_MIN + (1 << 20), f_frsize=1)
        patched.setattr(os, "statvfs", lambda path: space)
        assert not await merging.merge_all(host, storage)
    assert len(await storage.chain("d")) == 2
    (fault,) = (await storage.report()).facts.merge_faults
    assert fault.endswith(f"has 2 layers: storage {storage.name} has too little free space for the merge")
    assert await merging.merge_all(host, storage)
    assert (await storage.report()).facts.merge_faults == ()
    assert len(await storage.chain("d")) == 1


async def test_a_layer_that_is_being_pulled_is_not_foreign(path: Path, tmp_path: Path) -> None:
    """It has no hidden mark meanwhile, but the report still calls it internal."""
    _, storage = host_at(tmp_path / "a", path)
    await made(storage)
    await snapshot(storage, "s")
    await storage.delete("s")
    folder, pull = storage.folder, Pull(*(layer.name for layer in await storage.chain("d")))
    await storage.transact(lambda: folder.commit(replace(folder.get("d"), pull=pull)))
    assert folder.hidden() == set()
    assert [each.internal for each in (await storage.report()).foreign] == [True]


async def test_a_pull_is_not_undone_onto_a_missing_layer(path: Path, tmp_path: Path) -> None:
    """A host of an earlier release deletes the layers that a pull has skipped."""
    _, storage = host_at(tmp_path / "a", path)
    await made(storage)
    await write(storage, 1)
    entry = await storage.settle("d", None)
    await storage.transact(lambda: storage.folder.commit(replace(entry, pull=Pull(entry.top, new_name()))))
    assert await first_kibs(storage, "d", tmp_path) == [1, 0, 0, 0]


async def test_a_merge_that_gives_way_keeps_track_of_changes(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its killed `qemu-img` leaves a broken bitmap in the layer that it was reading."""
    host, storage = host_at(tmp_path / "a", path)
    await storage.create(replace(DISK, size_bytes=8 << 20))
    await storage.change("d", lambda disk: replace(disk, unfinished=False))
    await storage.track("d", None)
    await snapshot(storage, "s")
    await write(storage, 1, 5 << 20)
    await storage.delete("s")

    async def killed(layer: Path) -> None:
        await trio.run_process(["qemu-io", "-c", "sigraise 9", "--image-opts", qemu.qcow2(layer).options], check=False)
        raise TryAgain("another operation needs the disk")

    monkeypatch.setattr(qemu, "commit", killed)
    assert not await merging.merge_all(host, storage)
    await snapshot(storage, "backup-1")
    assert unpacked((await storage.settle("d", None)).tracking.mark("s").blocks) == [0, 1, 2]


@pytest.mark.parametrize("rival", ["writes from another host", "wants the lock"])
async def test_a_merge_gives_way(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rival: str) -> None:
    """What another host writes while the merging one is stalled is kept, and a call on the same host does not wait."""
    (host, storage), (other_host, other) = host_at(tmp_path / "a", path), host_at(tmp_path / "b", path)
    await made(storage)
    await snapshot(storage, "s")
    await storage.delete("s")
    top, commit = (await storage.image(DISK)).options, qemu.commit

    async def take_lock() -> None:
        async with host.locked_disk("sr", "d"):
            await trio.run_process(["qemu-io", "-c", "write -q -P 5 0 1k", "--image-opts", top])

    async def stalled(layer: Path) -> None:
        await commit(layer)
        if rival == "wants the lock":
            nursery.start_soon(take_lock)
            await trio.sleep_forever()
        with trio.CancelScope(shield=True):
            await other.change("d", lambda disk: replace(disk, holder=other_host.uuid))
            await trio.run_process(["qemu-io", "-c", "write -q -P 5 0 1k", "--image-opts", top])
            await other.change("d", lambda disk: replace(disk, holder=""))

    with monkeypatch.context() as patched:
        patched.setattr(qemu, "commit", stalled)
        patched.setattr(merging, "WATCH_S", 0.01 if rival == "wants the lock" else 3600)
        async with trio.open_nursery() as nursery:
            assert not await merging.merge_all(host, storage)
    assert await merging.merge_all(host, storage)
    assert (len(await storage.chain("d")), await first_kibs(storage, "d", tmp_path)) == (1, [5, 0, 0, 0])


@needs_hosts
def test_a_disk_is_deleted_from_a_full_file_system(tmp_path: Path) -> None:
    """A change that does not fit fails and leaves the storage usable."""

    async def fill_and_delete(full: Path) -> None:
        label(full, "sr")
        _, storage = host_at(tmp_path / "a", full)
        await made(storage)
        await write(storage, 1)
        with pytest.raises(OSError, match="No space"):
            (full / "ballast").write_bytes(bytes(32 << 20))
        with pytest.raises(NextSr):
            await storage.create(replace(DISK, disk_id="e"))
        with pytest.raises(OSError, match="No space"):
            await storage.change("d", lambda disk: replace(disk, name="other"))
        _, restarted = host_at(tmp_path / "a", full)
        assert [disk.name for disk in (await restarted.report()).disks] == ["data"]
        await restarted.delete("d")
        assert not os.listdir(full / "layers")

    (tmp_path / "full").mkdir()
    script = 'mount -t tmpfs -o size=20m tmpfs "$0" && echo && read -r _'
    command = ["unshare", "--mount", "sh", "-c", script, tmp_path / "full"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline()
        trio.run(fill_and_delete, Path(f"/proc/{holder.pid}/root{tmp_path}/full"))
