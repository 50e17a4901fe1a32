"""Runs inside a VM, in place of the file reader's program: makes the test disks' file systems, and cuts the power.

Each `late.txt` is synced just before that, so only a journal knows it.
"""

import fcntl
import os
import subprocess
import sys

ODD_NAMES = (
    b"\x1b[2Jclear",
    b"<img src=x onerror=alert(1)>",
    b"back\\slash",
    b"caf\xe9",
    b"line\r\nbreak",
    "ü €".encode(),
)
LARGE_BYTES = 5_000_001
MANY_COUNT = 1200
SPARSE_BYTES = 64 << 20
_SET_POLICY = 0x800C6613
"""`FS_IOC_SET_ENCRYPTION_POLICY`. Version 1 needs no key."""
_LVM = "activation { udev_sync=0 udev_rules=0 monitoring=0 } devices { obtain_device_list_from_udev=0 }"
_LVM += ' global { thin_check_executable="" }'


def large_content() -> bytes:
    return bytes(index * index % 251 for index in range(1001)) * (LARGE_BYTES // 1001) + b"123456"


def sh(line: str) -> None:
    environment = {**os.environ, "PATH": "/program/bin:/usr/sbin:/usr/bin", "LD_LIBRARY_PATH": "/program/lib"}
    subprocess.run(line, shell=True, env=environment, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT, check=True)


def write(path: str | bytes, content: bytes) -> None:
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as file:
        file.write(content)


def make_file_systems() -> dict[str, str]:
    """Return the command that mounts each file system, by its label."""
    for command in (
        "vgcreate my-vg /dev/vda3 /dev/vdb5",
        "lvcreate -y -Zn -L 320M -n data my-vg",
        "lvcreate -y -L 32M --poolmetadataspare n -T my-vg/pool -V 64M -n thin",
    ):
        sh(f"lvm {command} --config '{_LVM}'")
    sh("mkfs.fat -n FAT /dev/vda1 && mkfs.ext4 -q -L ext4 -O encrypt /dev/vda2 && mkntfs -Q -L ntfs /dev/vdb1")
    sh("mkfs.xfs -q -L xfs /dev/my-vg/data && mkfs.ext4 -q -L thin /dev/my-vg/thin && mkswap /dev/vda4")
    sh("modprobe -a btrfs fuse && mkfs.btrfs -q -L btrfs -d raid0 /dev/vda5 /dev/vdc")
    return {
        "fat": "mount -t vfat -o utf8 /dev/vda1",
        "ntfs": "ntfs-3g /dev/vdb1",
        "thin": "mount -t ext4 /dev/my-vg/thin",
        "ext4": "mount -t ext4 /dev/vda2",
        "xfs": "mount -t xfs /dev/my-vg/data",
        "btrfs": "mount -t btrfs -o device=/dev/vdc,commit=300 /dev/vda5",
    }


def fill_root(root: str) -> None:
    """Write all kinds of entries."""
    write(f"{root}/etc/hostname", b"web\n")
    write(f"{root}/odd/sub/deep.txt", b"deep\n")
    write(f"{root}/odd/empty", b"")
    write(f"{root}/odd/setuid", b"#!/bin/sh\n")
    os.chmod(f"{root}/odd/setuid", 0o4755)
    os.utime(f"{root}/odd/setuid", (1_000_000_000, 1_000_000_000))
    for name in ODD_NAMES:
        write(f"{root}/odd/".encode() + name, name)
    os.link(f"{root}/odd/sub/deep.txt", f"{root}/odd/hard")
    for name, target in {"absolute": "/etc/hostname", "up": "../../../../etc", "loop": "loop"}.items():
        os.symlink(target, f"{root}/odd/{name}")
    os.mknod(f"{root}/odd/device", 0o60600, os.makedev(254, 0))
    os.mkfifo(f"{root}/odd/pipe")
    with open(f"{root}/odd/sparse", "wb") as file:
        file.seek(SPARSE_BYTES // 2)
        file.write(b"middle")
        file.truncate(SPARSE_BYTES)
    for index in range(MANY_COUNT):
        write(f"{root}/many/{index // 1100}/{index:04}", b"%d" % index)
    write(f"{root}/home/public", b"public\n")
    os.mkdir(f"{root}/home/secret")
    fcntl.ioctl(os.open(f"{root}/home/secret", os.O_RDONLY), _SET_POLICY, bytes([0, 1, 4, 0]) + b"the key!")


def main() -> None:
    sys.stderr = sys.stdout
    print("started", flush=True)
    for label, mount in make_file_systems().items():
        os.mkdir(f"/mnt/{label}")
        sh(f"{mount} /mnt/{label}")
        write(f"/mnt/{label}/files/Grüße.txt", label.encode())
        write(f"/mnt/{label}/files/large", large_content())
    fill_root("/mnt/ext4")
    sh("/busybox umount /mnt/ntfs /mnt/fat")
    os.sync()
    for label in ("ext4", "xfs", "btrfs"):
        with open(f"/mnt/{label}/late.txt", "wb", buffering=0) as file:
            file.write(f"late on {label}".encode())
            os.fsync(file.fileno())
    print("filled", flush=True)


if __name__ == "__main__":
    main()
