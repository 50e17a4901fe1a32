"""Builds three disks with real file systems, as after a power cut. A VM makes them, so this needs no root.

    1.raw   GPT: FAT, ext4, LVM, swap, and half of a Btrfs
    2.raw   MBR: NTFS, LUKS, and in an extended partition LVM and BitLocker's boot sector
    3.raw   the other half of the Btrfs

The volume group spans the first two disks. It has XFS on one volume, and ext4 on a thin one.

    python -m tests.backup_files.disks FOLDER
"""

from __future__ import annotations

import io
import shutil
import sys
import tarfile
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from scheduler.backup_files import bundle
from scheduler.backup_files.dialogue import Dialogue
from scheduler.backup_files.verbs import MEMORY_MIB
from scheduler.images.demo import packages
from scheduler.images.demo.packages import Unpacked
from scheduler.libvirt.agent.sockets import listen_at
from tests.support.guest import built

MIB = 1 << 20
IMAGE = built("file-reader.img")
DISKS = [built("guest-disks") / f"{number}.raw" for number in (1, 2, 3)]
EXT4_AT = 34 * MIB
_TABLES = (
    (500, "label: gpt\n,33M\n,64M\n,200M\n,8M\n,160M\n"),
    (300, "label: dos\n,32M\n,20M\n,,E\n,200M\n280M,4M\n"),
    (160, ""),
)
_PACKAGES = ("e2fsprogs", "xfsprogs", "btrfs-progs", "dosfstools", "ntfs-3g", "util-linux", "fdisk", "cryptsetup-bin")
_TOOLS = ("mkfs.ext4", "mkfs.xfs", "mkfs.btrfs", "mkfs.fat", "mkntfs", "mkswap")


@asynccontextmanager
async def booted(folder: Path, drives: list[str]) -> AsyncIterator[trio.abc.Stream]:
    """Run the reader's image in QEMU with these values of `-drive`, and yield its port."""
    for name, content in zip(("kernel", "ramdisk"), bundle.split(IMAGE.read_bytes()), strict=True):
        (folder / name).write_bytes(content)
    command = ["qemu-system-x86_64", "-nodefaults", "-display", "none", "-no-reboot", "-m", str(MEMORY_MIB)]
    command += ["-kernel", "kernel", "-initrd", "ramdisk", "-serial", "file:console"]
    command += ["-append", "quiet panic=-1 cryptomgr.notests no_timer_check console=ttyS0"]
    command += ["-chardev", "socket,id=port,path=port", "-device", "virtio-serial"]
    command += ["-device", "virtserialport,chardev=port,name=files"]
    for number, drive in enumerate(drives, 1):
        command += ["-drive", f"if=none,id=d{number},format=raw,{drive}"]
        command += ["-device", f"virtio-blk,drive=d{number},serial=disk{number}"]
    async with await listen_at(folder / "port") as listener:
        process = await trio.lowlevel.open_process(command, cwd=folder)
        try:
            async with await listener.accept() as port:
                yield port
        finally:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
            print((folder / "console").read_text(errors="replace"))


def _program(tree: Unpacked) -> bytes:
    """Return `fill_disks.py` and the tools that it runs, as the archive that the image expects."""
    files = {"scheduler/backup_files/guest/__main__.py": Path(__file__).with_name("fill_disks.py")}
    for name in _TOOLS:
        files[f"bin/{name}"] = tree.program(name)
        files |= {f"lib/{library.name}": library for library in tree.libraries(tree.program(name))}
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", dereference=True, format=tarfile.GNU_FORMAT) as tar:
        for name, path in files.items():
            tar.add(path, name)
    return archive.getvalue()


async def _fill(tree: Unpacked, folder: Path, disks: list[Path]) -> None:
    async with booted(folder, [f"file={disk}" for disk in disks]) as port:
        await Dialogue(port).start(_program(tree))
        output = b"".join([piece async for piece in port]).decode(errors="replace")
    assert output.endswith("filled\n"), output


def _add_encrypted(tree: Unpacked, folder: Path, disk: Path) -> None:
    """Write a real header of LUKS, and the fields by which `blkid` knows BitLocker."""
    (luks := folder / "luks").write_bytes(bytes(20 * MIB))
    cheap = ("--pbkdf", "pbkdf2", "--pbkdf-force-iterations", "1000", "--luks2-keyslots-size", "1M")
    tree.run("cryptsetup", "luksFormat", "-q", "--disable-locks", "--key-file=-", *cheap, luks, given=b"passphrase")
    with disk.open("r+b") as file:
        file.seek(33 * MIB)
        file.write(luks.read_bytes()[: 2 * MIB])
        file.seek(280 * MIB)
        file.write(b"\xeb\x58\x90-FVE-FS-".ljust(176, b"\0") + (4096).to_bytes(8, "little"))
        file.seek(280 * MIB + 4096)
        file.write(b"-FVE-FS-\0\0\2\0")


def _check_journals(tree: Unpacked, folder: Path, disks: list[Path]) -> None:
    """Assert that tools which ignore the journals do not see the last files."""
    assert b"late.txt" not in (root := tree.run("debugfs", "-R", "ls /", f"{disks[0]}?offset={EXT4_AT}"))
    assert b"odd" in root
    assert b"log_root\t\t0\n" not in tree.run("btrfs", "inspect-internal", "dump-super", disks[2])
    with disks[0].open("rb") as first, (folder / "xfs").open("wb") as start:
        first.seek(99 * MIB)  # the first extent of LVM
        start.write(first.read(16 * MIB))
        start.truncate(320 * MIB)
    root = tree.run("xfs_db", "-r", "-c", "sb 0", "-c", "addr rootino", "-c", "print", folder / "xfs")
    assert b"late.txt" not in root, root


def build(target: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        tree = Unpacked.of(packages.download(_PACKAGES, folder), folder / "packages")
        disks = [folder / each.name for each in DISKS]
        for disk, (size_mib, table) in zip(disks, _TABLES, strict=True):
            with disk.open("wb") as file:
                file.truncate(size_mib * MIB)
            if table:
                tree.run("sfdisk", "--no-tell-kernel", disk, given=table.encode())
        _add_encrypted(tree, folder, disks[1])
        trio.run(_fill, tree, folder, disks)
        _check_journals(tree, folder, disks)
        target.mkdir(parents=True, exist_ok=True)
        for disk in disks:
            shutil.move(disk, target / disk.name)


if __name__ == "__main__":
    build(Path(sys.argv[1]))
