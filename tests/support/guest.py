"""Guests for tests with real hypervisors: the demo image, and one sector for tests that need no Linux.

Tests have no network, so `.ci/install` or `make build/demo.qcow2` builds the demo image beforehand. `demo_image` takes the
file that RINGSTEAD_DEMO_IMAGE names, or else build/demo.qcow2, or else that file in the main checkout of a git worktree.

The demo guest (see `scheduler.images.demo.build`) needs 128 MiB, or 256 MiB on UEFI, and virtio or Xen disks. It prints
`GUEST READY HOSTNAME ADDRESS/PREFIX…` on the serial console once SSH is up and user data that starts with `#!` has run.
Root logs in with the config drive's keys. Without static addresses and a DHCP server, each NIC delays it by 3 s.
It has BusyBox (with `nslookup`, `httpd`, `wget` and `nc`), `mkfs.ext4`, `e2fsck`, `resize2fs` and `lsblk`.
Give its CPU RDRAND, or give it a virtio-rng device.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
READY = b"GUEST READY"
IDLE_READY = b"IDLE GUEST\r\n"

_IDLE_CODE = bytes.fromhex(
    "ba0206 b80001 ef"  # enable the power button in ACPI's PM1 enable register, which SeaBIOS puts at port 0x602
    f"31c0 8ed8 be3a7c b9{len(IDLE_READY):02x}00 baf803 fc f36e"  # write IDLE_READY, at 0x7c3a, to the serial port
    "fb f4"  # halt until the next timer tick
    "bafd03 ec a801 7404 b2f8 ec ee"  # echo a byte if the serial port has one
    "ba0006 ed f6c401 74e9"  # halt again unless the button was pressed
    "b204 b80020 ef ebe1"  # power off
)


def idle_disk(size_bytes: int = 1 << 20) -> bytes:
    """A raw disk whose first sector boots on BIOS and then uses almost no CPU.

    It writes `IDLE_READY` to the serial console, echoes 18 bytes a second there, and obeys the power button. A button that
    is pressed before `IDLE_READY` is lost, as with any guest.
    """
    return ((_IDLE_CODE.ljust(0x3A, b"\0") + IDLE_READY).ljust(510, b"\0") + b"\x55\xaa").ljust(size_bytes, b"\0")


_WRITING_CODE = bytes.fromhex(
    "31c0 8ed8 88d3"  # keep the boot drive's number
    "ff06487c be407c b80043 88da cd13"  # have the BIOS write this sector to the next one; the request is at 0x7c40
    "b02e 7302 b045 baf803 ee"  # write "." to the serial port, or "E" after an error
    "fb f4 ebe4"  # halt until the next timer tick
)
_WRITE_REQUEST = bytes.fromhex("1000 0100 007c 0000")


def writing_sector(number: int = 0) -> bytes:
    """Sector 0 boots on BIOS, and then writes sectors 1, 2, … of its disk, 18 a second, each with what this returns.

    It prints "." on the serial console for each, or "E" if the write has failed.
    """
    request = _WRITE_REQUEST + number.to_bytes(8, "little")
    return (_WRITING_CODE.ljust(0x40, b"\0") + request).ljust(510, b"\0") + b"\x55\xaa"


def built(name: str) -> Path:
    """The path of something in build/. A git worktree that lacks it uses that of its main checkout."""
    own, link = ROOT / "build" / name, ROOT / ".git"
    if own.exists() or not link.is_file():
        return own
    return Path(link.read_text().removeprefix("gitdir:").strip()).parents[2] / "build" / name


def demo_image() -> Path:
    """The demo image, a qcow2 file of 96 MiB virtual size. Tests share it: use a copy or an overlay."""
    path = Path(os.environ.get("RINGSTEAD_DEMO_IMAGE") or built("demo.qcow2"))
    if not path.is_file():
        pytest.skip("the demo image is missing: run `make build/demo.qcow2`")
    return path
