"""GRUB for the ISO and for the node's system, made in plain files. `grub-install` would need a real disk."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Final

from scheduler.metal.image import manifest
from scheduler.metal.image.debian import Debian
from scheduler.metal.image.program import FILES
from scheduler.metal.installer.contents import MEDIUM_LABEL

BIOS, UEFI = "i386-pc", "x86_64-efi"
_MODULES: Final = ("part_gpt", "part_msdos", "ext2", "iso9660", "linux", "normal", "configfile", "probe", "search")
_OPTIONS_FILE: Final = "ringstead-options.cfg"


def core(debian: Debian, scratch: Path, form: str, prefix: str, script: str = "") -> bytes:
    """Build GRUB's core image, and return its bytes.

    `form` is an output format of grub-mkimage. `script` runs before the configuration in `prefix` is read.
    """
    early = scratch / "early.cfg"
    early.write_text(script)
    platform = UEFI if form == UEFI else BIOS
    drivers = ("efi_gop", "efi_uga") if form == UEFI else ("biosdisk",)
    module_folder = debian.base.root / "usr/lib/grub" / platform
    options = ("-d", module_folder, "-O", form, "-p", prefix, "-c", early)
    debian.base.run("grub-mkimage", *options, "-o", scratch / "core", *_MODULES, *drivers)
    return (scratch / "core").read_bytes()


def write_efi_partition(debian: Debian, target: Path, size_bytes: int, loader: bytes) -> None:
    """Write the file `target` as a FAT file system that has `loader` at the path where every firmware looks."""
    folder = target.with_suffix(".files") / "EFI"
    (folder / "BOOT").mkdir(parents=True)
    (folder / "BOOT/BOOTX64.EFI").write_bytes(loader)
    debian.base.run("mkfs.fat", "-C", "-F", "16", "-n", "EFI", target, str(size_bytes >> 10))
    debian.tools.run("mcopy", "-i", target, "-s", folder, "::")


def write_iso(debian: Debian, scratch: Path, initrd: Path, options: str, target: Path) -> int:
    """Write the installer's ISO, and return the offset of its command line.

    It boots from a CD and from a USB stick, by BIOS and by UEFI.
    """
    tree = scratch / "iso"
    (tree / "boot/grub").mkdir(parents=True)
    shutil.copyfile(debian.kernel, tree / "vmlinuz")
    shutil.copyfile(initrd, tree / "initrd")
    shutil.copyfile(FILES / "iso.cfg", tree / "boot/grub/grub.cfg")
    placeholder = manifest.options_file(options)
    (tree / _OPTIONS_FILE).write_bytes(placeholder)
    find = f"search --no-floppy --set=root --label {MEDIUM_LABEL}\nset prefix=($root)/boot/grub\n"
    (tree / "boot/bios.img").write_bytes(core(debian, scratch, f"{BIOS}-eltorito", "/boot/grub", find))
    write_efi_partition(debian, scratch / "iso-efi", 16 << 20, core(debian, scratch, UEFI, "/boot/grub", find))
    debian.tools.run(
        *("xorriso", "-no_rc", "-as", "mkisofs", "-quiet", "-r", "-V", MEDIUM_LABEL, "-o", target),
        *("--grub2-mbr", debian.base.root / "usr/lib/grub" / BIOS / "boot_hybrid.img", "--mbr-force-bootable"),
        *("-b", "boot/bios.img", "-no-emul-boot", "-boot-load-size", "4", "-boot-info-table", "--grub2-boot-info"),
        *("-append_partition", "2", "0xef", scratch / "iso-efi", "-partition_cyl_align", "off"),
        *("-eltorito-alt-boot", "-e", "--interval:appended_partition_2:all::", "-no-emul-boot", tree),
    )
    return target.read_bytes().index(placeholder)
