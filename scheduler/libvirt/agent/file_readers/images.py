"""The host's copy of the readers' kernel and ramdisk. It is a cache, and may be deleted."""

from __future__ import annotations

import hashlib
import re
import shutil
from pathlib import Path
from typing import Final

import trio

from scheduler.backup_files import bundle
from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.agent.channel import Channel
from scheduler.libvirt.agent.files import write_file
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.calls.file_readers import StoreReaderImage

KERNEL: Final = "kernel"
RAMDISK: Final = "ramdisk"
"""It is written last, so an image is complete if it has this file."""


def image_folder(host: Host, md5: str) -> Path:
    """Return the folder that has an image, or would have it. Raises Refused."""
    if not re.fullmatch("[0-9a-f]{32}", md5):
        raise Refused("the image of file readers has no valid checksum; run `ringstead backup files-image`")
    return host.settings.folder.absolute() / "file-readers" / md5


async def store_image(host: Host, call: StoreReaderImage, channel: Channel) -> None:
    folder = image_folder(host, call.md5)
    image = bytearray()
    async with host.locks["the image of file readers"]:
        async for piece in channel.pieces():
            image += piece
            if len(image) > bundle.BYTES_MAX:
                break
        await trio.to_thread.run_sync(_write, folder, image)


def _write(folder: Path, image: bytearray) -> None:
    """Check an image, and write its parts in place of all other images. A running VM needs its files no more. Blocks."""
    if (folder / RAMDISK).exists():
        return
    try:
        if hashlib.md5(image, usedforsecurity=False).hexdigest() != folder.name:
            raise ValueError("its checksum is wrong")
        kernel, ramdisk = bundle.split(image)
    except ValueError as error:
        raise Refused(f"the image of file readers is damaged: {error}; run `ringstead backup files-image`") from None
    shutil.rmtree(folder.parent, ignore_errors=True)
    for each in (folder.parent, folder):
        each.mkdir(exist_ok=True)
        each.chmod(0o755)  # QEMU may run as another user, and Debian's programs are no secret
    for name, content in ((KERNEL, kernel), (RAMDISK, ramdisk)):
        write_file(folder / name, bytes(content))
        (folder / name).chmod(0o644)
