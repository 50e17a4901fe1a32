"""The installer's ramdisk: BusyBox, Python, a few disk tools, and the drivers of servers' disks, NICs and keyboards.

It has no udev and no tools for RAID or LVM, so nothing touches a disk by itself. Drivers for Fibre Channel and iSCSI
adapters are left out: they are large, and the disks behind them may belong to other machines.
"""

from __future__ import annotations

import lzma
import re
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from scheduler.images.demo import packages
from scheduler.images.demo.build import GUEST_FILES, module_files
from scheduler.images.demo.packages import LIBRARIES, LOADER, Unpacked, run
from scheduler.metal.image.debian import Debian
from scheduler.metal.image.program import FILES, copy_installer

KERNEL_OPTIONS: Final = "console=tty0 console=ttyS0,115200 quiet panic=30 scsi_mod.scan=sync cryptomgr.notests"
_PROGRAMS: Final = (
    *("python3", "modprobe", "zstd", "blkid", "partx", "mount", "umount", "losetup"),
    *("mkfs.ext4", "tune2fs", "resize2fs", "debugfs"),
)
_DRIVERS: Final = re.compile(
    r"kernel/drivers/(ata|nvme/host|scsi|message/fusion|mmc|virtio|pci/controller|usb/(host|storage)|net/(ethernet|phy|usb))/"
    r"(?!.*\b(lpfc|qla2xxx|qla4xxx|bfa|fnic|qedf|qedi|bnx2fc|bnx2i|be2iscsi|csiostor|cxgbi|elx|fcoe|libfc|mlxsw|mptfc|pcmcia"
    r"|scsi_debug|nvme-(fc|rdma|tcp))\b)"
)
_MODULES: Final = (
    *("virtio_blk", "virtio_net", "virtio-rng", "vmxnet3", "hv_netvsc", "mtip32xx", "usbhid", "hid-generic"),
    *("button", "evdev", "loop", "efivarfs", "ext4", "xfs", "btrfs", "xxhash_generic"),
)
_UNUSED: Final = shutil.ignore_patterns(
    *("__pycache__", "test", "_test*", "_xx*", "xx*", "asyncio", "xml*", "unittest", "pydoc*", "multiprocessing"),
    *(
        "distutils",
        "lib2to3",
        "sitecustomize.py",
        "_pydecimal.py",
        "turtle.py",
        "cp[0-9]*.py",
        "mac_*.py",
        "iso8859*.py",
    ),
    *("config-*", "*sqlite3*", "*curses*", "*dbm*", "readline*", "nis*", "_codecs_*", "venv", "wsgiref", "_pyrepl"),
)


def write_ramdisk(debian: Debian, root: Path, target: Path) -> None:
    """Assemble the installer's ramdisk in the scratch folder `root`, and write it, compressed, to the file `target`."""
    packages.make_root(root)
    for folder in ("dev", "etc/acpi/PWRF", "proc", "run", "sys", "tmp", LIBRARIES):
        (root / folder).mkdir(parents=True)
    shutil.copy(debian.base.root / LOADER, root / "usr/lib64")
    shutil.copy(debian.base.root / LIBRARIES / "libgcc_s.so.1", root / LIBRARIES)  # libc loads it when a thread ends
    shutil.copy(debian.base.root / "etc/mke2fs.conf", root / "etc")
    for name in _PROGRAMS:
        add_program(debian.base, name, root)
    busybox = debian.tools.program("busybox")
    shutil.copy(busybox, root / "usr/bin")
    applets = set(run(busybox, "--list").decode().split())
    for applet in applets - {*_PROGRAMS, "busybox"}:
        (root / "usr/bin" / applet).symlink_to("busybox")
    (root / "usr/sbin/reboot").symlink_to("../bin/busybox")
    (root / "etc/mtab").symlink_to("../proc/mounts")
    (root / "usr/sbin/modprobe").symlink_to("../bin/modprobe")  # the kernel runs this path
    shutil.copyfile(FILES / "inittab", root / "etc/inittab")
    shutil.copyfile(FILES / "init", root / "init").chmod(0o755)
    shutil.copyfile(FILES / "dhcp-lease", root / "usr/sbin/dhcp-lease").chmod(0o755)
    shutil.copyfile(GUEST_FILES / "shutdown", root / "etc/acpi/PWRF/00000080").chmod(0o755)  # the power button
    _add_python(debian.base, root)
    _add_drivers(debian, root)
    archive = pack(busybox, root)
    target.write_bytes(debian.base.run("zstd", "-9", "-T0", "--no-check", given=archive))


def pack(busybox: Path, root: Path) -> bytes:
    """Return the folder `root` as a cpio archive, which the kernel can unpack."""
    names = "".join(f"{path.relative_to(root)}\n" for path in sorted(root.rglob("*")))
    return run(busybox, "cpio", "-o", "-H", "newc", "-R", "0:0", cwd=root, given=names.encode())


def add_program(tree: Unpacked, name: str, root: Path) -> None:
    """Copy a program from `tree` into the ramdisk's folder `root`, with the shared libraries that it needs."""
    program = tree.program(name)
    shutil.copyfile(program, root / "usr/bin" / name).chmod(0o755)
    _add_libraries(tree, [program], root)


def _add_libraries(tree: Unpacked, files: Iterable[Path], root: Path) -> None:
    """Copy the shared libraries that these files need from `tree` into the ramdisk's folder `root`."""
    for library in {library for file in files for library in tree.libraries(file)}:
        shutil.copyfile(library, root / LIBRARIES / library.name)


def _add_python(base: Unpacked, root: Path) -> None:
    """Put Python's standard library and our installer into the ramdisk, only as byte code.

    Compiling at each boot would take many seconds under emulation.
    """
    name = base.program("python3").resolve().name
    library = shutil.copytree(base.root / "usr/lib" / name, root / "usr/lib" / name, ignore=_UNUSED, symlinks=True)
    _add_libraries(base, library.glob("lib-dynload/*.so"), root)
    copy_installer(library)
    base.run(name, "-ISB", "-m", "compileall", "-qb", "-s", root, "-p", "/", library)
    for source in library.rglob("*.py"):
        source.unlink()


def _add_drivers(debian: Debian, root: Path) -> None:
    """Copy the chosen kernel modules into the ramdisk, uncompressed, with those that they need and their firmware."""
    base = debian.base
    version = debian.kernel_version
    source = base.root / "usr/lib/modules" / version
    target = root / "usr/lib/modules" / version
    dependencies = (source / "modules.dep").read_text().splitlines()
    paths = [line.partition(":")[0] for line in dependencies]
    names = {Path(path).name.partition(".ko")[0]: path for path in paths}
    wanted = [name for name, path in names.items() if name in _MODULES or _DRIVERS.match(path)]
    files = module_files(base, version, wanted)
    for file in files:
        relative = file.resolve().relative_to(source.resolve())
        copy = target / str(relative).removesuffix(".xz")
        copy.parent.mkdir(parents=True, exist_ok=True)
        content = file.read_bytes()
        copy.write_bytes(lzma.decompress(content) if file.suffix == ".xz" else content)
    for name in ("modules.order", "modules.builtin", "modules.builtin.modinfo"):
        shutil.copy(source / name, target)
    base.run("depmod", "-b", root, version)
    for name in base.run("modinfo", "-F", "firmware", *files).decode().splitlines():
        file = base.root / "usr/lib/firmware" / name
        if file.is_file():
            (root / "usr/lib/firmware" / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, root / "usr/lib/firmware" / name)
