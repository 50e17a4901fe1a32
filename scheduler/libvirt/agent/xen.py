"""Where libvirt's libxl driver handles a domain's life differently from its QEMU driver.

- It cannot restore saved memory with another description, so the description in the file is rewritten.
- It neither syncs saved memory nor marks it as whole, so the file gets its name only when it is both.
- It reboots a guest by making a new domain. If that fails, the stopped domain stays listed and blocks the next start.
"""

from __future__ import annotations

import os
import shutil
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final
from xml.etree.ElementTree import fromstring

import libvirt
import trio

from scheduler.drivers.hypervisor import NextHost, Refused
from scheduler.libvirt.agent import xen_xml
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.agent.domain_xml import Medium, relocated, text_of
from scheduler.libvirt.agent.files import sync
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.vms import VmFiles
from scheduler.libvirt.model import Vm

DRIVER_LOG: Final = "/var/log/libvirt/libxl/libxl-driver.log"
_HEADER: Final = struct.Struct("<16sII40s")
"""Of saved memory: magic, version, the length of the description that follows with its NUL, and unused bytes."""
_MAGIC: Final = b"libvirt-xml\n \0 \r"


async def start(host: Host, xml: str) -> None:
    """Make a domain. Raises NextHost, Refused."""
    if not (await host.machine()).has_hvm and not await trio.Path(xen_xml.PV_GRUB).exists():
        raise NextHost(f"host {host.name} runs Xen without VT-x or AMD-V; install the package grub-xen-host there")
    try:
        await host.libvirt.call(host.libvirt.connection.createXML, xml, 0)
    except Refused as error:
        raise Refused(f"{error}; see {DRIVER_LOG} there", error.code) from error


def forget_stopped(connection: Any, domain: Domain) -> None:
    """Remove what a failed reboot has left. Only a defined domain can be removed. Blocks."""
    if not domain.isActive():
        connection.defineXML(domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE)).undefine()


def save(domain: Domain, memory: Path) -> None:
    """Save its memory and stop it. A crash before the end leaves the VM running or halted. Blocks."""
    partial = memory.with_suffix(".partial")
    try:
        partial.touch(0o600)  # or it would belong to libvirt alone
        domain.save(str(partial))
        _publish(partial, memory)
    finally:
        partial.unlink(missing_ok=True)


def _publish(partial: Path, memory: Path) -> None:
    sync(partial)
    partial.replace(memory)
    sync(memory.parent)


def relocate_saved(vm: Vm, files: VmFiles, media: Mapping[str, Medium]) -> None:
    """Give saved memory the present files of its disks, which differ after a snapshot. Blocks. Raises Refused."""
    with files.memory.open("rb") as old:
        magic, version, length, unused = _HEADER.unpack(old.read(_HEADER.size).ljust(_HEADER.size, b"\0"))
        if magic != _MAGIC:
            raise Refused(f"server {vm.name} was not suspended on Xen; stop it, and start it again")
        saved = old.read(length).rstrip(b"\0").decode()
        domain = fromstring(relocated(saved, vm, files, media))
        for path, attribute in (("devices/graphics", "listen"), ("devices/graphics/listen", "address")):
            for each in domain.findall(path):
                each.set(attribute, xen_xml.screen_address(files))
        places = [
            [each.attrib for each in xml.findall("devices/disk/source") + xml.findall("devices/graphics")]
            for xml in (domain, fromstring(saved))
        ]
        if places[0] == places[1]:
            return
        description, partial = text_of(domain).encode() + b"\0", files.memory.with_suffix(".partial")
        try:
            with open(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as new:
                new.write(_HEADER.pack(magic, version, len(description), unused) + description)
                shutil.copyfileobj(old, new, 1 << 20)
            _publish(partial, files.memory)
        finally:
            partial.unlink(missing_ok=True)
