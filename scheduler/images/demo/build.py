"""Builds the demo image: a disk that boots on BIOS, on UEFI and under Xen, in 128 MiB (256 MiB on UEFI).

Problem: a first server needs an image, and a cloud image is hundreds of megabytes that boot for minutes under emulation.

Idea: Debian's cloud kernel, BusyBox, Dropbear and the QEMU guest agent on an ext4 file system, with the few scripts in
`guest/` in place of systemd, udev and cloud-init. Every tool writes to a plain file, so nothing is mounted and root is
not needed. GRUB is the boot loader because Xen's hosts read its configuration too.

    sector 0   GRUB's boot sector and the partition table; GRUB's core follows
    1 MiB      partition 2: the EFI system partition
    4 MiB      partition 1: the root file system. It is last on the disk, so that the guest can grow it
"""

from __future__ import annotations

import gzip
import lzma
import os
import platform
import shutil
import struct
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from scheduler.images.demo import packages
from scheduler.images.demo.packages import LIBRARIES, LOADER, BuildError, Unpacked, run

GUEST_FILES: Final = Path(__file__).with_name("guest")
USER: Final = "root"
MEMORY_MIB: Final = 128
MIB: Final = 1 << 20
SECTOR_BYTES: Final = 512
EFI_AT, ROOT_AT, DISK_BYTES = 1 * MIB, 4 * MIB, 96 * MIB

GUEST_PACKAGES: Final = (
    "linux-image-cloud-amd64",
    "busybox-static",
    "dropbear-bin",
    "openssh-client",
    "qemu-guest-agent",
    "e2fsprogs",
    "util-linux",
)
TOOL_PACKAGES: Final = ("grub-common", "grub-pc-bin", "grub-efi-amd64-bin", "kmod", "lz4", "mtools", "zstd")
GUEST_PROGRAMS: Final = ("dropbear", "dropbearkey", "scp", "qemu-ga", "mkfs.ext4", "e2fsck", "resize2fs", "lsblk")
DISK_MODULES: Final = ("virtio_pci", "virtio_blk", "xen-blkfront")
OTHER_MODULES: Final = (
    "virtio_net",
    "virtio_console",
    "virtio-rng",
    "virtio_balloon",
    "xen-netfront",
    "isofs",
    "button",
    "evdev",
)
GRUB_MODULES: Final = ("part_msdos", "ext2", "linux", "normal", "test")
_INSTEAD: Final = "use `ringstead image pull cirros` instead"


def check_machine(image: str = "demo image", instead: str = _INSTEAD) -> None:
    """Raise `BuildError`, with what to do, if this machine cannot build the image."""
    try:
        system = platform.freedesktop_os_release()
    except OSError:
        system = {}
    if system.get("ID") != "debian" or platform.machine() != "x86_64":
        this = f"{system.get('NAME', platform.system())} on {platform.machine()}"
        raise BuildError(f"the {image} is built on Debian for x86_64, and this is {this}; {instead}")
    providers = {"apt-cache": "apt", "apt-get": "apt", "dpkg-deb": "dpkg", "tar": "tar", "qemu-img": "qemu-utils"}
    if missing := [name for name in providers if shutil.which(name) is None]:
        wanted = " ".join(dict.fromkeys(providers[name] for name in missing))
        raise BuildError(f"building the {image} needs {', '.join(missing)}; run `sudo apt-get install {wanted}`")


def build(target: Path, report: Callable[[str], None] = lambda step: None) -> None:
    """Write the image as a qcow2 file, which appears only when it is complete. `report` is told each step."""
    check_machine()
    with tempfile.TemporaryDirectory(prefix="ringstead-demo-") as name:
        scratch = Path(name)
        report("downloading Debian's packages")
        archives = packages.download((*GUEST_PACKAGES, *TOOL_PACKAGES), scratch)
        report(f"unpacking {len(archives)} packages")
        assemble(Unpacked.of(archives, scratch / "packages"), scratch, target, report)


def assemble(tree: Unpacked, scratch: Path, target: Path, report: Callable[[str], None]) -> None:
    """Make the image from the unpacked packages."""
    report("writing the disk")
    root = scratch / "root"
    _fill_root(tree, root)
    write_disk(tree, root, target, DISK_BYTES, bytes_per_inode=65536)


