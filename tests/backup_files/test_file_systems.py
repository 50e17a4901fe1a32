"""The file reader in QEMU, on real file systems that it gets from the NBD server."""

from __future__ import annotations

import hashlib
import os
import stat
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from queue import Queue
from threading import Thread
from typing import Any

import pytest
import trio

from scheduler.backup_files import names
from scheduler.backup_files.dialogue import Dialogue, packed_program
from scheduler.backup_files.download import Download
from scheduler.backup_files.model import Question, Reply
from scheduler.backup_files.nbd import DiskServer
from scheduler.backup_files.saving import Saver, saving
from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.libvirt.agent.sockets import listen_at
from tests.backup_files.disks import DISKS, booted
from tests.backup_files.fill_disks import MANY_COUNT, ODD_NAMES, SPARSE_BYTES, large_content
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.slow, full_size_only]

Ask = Callable[[Question], Reply]
PATHS = {
    "fat": "/disk1-part1",
    "ext4": "/disk1-part2",
    "btrfs": "/disk1-part5",
    "ntfs": "/disk2-part1",
    "xfs": "/lvm-my--vg-data",
    "thin": "/lvm-my--vg-thin",
}


class FileDisk:
    """What the NBD server needs of a `StoredDisk`, from a file."""

    def __init__(self, path: Path) -> None:
        self.size_bytes = path.stat().st_size
        self.fetched_bytes = 0
        self._path = path

    async def block(self, index: int) -> bytes:
        self.fetched_bytes += BLOCK_BYTES
        with self._path.open("rb") as file:
            return os.pread(file.fileno(), BLOCK_BYTES, index * BLOCK_BYTES)


@contextmanager
def reader(folder: Path, disks: list[Any]) -> Iterator[Ask]:
    """Run a reader of these disks in another thread, so that several tests can share it."""
    started: Queue[Any] = Queue()

    async def run() -> None:
        drives = [f"readonly=on,file=nbd+unix:///{number}?socket=nbd" for number in range(1, len(disks) + 1)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, DiskServer(disks).serve, [await listen_at(folder / "nbd")])
            async with booted(folder, drives) as port:
                dialogue = Dialogue(port)
                await dialogue.start(packed_program())
                started.put((dialogue, nursery.cancel_scope, trio.lowlevel.current_trio_token()))
                await trio.sleep_forever()

    thread = Thread(target=trio.run, args=[run], daemon=True)
    thread.start()
    dialogue, scope, token = started.get(timeout=120)
    try:
        yield lambda question: trio.from_thread.run(dialogue.ask, question, trio_token=token)
    finally:
        trio.from_thread.run_sync(scope.cancel, trio_token=token)
        thread.join()


@pytest.fixture(scope="module")
def ask(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Ask]:
    with reader(tmp_path_factory.mktemp("reader"), [*map(FileDisk, DISKS)]) as asking:
        yield asking


def fetch(ask: Ask, path: str, target: Path) -> Saver:
    download = Download(path)
    with saving(target) as saver:
        while download.question is not None:
            reply = ask(download.question)
            assert (reply.problem, reply.warning) == ("", "")
            for piece in download.take(reply):
                saver.write(piece)
    return saver


def test_all_file_systems_are_found(ask: Ask) -> None:
    """Partitions of GPT and MBR, a volume group across two disks, and a Btrfs across two appear once each."""
    found = {each.name: (each.kind, each.label.lower()) for each in ask(Question("/")).file_systems}
    assert found == {
        "disk1-part1": ("vfat", "fat"),
        "disk1-part2": ("ext4", "ext4"),
        "disk1-part4": ("swap", ""),
        "disk1-part5": ("btrfs", "btrfs"),
        "disk2-part1": ("ntfs", "ntfs"),
        "disk2-part2": ("crypto_LUKS", ""),
        "disk2-part6": ("BitLocker", ""),
        "lvm-my--vg-data": ("xfs", "xfs"),
        "lvm-my--vg-thin": ("ext4", "thin"),
    }


