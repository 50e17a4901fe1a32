"""Copying a disk that a domain has open to another extent, with QEMU's mirror job."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final
from xml.etree.ElementTree import Element, fromstring, tostring

import libvirt
import trio

from scheduler.drivers.hypervisor import TryAgain
from scheduler.libvirt.agent.connection import Domain, Libvirt
from scheduler.libvirt.agent.storage.base import Running

POLL_S_MAX: Final = 1.0
_FLAGS: Final = libvirt.VIR_DOMAIN_BLOCK_COPY_REUSE_EXT | libvirt.VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES
"""With synchronous writes a busy guest cannot keep the copy from catching up, and a ready copy has every write."""


@dataclass(frozen=True)
class OpenDisk:
    """A domain's disk on one LUN. Offsets name extents."""

    device: str
    offset: int
    mirror_offset: int | None
    is_ready: bool
    """The mirror has caught up."""


def open_disks(domain_xml: str, source_name: str) -> list[OpenDisk]:
    """The domain's disks whose `<source>` has that name."""
    found = []
    for disk in fromstring(domain_xml).iterfind("devices/disk"):
        source, target, mirror = disk.find("source"), disk.find("target"), disk.find("mirror")
        if source is None or target is None or (offset := _offset(source, source_name)) is None:
            continue
        mirror_offset = None if mirror is None else _offset(mirror.find("source"), source_name)
        is_ready = mirror is not None and mirror.get("ready") == "yes"
        found.append(OpenDisk(target.attrib["dev"], offset, mirror_offset, is_ready))
    return found


def _offset(source: Element | None, source_name: str) -> int | None:
    piece = None if source is None or source.get("name") != source_name else source.find("slices/slice")
    return None if piece is None else int(piece.attrib["offset"])


async def read_disks(connection: Libvirt, domain: Domain, source_name: str) -> list[OpenDisk]:
    """See `open_disks`."""
    return open_disks(await connection.call(domain.XMLDesc, 0), source_name)


async def catch_up(running: Running, target: Element, source_name: str) -> None:
    """Start a mirror to that `<disk>`, and wait until it is ready. The caller ends it. Raises TryAgain if it breaks."""
    await running.libvirt.call(running.domain.blockCopy, running.device, tostring(target, "unicode"), None, _FLAGS)
    pause_s = 0.02
    while not await is_ready(running, source_name):
        pause_s = min(POLL_S_MAX, pause_s * 1.5)
        await trio.sleep(pause_s)


async def is_ready(running: Running, source_name: str) -> bool:
    """Return whether the mirror has caught up with the running disk. Raises TryAgain if the mirror has broken."""
    for disk in await read_disks(running.libvirt, running.domain, source_name):
        if disk.device == running.device and disk.mirror_offset is not None:
            return disk.is_ready
    raise TryAgain(f"the copy of the running disk {running.device} was interrupted")


async def end(running: Running, *, pivot: bool) -> None:
    """End the mirror. A ready copy keeps the content of this instant. With `pivot`, the domain goes on with the copy."""
    flags = libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT if pivot else 0
    await running.libvirt.call(running.domain.blockJobAbort, running.device, flags)


async def is_paused(connection: Libvirt, domain: Domain) -> bool:
    return bool((await connection.call(domain.state))[0] == libvirt.VIR_DOMAIN_PAUSED)
