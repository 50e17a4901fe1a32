"""Control of devices: fences what must be, and releases what an operator trusts again."""

from __future__ import annotations

import errno
import os
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio.testing

from ringstead.errors import RingsteadError
from ringstead.processes.control import Refused
from ringstead.services.storage.control import GRACE_S, DeviceControl
from storage_node.device.device import Device
from storage_node.device.files.disk import RealDisk
from storage_node.device.files.identity import is_vacant
from storage_node.device.files.suspects import Suspects
from storage_node.wire.operations import PutObject, Status
from tests.storage_node.devices import SMALL, hash_of
from tests.support.memory import memory_folder


class FailingSyncs(RealDisk):
    """A disk whose syncs fail while they are told to."""

    failing = False

    def fdatasync(self, fd: int, /) -> None:  # type: ignore[override]
        """See Disk."""
        if self.failing:
            raise OSError(errno.EIO, "the sync failed")
        os.fdatasync(fd)


class Process:
    """A storage process as its control sees it: a table of devices, a server, and how to open one."""

    def __init__(self, folder: Path, names: str = "d") -> None:
        self.folder = folder
        self.disk = FailingSyncs()
        self.served: set[str] = set()
        self.devices: dict[str, Device] = {}
        self.may_open = threading.Event()
        """Opening a device waits while this is clear."""
        self.may_open.set()
        self.opening = threading.Event()
        for name in names:
            Device.create(folder / name, name)
            self.devices[name] = self.open(name)
            self.served.add(name)
        self.control = DeviceControl(self.devices, self, self.open)

    @property
    def device(self) -> Device:
        """The one there is."""
        return self.devices["d"]

    def open(self, name: str) -> Device:
        """Open a device, made if its folder is empty."""
        if not self.may_open.is_set():
            self.opening.set()
            self.may_open.wait()
        path = self.folder / name
        if not path.exists():
            raise RingsteadError(f"{path} is empty (not mounted?)")
        if is_vacant(self.disk, str(path)):
            Device.create(path, name, filling=True)
        return Device.open(path, settings=SMALL, disk=self.disk)

    def add_device(self, name: str, device: Device) -> None:
        """See DeviceServer."""
        assert self.devices[name] is device
        self.served.add(name)

    async def remove_device(self, name: str) -> Device:
        """See DeviceServer."""
        self.served.remove(name)
        return self.devices[name]

    def put(self, number: int) -> Status:
        """Write an object; how that went."""
        (answer,) = self.device.apply([PutObject(hash_of(number), b"/a/c/%d" % number, 5, b"", b"data")])
        return Status(answer.status)


@pytest.fixture
def process(tmp_path: Path) -> Iterator[Process]:
    """A process with one device."""
    made = Process(tmp_path)
    yield made
    for device in made.devices.values():
        device.close()


async def test_after_a_failed_sync_a_release_opens_the_device_anew(process: Process) -> None:
    """In place, with its log cut where it was certain: what was acknowledged is there, and it takes writes again."""
    assert process.put(1) == Status.APPLIED
    process.disk.failing = True
    assert process.put(2) == Status.FENCED
    before = process.device
    with pytest.raises(Refused, match=r"can.t be released: .*the sync failed"):
        await process.control.release("d")
    assert process.device is before
    process.disk.failing = False
    assert "the sync failed" in process.control.describe("d")["fenced"]
    described = await process.control.release("d")
    assert described["fenced"] == ""
    assert process.device is not before
    assert process.served == {"d"}
    assert process.device.statistics().object_count == 1
    assert process.put(2) == Status.APPLIED
    assert process.device.check() == []


async def test_the_watcher_outlives_a_release_that_it_waited_for(process: Process) -> None:
    """It found the device closed while the release opened it anew, and has nothing left to do when its turn comes."""
    process.disk.failing = True
    assert process.put(1) == Status.FENCED
    process.disk.failing = False
    process.may_open.clear()
    async with trio.open_nursery() as watching:
        async with trio.open_nursery() as releasing:
            releasing.start_soon(process.control.release, "d")
            await trio.to_thread.run_sync(process.opening.wait)
            watching.start_soon(process.control.run)
            await trio.testing.wait_all_tasks_blocked()
            process.may_open.set()
        await trio.testing.wait_all_tasks_blocked()
        watching.cancel_scope.cancel()
    assert (await process.control.operations()["status"]({}))["closed"] == {}
    assert process.put(1) == Status.APPLIED


@pytest.mark.medium
async def test_the_watcher_leaves_alone_a_device_that_was_closed_meanwhile(tmp_path: Path) -> None:
    """While it replaces one device, the next one of its round is closed."""
    process = Process(tmp_path, "de")
    before = process.device
    process.control.check("d", before)
    before.path.rename(tmp_path / "old")
    before.path.mkdir()
    process.may_open.clear()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(process.control.run)
        await trio.to_thread.run_sync(process.opening.wait)
        process.devices.pop("e").close()
        process.may_open.set()
        async with process.control.turn:
            await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert process.device.uuid != before.uuid
    assert process.put(1) == Status.APPLIED
    process.device.close()