@pytest.mark.parametrize("label", PATHS)
def test_a_folder_comes_back(ask: Ask, tmp_path: Path, label: str) -> None:
    """Names outside ASCII, and a file that needs several replies, arrive unchanged."""
    fetch(ask, f"{PATHS[label]}/files", tmp_path / "files")
    found = {path.name: path.read_bytes() for path in (tmp_path / "files").iterdir()}
    assert found == {"Grüße.txt": label.encode(), "large": large_content()}


@pytest.mark.parametrize("label", ["ext4", "xfs", "btrfs"])
def test_the_journal_is_replayed(ask: Ask, tmp_path: Path, label: str) -> None:
    """A file that only the journal knows is there. The builder of the disks has checked that nothing else knows it."""
    fetch(ask, f"{PATHS[label]}/late.txt", tmp_path / "late")
    assert (tmp_path / "late").read_text() == f"late on {label}"


@pytest.mark.parametrize(
    ("path", "words"),
    [
        ("/disk2-part2", "/disk2-part2: it is encrypted with LUKS; restore"),
        ("/disk2-part6/Users", "/disk2-part6: it is encrypted with BitLocker; restore"),
        ("/home/secret", "/disk1-part2/home/secret: it is encrypted with fscrypt; restore"),
        ("/home/secret/file", "/disk1-part2/home/secret: it is encrypted with fscrypt; restore"),
        ("/files", "several file systems have /files; begin the path with /disk1-part1/files or"),
        ("/nothing", "no file system of the backup has /nothing; /disk2-part2 was not searched"),
        ("/etc/nothing", "the backup has no /disk1-part2/etc/nothing"),
        ("/odd/loop", "/disk1-part2/odd/loop: its links form a loop"),
        ("/disk1-part2/../../busybox", "the backup has no /disk1-part2/busybox"),
    ],
)
def test_what_cannot_be_read_gets_one_line(ask: Ask, path: str, words: str) -> None:
    """Encryption and wrong paths are explained, and no path reaches the reader's own files."""
    assert ask(Question(path)).problem.startswith(words)


def test_links_are_followed_inside_their_file_system(ask: Ask) -> None:
    """Absolute targets and too many `..` begin at the file system's root."""
    assert ask(Question("/odd/absolute")).path == ask(Question("/odd/up/hostname")).path == "/disk1-part2/etc/hostname"


