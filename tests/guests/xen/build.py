"""Builds a Xen host from Debian's packages: `python -m tests.guests.xen.build FOLDER`. Nothing is installed or mounted.

The folder gets the hypervisor (`xen`), dom0's kernel (`vmlinux`) with an initramfs (`initrd`), and its disk (`root.raw`).
Ringstead is not on the disk: the initramfs runs a script from a folder that the test shares.
"""

from __future__ import annotations

import gzip
import lzma
import re
import shutil
import sys
import tempfile
from pathlib import Path

from scheduler.images.demo.build import copy_modules, module_files, pack_initramfs
from scheduler.images.demo.packages import Unpacked, run, with_libraries

PACKAGES = """
    xen-system-amd64 qemu-system-xen grub-xen-host qemu-utils libvirt-daemon libvirt-daemon-driver-xen libvirt-clients
    python3 base-files bash bsdutils busybox-static coreutils findutils grep iproute2 kmod mawk mount sed util-linux
"""
EARLY_MODULES = ("virtio_pci", "virtio_blk", "crc32c_generic", "ext4", "9pnet_virtio", "9p")
INIT = """#!/busybox sh
/busybox mkdir -p /dev /proc /root
/busybox mount -t proc proc /proc
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module"; done
mount -t ext4 /dev/vda /root
mount -t 9p -o trans=virtio test /root/mnt
exec switch_root /root /bin/bash /mnt/init
"""


def build(folder: Path, scratch: Path) -> None:
    """`root.raw` appears last."""
    (scratch / "partial").mkdir()
    options = (
        "Debug::NoLocking=1",
        "Dir::State::status=/dev/null",
        f"Dir::Cache={scratch}",
        f"Dir::Cache::archives={scratch}",
    )
    run("apt-get", "install", "-qqdy", "--no-install-recommends", *(f"-o{each}" for each in options), *PACKAGES.split())
    run(
        "apt-get", "download", "-qq", *with_libraries(["linux-image-amd64"]), cwd=scratch
    )  # the cloud kernel cannot be dom0
    tree = Unpacked.of(sorted(scratch.glob("*.deb")), scratch / "root")
    root = tree.root
    _configure(root)

    folder.mkdir(parents=True, exist_ok=True)
    (xen,), (kernel,) = root.glob("boot/xen-*-amd64.gz"), root.glob("boot/vmlinuz-*")
    (folder / "xen").write_bytes(gzip.decompress(xen.read_bytes()))
    image, version = kernel.read_bytes(), kernel.name.removeprefix("vmlinuz-")
    (folder / "vmlinux").write_bytes(lzma.LZMADecompressor().decompress(image[image.index(b"\xfd7zXZ\0") :]))
    for unused in (
        "sound",
        "drivers/gpu",
        "drivers/media",
        "drivers/net/ethernet",
        "drivers/net/wireless",
        "drivers/scsi",
    ):
        shutil.rmtree(root / "lib/modules" / version / "kernel" / unused)
    tree.run("depmod", "-b", root, version)
    copy_modules(module_files(tree, version, EARLY_MODULES), scratch / "early/modules")
    (folder / "initrd").write_bytes(pack_initramfs(tree, scratch / "early", INIT))
    run("/sbin/mke2fs", "-qFt", "ext4", "-E", "lazy_itable_init=0", "-d", root, folder / "partial.raw", "4G")
    (folder / "partial.raw").rename(folder / "root.raw")


def _configure(root: Path) -> None:
    """What the packages' scripts would have done, and what an emulated CPU needs."""
    (root / "usr/bin/awk").symlink_to("mawk")
    (root / "usr/bin/sh").unlink(missing_ok=True)
    (root / "usr/bin/sh").symlink_to("bash")
    (root / "mnt").mkdir(exist_ok=True)
    (root / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\n")
    for driver in root.glob("usr/lib/*/libvirt/connection-driver/*.so"):
        if not driver.stem.endswith(("libxl", "secret")):
            driver.unlink()
    # libvirt's Xen driver starts only if a CPU model fits the host. Under emulation none does, unless one lacks VME.
    models = root / "usr/share/libvirt/cpu_map"
    for name, unwanted in (("x86_486.xml", r".*'vme'.*"), ("index.xml", r".*x86_(?!vendors|features|486).*")):
        (models / name).write_text(re.sub(unwanted, "", (models / name).read_text()))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="ringstead-xen-", dir="/var/tmp") as name:
        build(Path(sys.argv[1]), Path(name))