def write_disk(
    tree: Unpacked, root: Path, target: Path, size_bytes: int, bytes_per_inode: int, label: bytes = b""
) -> None:
    """Add the kernel to the root folder, and make a bootable disk of it. Scratch files go beside that folder.

    The `label` ends where the first partition begins.
    """
    scratch = root.parent
    disk = scratch / "disk.raw"
    _add_kernel(tree, root, scratch / "initramfs")
    with disk.open("wb") as file:
        file.write(_bios_boot(tree, size_bytes))
        file.seek(EFI_AT - len(label))
        file.write(label)
        file.truncate(size_bytes)
    _write_efi_partition(tree, disk, scratch)
    _write_root_partition(tree, disk, root, bytes_per_inode)
    partial = target.with_name(f"{target.name}.{os.getpid()}.partial")
    try:
        run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", disk, partial.absolute())
        partial.replace(target)
    finally:
        partial.unlink(missing_ok=True)


def _fill_root(tree: Unpacked, root: Path) -> None:
    make_system(tree, root, GUEST_PROGRAMS)
    for folder in ("etc/dropbear", "root/.ssh"):
        (root / folder).mkdir()
    (root / "etc/passwd").write_text("root::0:0::/root:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\n")
    (root / "etc/hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")
    shutil.copyfile(GUEST_FILES / "inittab", root / "etc/inittab")
    shutil.copyfile(GUEST_FILES / "start", root / "usr/sbin/start").chmod(0o755)
    # Xen's GRUB unpacks the kernel of a paravirtualized guest itself, and knows neither LZ4 nor Zstandard.
    (kernel,) = (tree.root / "boot").glob("vmlinuz-*")
    (root / "boot/vmlinux.gz").write_bytes(gzip.compress(unpacked_kernel(tree, kernel.read_bytes()), 1))


def make_system(tree: Unpacked, root: Path, programs: Sequence[str]) -> None:
    """A root folder with BusyBox, these programs, and the scripts for devices. It has no accounts and no inittab."""
    packages.make_root(root)
    for folder in ("boot/grub", "dev", "etc", "mnt", "proc", "root", "run", "sys", "tmp", "var/lib", LIBRARIES):
        (root / folder).mkdir(parents=True)
    (root / "var/run").symlink_to("../run")
    (root / "etc/mtab").symlink_to("../proc/mounts")
    (root / "etc/resolv.conf").symlink_to("../run/resolv.conf")
    shutil.copy(tree.root / "etc/mke2fs.conf", root / "etc")
    shutil.copy(tree.root / LOADER, root / "usr/lib64")
    for name in programs:
        shutil.copy(tree.program(name), root / "usr/sbin" / name)
        for library in tree.libraries(tree.program(name)):
            shutil.copy(library, root / LIBRARIES)
    shutil.copy(tree.program("busybox"), root / "usr/bin")
    for applet in run(tree.program("busybox"), "--list-full").decode().split():
        if not (root / applet).exists():
            (root / applet).symlink_to("/usr/bin/busybox")
    shutil.copyfile(GUEST_FILES / "grub.cfg", root / "boot/grub/grub.cfg")
    for name in ("hotplug", "dhcp-lease", "shutdown"):
        shutil.copyfile(GUEST_FILES / name, root / "usr/sbin" / name).chmod(0o755)
    (root / "etc/acpi/PWRF").mkdir(parents=True)
    (root / "etc/acpi/PWRF/00000080").symlink_to("/usr/sbin/shutdown")  # what BusyBox's acpid runs for the power button


def _add_kernel(tree: Unpacked, root: Path, initramfs: Path) -> None:
    (kernel,) = (tree.root / "boot").glob("vmlinuz-*")
    version = kernel.name.removeprefix("vmlinuz-")
    shutil.copyfile(kernel, root / "boot/vmlinuz")
    tree.run("depmod", "-b", tree.root, version)
    early = module_files(tree, version, DISK_MODULES)
    copy_modules(early, initramfs / "modules")
    copy_modules(
        [each for each in module_files(tree, version, OTHER_MODULES) if each not in early], root / "usr/lib/modules"
    )
    copy_modules(module_files(tree, version, ["efivarfs"]), root / "usr/lib/efi-modules")  # they fail to load on a BIOS
    (root / "boot/initrd").write_bytes(pack_initramfs(tree, initramfs, (GUEST_FILES / "init").read_text()))


def pack_initramfs(tree: Unpacked, folder: Path, init: str) -> bytes:
    """The folder with BusyBox and an init script, not compressed: an emulated CPU reads faster than it unpacks."""
    shutil.copy(tree.program("busybox"), folder)
    (folder / "init").write_text(init)
    (folder / "init").chmod(0o755)
    names = "".join(f"{path.relative_to(folder)}\n" for path in sorted(folder.rglob("*")))
    return run(tree.program("busybox"), "cpio", "-o", "-H", "newc", "-R", "0:0", cwd=folder, given=names.encode())