def test_all_kinds_of_entries_are_fetched_safely(ask: Ask, tmp_path: Path) -> None:
    """Odd names keep their bytes, links stay links, holes stay holes, and devices and set-user-id bits are dropped."""
    saver = fetch(ask, "/odd", odd := tmp_path / "odd")
    assert [piece.entry.name for piece in saver.skipped] == ["device", "pipe"]
    for name in ODD_NAMES:
        assert (odd / os.fsdecode(name)).read_bytes() == name
        assert ask(Question(f"/odd/{names.escape(name)}", is_download=True)).pieces[0].data == name
    assert os.readlink(odd / "absolute") == "/etc/hostname"
    assert (odd / "hard").read_text() == (odd / "sub/deep.txt").read_text() == "deep\n"
    assert (odd / "empty").read_bytes() == b""
    about = (odd / "setuid").stat()
    assert (stat.S_IMODE(about.st_mode), about.st_mtime) == (0o755, 1_000_000_000)
    half = bytes(SPARSE_BYTES // 2)
    assert (odd / "sparse").read_bytes() == half + b"middle" + half[6:]
    assert (odd / "sparse").stat().st_blocks * 512 < 2 << 20


def test_an_encrypted_folder_is_left_out_by_name(ask: Ask, tmp_path: Path) -> None:
    """The rest of its parent arrives."""
    (piece,) = fetch(ask, "/home", tmp_path / "home").skipped
    assert (piece.entry.name, piece.entry.problem.partition(";")[0]) == ("secret", "it is encrypted with fscrypt")
    assert os.listdir(tmp_path / "home") == ["public"]


def test_many_files_come_in_parts(ask: Ask, tmp_path: Path) -> None:
    """Listings and downloads go on where the last reply ended."""
    assert fetch(ask, "/many", tmp_path / "many").file_count == MANY_COUNT
    question, listed = Question("/many/0"), []
    while (reply := ask(question)).entries:
        listed += [each.name for each in reply.entries]
        question = replace(question, after=listed[-1])
    assert listed == [f"{index:04}" for index in range(1100)]
    assert len(ask(Question("/many/0", prefix="107")).entries) == 10


def test_missing_and_damaged_disks_are_explained(tmp_path: Path) -> None:
    """A backup of one volume may have only a part of a volume group or of a Btrfs."""
    with reader(tmp_path, [FileDisk(DISKS[0])]) as ask:
        assert "a part of it is on a disk that is not in this backup" in ask(Question(PATHS["xfs"])).problem
        problem = ask(Question(PATHS["btrfs"])).problem
        assert problem.startswith("/disk1-part5: it can't be mounted (BTRFS error"), problem
        assert ask(Question("/etc")).entries[0].name == "hostname"


def test_copies_of_a_btrfs_are_read_under_their_own_names(tmp_path: Path) -> None:
    """They have the same UUIDs, and differ in one small file, whose content is in a node of the tree."""
    (tmp_path / "root").mkdir()
    (tmp_path / "root/note").write_text("the original")
    original, copy = tmp_path / "1.raw", tmp_path / "2.raw"
    options = ("--quiet", "--csum", "sha256", "--nodesize", "4096", "--rootdir", tmp_path / "root")
    with original.open("wb") as file:
        file.truncate(128 << 20)
    subprocess.run(["mkfs.btrfs", *options, original], check=True)
    disk = bytearray(original.read_bytes())
    while (at := disk.find(b"the original")) >= 0:
        disk[at : at + 12] = b"the snapshot"
        node = at - at % 4096
        disk[node : node + 32] = hashlib.sha256(disk[node + 32 : node + 4096]).digest()
    copy.write_bytes(disk)
    with reader(tmp_path, [FileDisk(original), FileDisk(copy)]) as ask:
        assert [each.name for each in ask(Question("/")).file_systems] == ["disk1", "disk2"]
        assert ask(Question("/note")).problem.startswith("several file systems have /note")
        for path, content in [("/disk1/note", b"the original"), ("/disk2/note", b"the snapshot")] * 2:
            reply = ask(Question(path, is_download=True))
            assert (reply.problem, [piece.data for piece in reply.pieces]) == ("", [content])


def test_an_ntfs_whose_log_cannot_be_replayed_is_read_with_a_warning(tmp_path: Path) -> None:
    """Only Windows writes a real log. This one begins with a restart page that makes no sense."""
    with DISKS[1].open("rb") as file:
        volume = bytearray(os.pread(file.fileno(), 32 << 20, 1 << 20))
    log_at = volume.index(b"\xff" * (64 << 10))
    log_at += -log_at % 4096
    volume[log_at : log_at + 4096] = b"RSTR".ljust(4096, b"\1")
    (path := tmp_path / "ntfs.raw").write_bytes(volume)
    with reader(tmp_path, [FileDisk(path)]) as ask:
        reply = ask(Question("/disk1/files"))
    assert (len(reply.entries), reply.warning.partition(",")[0]) == (2, "the log of /disk1 could not be replayed")


def test_a_small_file_of_a_large_disk_fetches_little(tmp_path: Path) -> None:
    """The ext4 has 10 GiB in use. Every block counts as if it were stored, and did not compress."""
    (tmp_path / "root/etc").mkdir(parents=True)
    (tmp_path / "root/etc/hostname").write_text("web")
    path = tmp_path / "large.raw"
    subprocess.run(["mkfs.ext4", "-q", "-d", tmp_path / "root", path, "16G"], check=True)
    filling = "".join(f"write /dev/null {index}\nfallocate {index} 0 {(1 << 18) - 1}\n" for index in range(10))
    about = subprocess.check_output(["debugfs", "-w", "-f", "-", path], input=f"{filling}stats -h\n", text=True)
    assert int(about.partition("Free blocks:")[2].split()[0]) * 4096 < 6 << 30
    with reader(tmp_path, [disk := FileDisk(path)]) as ask:
        fetch(ask, "/etc/hostname", tmp_path / "hostname")
    print(f"fetched {disk.fetched_bytes >> 20} MiB")
    assert ((tmp_path / "hostname").read_text(), disk.fetched_bytes < 100 << 20) == ("web", True)
