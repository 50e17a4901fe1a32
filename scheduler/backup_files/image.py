"""Builds the image of file readers: Debian's cloud kernel, and a ramdisk with BusyBox, Python, LVM and ntfs-3g.

The kernel is booted directly, and nothing is compressed, because an emulated CPU unpacks slowly. The image has none of
our code but `init`, so an upgrade of Ringstead needs no new one. Like the demo image, it is built without root.

    python -m scheduler.backup_files.image TARGET
"""

from __future__ import annotations

import lzma
import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Final

from scheduler.backup_files.bundle import join
from scheduler.images.demo import build as demo
from scheduler.images.demo import packages
from scheduler.images.demo.packages import LIBRARIES, LOADER, BuildError, Unpacked

PACKAGES: Final = (
    *("linux-image-cloud-amd64", "busybox-static", "util-linux", "mount", "dmsetup", "lvm2", "ntfs-3g"),
    *("kmod", "lz4", "zstd"),  # only for the build
)
PROGRAMS: Final = ("blkid", "losetup", "dmsetup", "lvm", "ntfs-3g", "ntfs-3g.probe", "ntfsrecover")
APPLETS: Final = ("sh", "mount", "modprobe", "usleep", "head", "tar", "dmesg", "poweroff")
MODULES: Final = (
    *("virtio_pci", "virtio_console", "virtio_blk", "loop", "fuse"),
    *(
        "dm-snapshot",
        "dm-thin-pool",
        "dm-mirror",
        "dm-raid",
        "raid0",
        "raid1",
        "raid10",
        "dm-cache-smq",
        "dm-writecache",
    ),
    *("ext4", "quota_v2", "xfs", "btrfs", "xxhash_generic", "blake2b_generic"),
    *("vfat", "exfat", "nls_cp437", "nls_ascii", "nls_utf8"),
)
_PYTHON_FOLDERS: Final = ("collections", "encodings", "importlib", "json", "re", "pathlib")
"""The packages of the standard library that the ramdisk gets. It also gets all single modules."""
_PYTHON_EXTENSIONS: Final = ("_json", "_typing", "_opcode")


def build(target: Path, report: Callable[[str], None] = lambda step: None) -> str:
    """Write the image, and return the version of its kernel. `report` is told each step. Raises BuildError."""
    demo.check_machine("image of file readers", "build it on such a machine, and import it with --file")
    with tempfile.TemporaryDirectory(prefix="ringstead-reader-") as name:
        scratch = Path(name)
        report("downloading Debian's packages")
        python = packages.dependency([], "python3-minimal", r"(python3\.\d+)-minimal")
        archives = packages.download((*PACKAGES, f"{python}-minimal", f"lib{python}-stdlib"), scratch)
        report(f"unpacking {len(archives)} packages")
        tree = Unpacked.of(archives, scratch / "packages")
        report("writing the ramdisk")
        (kernel,) = tree.root.glob("boot/vmlinuz-*")
        version = kernel.name.removeprefix("vmlinuz-")
        root = scratch / "root"
        _add_programs(tree, root)
        _add_python(tree, root, python)
        _add_modules(tree, root, version)
        ramdisk = demo.pack_initramfs(tree, root, Path(__file__).with_name("init").read_text())
        partial = target.with_name(f"{target.name}.{os.getpid()}.partial")
        try:
            partial.write_bytes(join(demo.unpacked_kernel(tree, kernel.read_bytes()), ramdisk))
            partial.replace(target)
        finally:
            partial.unlink(missing_ok=True)
        return version


def _add_programs(tree: Unpacked, root: Path) -> None:
    """Make the ramdisk's folders, and copy its programs. `pack_initramfs` adds BusyBox itself."""
    packages.make_root(root)
    for folder in ("dev", "etc", "mnt", "overlays", "proc", "program", "run/lock", "sys", LIBRARIES):
        (root / folder).mkdir(parents=True)
    (root / "etc/mtab").symlink_to("../proc/mounts")
    shutil.copy(tree.root / LOADER, root / "usr/lib64")
    shutil.copy(tree.root / LIBRARIES / "libgcc_s.so.1", root / LIBRARIES)  # libc loads it when a thread ends
    for name in PROGRAMS:
        _add_program(tree, tree.program(name), root, name)
    for name in APPLETS:
        (root / "usr/sbin" / name).symlink_to("/busybox")
    (root / "usr/bin/sh").symlink_to("/busybox")


def _add_program(tree: Unpacked, program: Path, root: Path, name: str) -> None:
    shutil.copyfile(program, root / "usr/bin" / name).chmod(0o755)
    for library in tree.libraries(program):
        shutil.copyfile(library, root / LIBRARIES / library.name)


def _add_python(tree: Unpacked, root: Path, python: str) -> None:
    """Copy Python, with a part of its library as byte code. Compiling at each boot would take seconds."""
    _add_program(tree, tree.program(python), root, "python3")
    source = tree.root / "usr/lib" / python
    library = root / "usr/lib" / python
    (library / "lib-dynload").mkdir(parents=True)
    patterns = ("*.py", *(f"{name}/**/*.py" for name in _PYTHON_FOLDERS))
    patterns += tuple(f"lib-dynload/{name}.*" for name in _PYTHON_EXTENSIONS)
    for file in (each for pattern in patterns for each in source.glob(pattern) if not each.is_symlink()):
        copy = library / file.relative_to(source)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(file, copy)
    tree.run(python, "-ISB", "-m", "compileall", "-qb", "-s", root, "-p", "/", library)
    for file in library.rglob("*.py"):
        file.unlink()


def _add_modules(tree: Unpacked, root: Path, version: str) -> None:
    """Copy the kernel's modules. It loads those of a file system when one is mounted."""
    tree.run("depmod", "-b", tree.root, version)
    source = tree.root / "usr/lib/modules" / version
    target = root / "usr/lib/modules" / version
    for file in demo.module_files(tree, version, MODULES):
        copy = target / str(file.resolve().relative_to(source.resolve())).removesuffix(".xz")
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(lzma.decompress(file.read_bytes()) if file.suffix == ".xz" else file.read_bytes())
    for name in ("modules.order", "modules.builtin", "modules.builtin.modinfo"):
        shutil.copy(source / name, target)
    tree.run("depmod", "-b", root, version)


if __name__ == "__main__":
    try:
        print(build(Path(sys.argv[1]), print))
    except BuildError as error:
        sys.exit(str(error))
