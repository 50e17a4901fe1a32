"""Changing the chain of a disk that a domain has open."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from xml.etree.ElementTree import Element, SubElement, fromstring, tostring

import libvirt
import libvirt_qemu
import trio

from scheduler.drivers.hypervisor import Refused, WrongState
from scheduler.libvirt.agent.storage import bitmaps
from scheduler.libvirt.agent.storage.base import Running
from scheduler.libvirt.agent.storage.layers import NAME, linked_name

POLL_S: Final = 0.05
_MERGES: Final = (libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_COMMIT, libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_PULL)
_SWITCH: Final = (
    libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_DISK_ONLY
    | libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_REUSE_EXT
    | libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_NO_METADATA
    | libvirt.VIR_DOMAIN_SNAPSHOT_CREATE_ATOMIC
)


async def _disks(running: Running) -> dict[str, Element]:
    """The disks' elements by device."""
    domain = fromstring(await running.libvirt.call(running.domain.XMLDesc, 0))
    return {target.attrib["dev"]: disk for disk in domain.iterfind("devices/disk") for target in disk.iter("target")}


def _files(disk: Element) -> list[str]:
    """The names of its layers. A domain that was adopted while it ran has a file open by its own path."""
    paths = (Path(source.attrib["file"]) for source in disk.iter("source") if "file" in source.attrib)
    return [path.name if NAME.fullmatch(path.name) else linked_name(path.resolve()) for path in paths]


async def switch(tops: Sequence[tuple[Running, Path]]) -> None:
    """Make a domain write to these overlays of its disks from one instant on. Those that it has already are left out."""
    if not tops:
        return
    first, wanted = tops[0][0], {running.device: path for running, path in tops}
    snapshot = Element("domainsnapshot")
    listed = SubElement(snapshot, "disks")
    for device, disk in (await _disks(first)).items():
        is_behind = device in wanted and disk.find("readonly") is None and _files(disk)[0] != wanted[device].name
        element = SubElement(listed, "disk", name=device, snapshot="external" if is_behind else "no")
        if is_behind:
            SubElement(element, "driver", type="qcow2")
            SubElement(element, "source", file=str(wanted[device]))
    if listed.find("disk/source") is not None:
        await first.libvirt.call(first.domain.snapshotCreateXML, tostring(snapshot, "unicode"), _SWITCH)


async def is_confined(running: Running) -> bool:
    """Whether AppArmor confines the domain. libvirt's virt-aa-helper then denies it all writes to backing files."""
    domain = fromstring(await running.libvirt.call(running.domain.XMLDesc, 0))
    return domain.find("seclabel[@model='apparmor']/label") is not None


async def pull(running: Running, base: str) -> None:
    """Have QEMU copy the layers above `base`, or all, into the top, and wait until its job is over, well or not."""
    disk = (await _disks(running))[running.device]
    indexes = [each.attrib["index"] for each in disk.iterfind(".//backingStore[@index]")]
    names = _files(disk)[1:]
    if not indexes or base not in ("", *names):
        raise Refused("its domain has other layers open than its files name; stop and start the server")
    # libvirt would add the pulled layers' bitmaps to the top's, and backups would read old changes again and again. It
    # leaves that out if one of them is disabled or missing (qemuBlockBitmapChainIsValid).
    await _change_bitmap(running, "disable", indexes[0])
    onto = f"{running.device}[{indexes[names.index(base)]}]" if base else None
    relative = libvirt.VIR_DOMAIN_BLOCK_REBASE_RELATIVE if base else 0
    await running.libvirt.call(running.domain.blockRebase, running.device, onto, 0, relative)
    await _await_job(running)


async def remove_bitmap(running: Running) -> None:
    """Remove the bitmap from the top layer of a running disk, if it has one."""
    top = next((await _disks(running))[running.device].iter("source"))
    await _change_bitmap(running, "remove", top.attrib["index"])


async def _change_bitmap(running: Running, verb: str, layer_index: str) -> None:
    """Add or remove the bitmap of a running disk's layer, through QEMU's monitor.

    libvirt has no call for this. If the layer has no bitmap, QEMU answers with an error, which is ignored.
    """
    bitmap = {"node": f"libvirt-{layer_index}-format", "name": bitmaps.NAME}
    command = json.dumps({"execute": f"block-dirty-bitmap-{verb}", "arguments": bitmap})
    await running.libvirt.call(libvirt_qemu.qemuMonitorCommand, running.domain, command, 0)


async def commit(running: Running, upper: Path, lower: Path) -> None:
    """Have QEMU merge a layer below the top, and wait until its job is over, well or not."""
    relative = libvirt.VIR_DOMAIN_BLOCK_COMMIT_RELATIVE  # hosts may mount the directory at different paths
    await running.libvirt.call(running.domain.blockCommit, running.device, str(lower), str(upper), 0, relative)
    await _await_job(running)


async def _await_job(running: Running) -> None:
    while await _job(running):  # noqa: ASYNC110
        await trio.sleep(POLL_S)


async def end_merge(running: Running) -> None:
    """Abort a merge that still runs."""
    while (await _job(running)).get("type") in _MERGES:
        with suppress(WrongState, Refused):  # it is ending by itself
            await running.libvirt.call(running.domain.blockJobAbort, running.device, 0)
        await trio.sleep(POLL_S)


async def _job(running: Running) -> dict[str, int]:
    return dict(await running.libvirt.call(running.domain.blockJobInfo, running.device, 0))