async def test_a_directory_that_cannot_be_examined_is_tried_again(process: Process) -> None:
    """A dead disk fails even `stat`, as a link to itself does. The watcher goes on, and says why the device is closed."""
    before = process.device
    process.control.check("d", before)
    before.path.rename(process.folder / "aside")
    process.control.check("d", before)
    with pytest.raises(Refused, match="not mounted"):
        await process.control.release("d")
    before.path.symlink_to(before.path)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(process.control.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert os.strerror(errno.ELOOP) in (await process.control.operations()["status"]({}))["closed"]["d"]


async def test_an_operator_fences_and_releases_without_opening_anew(process: Process) -> None:
    """Nothing is uncertain then."""
    before = process.device
    assert (await process.control.fence("d", "the disk sounds odd"))["fenced"] == "the disk sounds odd"
    assert process.put(1) == Status.FENCED
    with pytest.raises(Refused, match="is already fenced: the disk sounds odd"):
        await process.control.fence("d", "")
    await process.control.release("d")
    assert process.device is before
    assert process.put(1) == Status.APPLIED
    with pytest.raises(Refused, match="takes writes already"):
        await process.control.release("d")
    with pytest.raises(Refused, match="serves no device 'x'; it serves d"):
        await process.control.release("x")


async def test_a_disk_that_failed_a_read_is_fenced_once(
    process: Process, autojump_clock: trio.testing.MockClock
) -> None:
    """By whomever it was noted. After its release the auditor has some time to mend what can't be read."""
    noter = Suspects(RealDisk(), str(process.device.path))
    noter.note_disk_error("[Errno 5] Input/output error")
    process.control.check("d", process.device)
    assert process.device.fenced == "the disk failed to read: [Errno 5] Input/output error"
    await process.control.release("d")
    noter.note_disk_error("again")
    process.control.check("d", process.device)
    assert process.device.fenced == ""
    await trio.sleep(GRACE_S + 1)
    process.control.check("d", process.device)
    assert process.device.fenced == ""
    noter.note_disk_error("later")
    process.control.check("d", process.device)
    assert "later" in process.device.fenced


async def until_open(process: Process, before: Device) -> None:
    """Let the control watch until it has opened another device in the place of one."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(process.control.run)
        with trio.fail_after(60):
            while process.devices.get("d") in (None, before):
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()


@pytest.mark.medium
async def test_an_emptied_directory_becomes_a_new_device_by_itself(process: Process) -> None:
    """Also after notes were written into it; the new one takes writes, and knows that it lacks what the other had."""
    before = process.device
    process.control.check("d", before)
    for entry in before.path.iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    Suspects(RealDisk(), str(before.path)).note_disk_error("written by a reader that had it open")
    (before.path / "fence.json").write_text("{}")
    await until_open(process, before)
    assert process.served == {"d"}
    assert process.device.filling
    assert process.device.uuid != before.uuid
    assert process.put(1) == Status.APPLIED


async def test_nothing_is_written_to_a_mount_point_without_its_disk(tmp_path: Path) -> None:
    """An empty directory on another file system than the device's is left alone, until the disk is back."""
    with memory_folder() as disk:
        if os.stat(disk).st_dev == os.stat(tmp_path).st_dev:
            pytest.skip("there is only one file system here")
        place = tmp_path / "d"
        place.symlink_to(disk)
        process = Process(tmp_path)
        before = process.device
        process.control.check("d", before)
        place.unlink()
        place.mkdir()
        process.control.check("d", before)
        with pytest.raises(Refused, match="its disk is not mounted"):
            await process.control.release("d")
        assert list(place.iterdir()) == []
        place.rmdir()
        place.symlink_to(disk)
        await until_open(process, before)
        assert process.device.uuid == before.uuid
        assert process.device.fenced == ""
        process.device.close()


@pytest.mark.medium
async def test_a_directory_that_went_away_fences_its_device(process: Process) -> None:
    """It is not written to any more; released, what is at its path now is opened, and until something is, tried again."""
    process.control.check("d", process.device)
    assert process.device.fenced == ""
    shutil.rmtree(process.folder / "d")
    process.control.check("d", process.device)
    assert "no longer at" in process.device.fenced
    assert process.put(1) == Status.FENCED
    with pytest.raises(Refused, match="not mounted"):
        await process.control.release("d")
    assert (process.devices, process.served) == ({}, set())
    with pytest.raises(Refused, match=r"d is not open: .*keeps retrying"):
        await process.control.fence("d", "")
    Device.create(process.folder / "d", "d")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(process.control.run)
        with trio.fail_after(10):
            while "d" not in process.devices:
                await trio.sleep(0.01)
        nursery.cancel_scope.cancel()
    assert process.served == {"d"}
    assert process.put(1) == Status.APPLIED
