"""Domains that have no record here, with their disks and NICs.

A foreign disk's uuid follows from its source. One outside all storage is listed on the host's local storage; if it is on
another file system, it is listed as taking no room there.

Reading a foreign disk can hang. The report then goes on with what was read last.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final
from weakref import WeakKeyDictionary
from xml.etree.ElementTree import Element, fromstring

import libvirt
import trio

from scheduler.drivers.hypervisor import AttachedDisk, DiskFacts, HypervisorError, PowerState, VmFacts
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.reports.adopted_xml import attribute, disks_of, name_of, nics_of
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.model import Disk, Nic, SrReport
from scheduler.libvirt.view import network_uuid

READ_S_MAX: Final = 10.0


@dataclass(frozen=True)
class ForeignDisk:
    """`source` is a real path, or a protocol and a name."""

    device: str
    source: str
    size_bytes: int = 0
    used_bytes: int = 0
    file_system: int = -1


@dataclass(frozen=True)
class Devices:
    """The devices of one domain. The disks are in the order of `disks_of`."""

    disks: tuple[ForeignDisk, ...] = ()
    nics: tuple[Nic, ...] = ()
    name: str = ""


_last: Final[WeakKeyDictionary[Host, dict[str, Devices]]] = WeakKeyDictionary()
_threads: Final = trio.CapacityLimiter(4)


def source_of(disk: Element) -> str:
    """What two `<disk>` elements have in common if they open the same data. Blocks."""
    if path := attribute(disk, "source", "file") or attribute(disk, "source", "dev"):
        return os.path.realpath(path)
    parts = [attribute(disk, "source", name) for name in ("protocol", "pool", "volume", "name")]
    parts += [attribute(disk, "source/host", "name"), attribute(disk, "source/slices/slice", "offset")]
    return ":".join(filter(None, parts))


def read_devices(connection: Any, domain: Any, root: Element) -> Devices:
    """Return a foreign domain's disks, NICs and name. Blocks. Raises libvirt's errors."""
    networks, disks = {}, []
    for name in {source.attrib["network"] for source in root.iterfind("devices/interface/source[@network]")}:
        with suppress(libvirt.libvirtError):
            networks[name] = connection.networkLookupByName(name).bridgeName()
    for element in disks_of(root):
        disk = ForeignDisk(attribute(element, "target", "dev"), source_of(element))
        with suppress(libvirt.libvirtError, OSError):
            disk = replace(disk, size_bytes=domain.blockInfo(disk.device)[0])
            if element.get("type") == "file":
                found = Path(disk.source).stat()
                disk = replace(disk, used_bytes=found.st_blocks * 512, file_system=found.st_dev)
        disks.append(disk)
    return Devices(tuple(disks), nics_of(root, networks), name_of(root))


def read_all(connection: Any, uuids: Iterable[str]) -> dict[str, Devices]:
    """The devices by uuid, without domains that are gone. Blocks."""
    found = {}
    for uuid in uuids:
        with suppress(libvirt.libvirtError):
            domain = connection.lookupByUUIDString(uuid)
            found[uuid] = read_devices(connection, domain, fromstring(domain.XMLDesc()))
    return found


async def by_source(host: Host, disks: Iterable[Disk]) -> dict[str, Disk]:
    """Return these recorded disks, keyed by the source that a domain opens for each. Raises HypervisorError, OSError."""
    elements = [(await host.storage(disk.sr).element(disk), disk) for disk in disks if not disk.snapshot_of]
    return await trio.to_thread.run_sync(lambda: {source_of(element): disk for element, disk in elements})


def place_of(host: Host, source: str) -> tuple[Directory, str]:
    """The storage on which a foreign disk is listed, and its name there."""
    directories = [each for each in host.storages.values() if isinstance(each, Directory)]
    for directory in directories:
        if Path(source).parent == directory.real_path:
            return directory, Path(source).name
    return directories[0], source


def _facts(host: Host, disk: ForeignDisk) -> DiskFacts:
    directory, name = place_of(host, disk.source)
    shown = os.fsencode(name).decode(errors="replace")
    facts = DiskFacts(directory.file_uuid(name), directory.uuid, shown, disk.size_bytes, used_bytes=disk.used_bytes)
    return facts if disk.file_system == directory.file_system else replace(facts, used_bytes=0, frozen=True)


async def _devices(host: Host, uuids: Collection[str]) -> Mapping[str, Devices]:
    with trio.move_on_after(READ_S_MAX):
        _last[host] = await trio.to_thread.run_sync(
            read_all, host.libvirt.connection, uuids, limiter=_threads, abandon_on_cancel=True
        )
    return _last.get(host, {})


async def with_devices(
    host: Host, vms: Sequence[VmFacts], srs: Sequence[SrReport]
) -> tuple[tuple[VmFacts, ...], tuple[SrReport, ...]]:
    """Return the foreign VMs with their disks and NICs, and the storages with those disks."""
    if not vms:
        return (), tuple(srs)
    devices, recorded = await _devices(host, [vm.uuid for vm in vms]), {}
    sources = [disk.source for each in devices.values() for disk in each.disks]
    is_file_only = all(source.startswith("/") and "/layers/" not in source for source in sources)
    free = (disk for sr in srs for disk in sr.disks if host.vms.find(disk.attached_to) is None)
    with suppress(HypervisorError, OSError):  # of a file elsewhere, only a link that this host holds can be the record
        recorded = await by_source(host, (disk for disk in free if disk.holder == host.uuid or not is_file_only))
    files = {d.source: _facts(host, d) for each in devices.values() for d in each.disks if d.source not in recorded}
    uuids = {source: each.uuid for source, each in recorded.items()} | {key: each.uuid for key, each in files.items()}

    def vm_with(vm: VmFacts, found: Devices) -> VmFacts:
        nics = tuple((nic.mac, network_uuid(nic.bridge)) for nic in found.nics)
        disks = (
            AttachedDisk(uuids[disk.source], disk.device, vm.power is not PowerState.HALTED) for disk in found.disks
        )
        networks = tuple(network for _, network in nics)
        return replace(vm, name=found.name or vm.name, disks=tuple(disks), cards=nics, networks=networks)

    def sr_with(sr: SrReport) -> SrReport:
        listed = (*sr.foreign, *(each for each in files.values() if each.sr == sr.facts.uuid))
        return replace(sr, foreign=tuple({each.uuid: each for each in listed}.values()))

    return tuple(vm_with(vm, devices.get(vm.uuid, Devices())) for vm in vms), tuple(map(sr_with, srs))
