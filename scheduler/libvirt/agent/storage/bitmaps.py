"""The persistent dirty bitmap of a qcow2 layer. See `tracking.py` for what it is used for.

Every layer's bitmap has the same name. When a domain switches to a new overlay, libvirt gives that an empty bitmap of this
name in the same instant, so no write is missed and no bitmaps pile up.

QEMU marks a bitmap as in use while it has the file open for writing. After a crash the mark stays: the bitmap is incomplete,
and QEMU refuses to grow the file until it is removed.

Sources: QEMU's docs/interop/bitmaps.rst; libvirt's src/qemu/qemu_snapshot.c.
"""

from __future__ import annotations

import json
from contextlib import aclosing, suppress
from enum import Enum
from pathlib import Path
from typing import Final
from xml.etree.ElementTree import Element, SubElement, tostring

import libvirt
import trio

from scheduler.backups.vhd import BLOCK_BYTES
from scheduler.drivers.hypervisor import Refused
from scheduler.drivers.nbd import DIRTY, NbdClient
from scheduler.libvirt.agent.storage import qemu
from scheduler.libvirt.agent.storage.base import Running

NAME: Final = "ringstead"
_CONTEXT: Final = f"qemu:dirty-bitmap:{NAME}"


class State(Enum):
    MISSING = "missing"
    GOOD = "good"
    BROKEN = "broken"


async def state(path: Path) -> State:
    """Return whether the layer's bitmap is good, broken or missing. Raises TryAgain while a domain writes to the layer."""
    info = json.loads(await qemu.img("info", "--output=json", "-f", "qcow2", path))
    for bitmap in info["format-specific"]["data"].get("bitmaps", ()):
        if bitmap["name"] == NAME:
            return State.GOOD if bitmap["flags"] == ["auto"] else State.BROKEN
    return State.MISSING


async def read(path: Path) -> list[int] | None:
    """The blocks that were written to a layer; None if it does not tell. Raises TryAgain while a domain writes to it."""
    with suppress(Refused):
        if await state(path) is State.GOOD:  # otherwise qemu-nbd would serve the bitmap of a layer below
            async with (
                qemu.served(qemu.qcow2(path), "--bitmap", NAME) as stream,
                aclosing(NbdClient(stream, path.name)) as client,
            ):
                await client.handshake("", None, [_CONTEXT])
                return await client.blocks_with(_CONTEXT, DIRTY, BLOCK_BYTES)
    return None


async def add(path: Path) -> None:
    """An empty one, to a layer that has none."""
    await qemu.img("bitmap", "--add", "-f", "qcow2", path, NAME)


async def copy(source: Path, target: Path) -> None:
    """Copy a good bitmap to a layer of the same size that has none.

    If that is impossible, as in an adopted file of version 2, it gets none.
    """
    if await state(source) is State.GOOD:
        try:
            await qemu.img("bitmap", "--add", "--merge", NAME, "-F", "qcow2", "-b", source, "-f", "qcow2", target, NAME)
        except Refused:
            if await state(target) is not State.MISSING:
                await remove(target)


async def remove(path: Path) -> None:
    """Remove the bitmap from a layer that has one."""
    await qemu.img("bitmap", "--remove", "-f", "qcow2", path, NAME)


async def add_live(running: Running) -> None:
    """Add the bitmap to the layer that a domain writes to, unless it has one.

    libvirt does this only as part of a checkpoint.
    """
    checkpoint = Element("domaincheckpoint")
    SubElement(checkpoint, "name").text = NAME
    SubElement(SubElement(checkpoint, "disks"), "disk", name=running.device, checkpoint="bitmap", bitmap=NAME)

    def forget() -> None:
        for each in running.domain.listAllCheckpoints():
            if each.getName() == NAME:
                each.delete(libvirt.VIR_DOMAIN_CHECKPOINT_DELETE_METADATA_ONLY)

    with trio.CancelScope(shield=True):
        await running.libvirt.call(forget)
        try:
            await running.libvirt.call(running.domain.checkpointCreateXML, tostring(checkpoint, "unicode"), 0)
        except Refused as error:
            if not _exists_already(error):
                raise
        await running.libvirt.call(forget)


def _exists_already(error: Refused) -> bool:
    """Return whether QEMU has refused a bitmap because the layer has it. It says so only in words."""
    return "already exists" in str(error)
