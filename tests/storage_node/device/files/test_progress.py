"""A device whose directory was put back to an older state is told so by whoever remembers more, and says so itself."""

from __future__ import annotations

import errno
import shutil
from contextlib import closing
from pathlib import Path

from storage_node.device.device import Device
from storage_node.device.files.disk import RealDisk
from storage_node.device.files.progress import OPENINGS_NAME
from storage_node.device.reads.reader import LocalReader
from storage_node.wire.operations import CheckProgress, GetObject, MarkFilled, PutObject, Status
from storage_node.wire.remembered import Remembered, is_old_copy
from tests.storage_node.devices import die, hash_of, make_device, open_device


def put(device: Device, number: int) -> None:
    """Store an object."""
    (answer,) = device.apply([PutObject(hash_of(number), b"/a/c/%d" % number, 5, b"", b"data")])
    assert answer.status == Status.APPLIED


def check(device: Device, peer: Remembered) -> int:
    """Hold the device against what a peer remembers, as its client does when it connects."""
    known = peer.question(device.uuid)
    status = device.read(CheckProgress(known)).status if known else Status.APPLIED
    peer.note(device.uuid, device.statistics().progress)
    return status


def test_a_device_that_lives_on_has_come_as_far_as_is_remembered(memory_path: Path) -> None:
    """Whether it is closed in order or dies, and whatever it takes between."""
    device, peer = make_device(memory_path / "d"), Remembered()
    for number in range(6):
        assert check(device, peer) == Status.APPLIED
        put(device, number)
        assert check(device, peer) == Status.APPLIED
        (device.close if number % 2 else lambda device=device: die(device))()
        device = open_device(memory_path / "d")
    assert check(device, peer) == Status.APPLIED
    assert not device.filling
    device.close()


def test_an_older_copy_is_noticed_once(memory_path: Path) -> None:
    """Also after it has written more than it ever had; once it is filled the same loss is not brought up again."""
    device, peer, other = make_device(memory_path / "d"), Remembered(), Remembered()
    put(device, 1)
    device.close()
    shutil.copytree(memory_path / "d", memory_path / "copy")
    device = open_device(memory_path / "d")
    put(device, 2)
    for remembering in (peer, other):
        check(device, remembering)
    device.close()

    shutil.rmtree(memory_path / "d")
    (memory_path / "copy").rename(memory_path / "d")
    device = open_device(memory_path / "d")
    for number in range(10, 20):
        put(device, number)
    assert check(device, peer) == Status.NEWER
    assert is_old_copy(device.filling)
    filling = device.filling
    device.close()
    device = open_device(memory_path / "d")
    assert device.filling == filling
    assert device.apply([MarkFilled(filling)])[0].status == Status.APPLIED
    assert check(device, peer) == check(device, other) == Status.APPLIED
    assert not device.filling
    device.close()


def test_an_unused_reader_waits_for_the_check_of_a_copy(memory_path: Path) -> None:
    """The directory is replaced between the reader's creation and its first read."""
    device = make_device(memory_path / "d")
    put(device, 1)
    device.close()
    question = GetObject(hash_of(1), b"/a/c/1", False)
    with closing(LocalReader(memory_path / "d")) as reader:
        reader.vouched = lambda: False
        (memory_path / "d").rename(memory_path / "original")
        shutil.copytree(memory_path / "original", memory_path / "d")
        assert reader.read(question).status == Status.UNREACHABLE
        reader.vouched = lambda: True
        assert reader.read(question).status == Status.FOUND


def test_every_peer_is_told_of_an_older_copy(memory_path: Path) -> None:
    """Peers connect at once, so their handshakes come before the first question. Each learns it from its own answer."""
    device, peers = make_device(memory_path / "d"), [Remembered(), Remembered(), Remembered()]
    check(device, peers[2])  # this one remembers no more than the copy has
    device.close()
    shutil.copytree(memory_path / "d", memory_path / "copy")
    device = open_device(memory_path / "d")
    put(device, 1)
    for peer in peers[:2]:
        check(device, peer)
    device.close()

    device = open_device(memory_path / "copy")
    assert [check(device, peer) for peer in peers] == [Status.NEWER] * 3
    device.close()


def test_a_copy_of_the_newest_state_is_no_older_one(memory_path: Path) -> None:
    """What was moved to another disk as it was lacks nothing."""
    device, peer = make_device(memory_path / "d"), Remembered()
    put(device, 1)
    check(device, peer)
    device.close()
    shutil.copytree(memory_path / "d", memory_path / "moved")
    device = open_device(memory_path / "moved")
    assert check(device, peer) == Status.APPLIED
    device.close()


def test_a_disk_that_was_replaced_and_comes_back_is_an_older_copy(memory_path: Path) -> None:
    """The new one in its place owes nothing to what is remembered; the old one does."""
    old, new, peer = make_device(memory_path / "old"), make_device(memory_path / "new"), Remembered()
    put(old, 1)
    assert check(old, peer) == Status.APPLIED
    peer.note(new.uuid, b"")  # met, and gone again before it told more
    assert check(new, peer) == Status.APPLIED
    assert not new.filling
    assert check(old, peer) == Status.NEWER
    assert is_old_copy(old.filling)
    old.close()
    new.close()


def test_an_index_that_was_copied_while_in_use_is_made_again(memory_path: Path) -> None:
    """Its pages may be of different moments. One that was copied after an orderly end is taken as it is."""
    device = make_device(memory_path / "d")
    put(device, 1)
    device.checkpoint()
    put(device, 2)
    shutil.copytree(memory_path / "d", memory_path / "live")
    device.close()
    shutil.copytree(memory_path / "d", memory_path / "resting")
    for name, noted in (("live", True), ("resting", False)):
        copy = open_device(memory_path / name)
        assert any("rebuilt from the log" in note for note in copy.notes) is noted
        assert copy.statistics().object_count == 2
        assert copy.check() == []
        copy.close()
        copy = open_device(memory_path / name)
        assert copy.notes == []
        copy.close()


def test_a_device_that_cannot_store_its_opening_still_answers(memory_path: Path) -> None:
    """On a full disk it is no old copy, and tells no progress that a restart would not know."""

    class NoRoomForOpenings(RealDisk):
        def rename(self, source, target):
            if target.endswith(OPENINGS_NAME):
                raise OSError(errno.ENOSPC, "no room")
            super().rename(source, target)

    device, peer = make_device(memory_path / "d"), Remembered()
    put(device, 1)
    check(device, peer)
    device.close()
    for disk, tells_progress in ((NoRoomForOpenings(), False), (RealDisk(), True)):
        device = open_device(memory_path / "d", disk=disk)
        assert check(device, peer) == Status.APPLIED
        assert bool(device.statistics().progress) == tells_progress
        assert not device.filling
        device.close()