def unpacked_kernel(tree: Unpacked, image: bytes) -> bytes:
    """The ELF file inside a bzImage. The offsets are those of Linux's x86 boot protocol."""
    offset, length = struct.unpack_from("<II", image, 0x248)
    start = (image[0x1F1] + 1) * SECTOR_BYTES + offset
    payload = image[start : start + length - 4]  # the unpacked size follows the stream
    if payload.startswith(b"\xfd7zXZ"):
        return lzma.decompress(payload)
    return tree.run("zstd" if payload.startswith(b"\x28\xb5\x2f\xfd") else "lz4", "-dc", given=payload)


def module_files(tree: Unpacked, version: str, names: Sequence[str]) -> list[Path]:
    """The files of the modules and of those that they need, in the order of loading."""
    listing = tree.run("modprobe", "-C", os.devnull, "-d", tree.root, "-S", version, "--show-depends", "-a", *names)
    lines = dict.fromkeys(line for line in listing.decode().splitlines() if line.startswith("insmod "))
    return [Path(line[len("insmod ") : line.rindex(".ko")] + line[line.rindex(".ko") :].split()[0]) for line in lines]


def copy_modules(files: Sequence[Path], folder: Path) -> None:
    """Copy kernel modules and number them, so that a shell pattern lists them in the order of loading."""
    folder.mkdir(parents=True)
    for index, file in enumerate(files):
        content = lzma.decompress(file.read_bytes()) if file.suffix == ".xz" else file.read_bytes()
        (folder / f"{index:02}-{file.name.removesuffix('.xz')}").write_bytes(content)


def _grub(tree: Unpacked, target: str, *modules: str) -> bytes:
    """Build GRUB's image for a platform. It reads its configuration from the disk that it was loaded from."""
    folder = tree.root / "usr/lib/grub" / target
    image = folder / "demo.img"
    tree.run(
        "grub-mkimage", "-d", folder, "-O", target, "-o", image, "-p", "(,msdos1)/boot/grub", *GRUB_MODULES, *modules
    )
    return image.read_bytes()


def _bios_boot(tree: Unpacked, size_bytes: int) -> bytes:
    """The start of the disk: the boot sector with the partition table, and GRUB's core."""
    sector = bytearray((tree.root / "usr/lib/grub/i386-pc/boot.img").read_bytes()[:440].ljust(510, b"\0") + b"\x55\xaa")
    use_lba = b"\xfe\xff\xff"
    for index, (flags, kind, start, end) in enumerate(((0x80, 0x83, ROOT_AT, size_bytes), (0, 0xEF, EFI_AT, ROOT_AT))):
        entry = (flags, use_lba, kind, use_lba, start // SECTOR_BYTES, (end - start) // SECTOR_BYTES)
        struct.pack_into("<B3sB3sII", sector, 446 + 16 * index, *entry)
    return bytes(sector) + _grub(tree, "i386-pc", "biosdisk")


def _write_efi_partition(tree: Unpacked, disk: Path, scratch: Path) -> None:
    (scratch / "EFI/BOOT").mkdir(parents=True)
    (scratch / "EFI/BOOT/BOOTX64.EFI").write_bytes(_grub(tree, "x86_64-efi", "efi_gop"))
    partition = ("-i", f"{disk}@@{EFI_AT}")
    tree.run("mformat", *partition, "-T", str((ROOT_AT - EFI_AT) // SECTOR_BYTES), "-h", "16", "-s", "32", "::")
    tree.run("mcopy", *partition, "-s", scratch / "EFI", "::")


def _write_root_partition(tree: Unpacked, disk: Path, root: Path, bytes_per_inode: int) -> None:
    # With meta_bg and few inodes, growing to a large disk writes little.
    layout = ("-b", "4096", f"-i{bytes_per_inode}", "-O", "meta_bg,^resize_inode", "-E", f"offset={ROOT_AT},nodiscard")
    size = f"{(disk.stat().st_size - ROOT_AT) // MIB}M"
    tree.run("mkfs.ext4", "-qF", "-L", "demo-root", *layout, "-d", root, disk, size)
    # mke2fs copies owners and modes, which depend on the builder's account and umask.
    commands = []
    for path in root.rglob("*"):
        name, mode = f"/{path.relative_to(root)}", path.lstat().st_mode
        rights = {"/tmp": 0o1777, "/root": 0o700}.get(name, 0o755 if mode & 0o100 else 0o644)
        commands += [f"sif {name} {field}" for field in ("uid 0", "gid 0", f"mode 0{mode & ~0o7777 | rights:o}")]
    tree.run("debugfs", "-w", "-f", "-", f"{disk}?offset={ROOT_AT}", given="\n".join(commands).encode())


if __name__ == "__main__":
    try:
        build(Path(sys.argv[1]), print)
    except BuildError as error:
        sys.exit(str(error))
