"""Foreign domains and disks become ours, and ours become foreign. No guest is stopped, and no data is copied.

Adopting checks everything first. Then the disks get records, then the VM, and last the domain is undefined, which leaves a
running one transient: nobody else can start it again. Disowning goes the same way back. A repetition finishes either.

A disowned disk keeps its record, without an owner, because its layers may be shared with a cached image.

Invariant: a disk in a foreign domain is marked as attached, so no VM of ours opens it too.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final
from xml.etree.ElementTree import Element, fromstring

import libvirt
import trio

from scheduler.drivers.hypervisor import Gone, Refused, TryAgain, WrongState
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.agent.domain_xml import NAME_PREFIX, text_of
from scheduler.libvirt.agent.files import sync, write_file
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.reports import adopted_xml, foreign
from scheduler.libvirt.agent.reports.adopted_xml import attribute, disks_of
from scheduler.libvirt.agent.servers.power import xml_of
from scheduler.libvirt.agent.storage import links
from scheduler.libvirt.agent.storage.directory import Directory
from scheduler.libvirt.agent.vms import FOLDER_MODE, checked_id
from scheduler.libvirt.calls.adoption import AdoptDisk, AdoptVm, DisownDisk, DisownVm
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.libvirt.model import Disk, Slot, Vm
from scheduler.records.types import Firmware

_ADOPTING: Final = "one adoption at a time"
_NVRAM_FOLDER: Final = Path("/var/lib/libvirt/qemu/nvram")
_UNDEFINE: Final = libvirt.VIR_DOMAIN_UNDEFINE_KEEP_NVRAM | libvirt.VIR_DOMAIN_UNDEFINE_CHECKPOINTS_METADATA


@dataclass(frozen=True)
class _Found:
    """A disk that could be adopted: its record, or the one that it would get as a link to `path`."""

    disk: Disk
    path: Path | None = None


async def _recorded(host: Host) -> list[Disk]:
    return [disk for storage in list(host.storages.values()) for disk in (await storage.report()).disks]


async def _file(host: Host, source: str) -> _Found:
    """Describe a foreign disk's file for adoption. Raises Refused unless that file can be linked."""
    (directory, name), path = foreign.place_of(host, source), Path(source)
    size_bytes = await trio.to_thread.run_sync(links.size_of, path)
    for each in list(host.storages.values()):
        if isinstance(each, Directory) and (each is directory or path.is_relative_to(each.real_path)):
            await each.transact(lambda: links.require_unlinked(each.folder, path))  # noqa: B023 - awaited at once
    shown = os.fsencode(path.name).decode(errors="replace")
    return _Found(Disk("", "", directory.file_uuid(name), directory.uuid, shown, size_bytes), path)


async def _of_domain(host: Host, element: Element, recorded: Mapping[str, Disk]) -> _Found:
    source = await trio.to_thread.run_sync(foreign.source_of, element)
    if source in recorded:
        return _Found(recorded[source])
    if (element.get("type"), attribute(element, "driver", "type")) != ("file", "qcow2"):
        raise Refused(f"disk {source} is not a qcow2 file; convert it with `qemu-img convert -O qcow2` to adopt it")
    return await _file(host, source)


async def _require_free(host: Host, found: _Found, owner: str, disk_id: str, takers: Collection[str] = ()) -> None:
    """Raise Refused unless the disk can be adopted with that id. `takers` may have it attached."""
    disk = found.disk
    if disk.owner and ((disk.owner, disk.disk_id) != (owner, disk_id) or disk.attached_to not in ("", *takers)):
        raise Refused(f"disk {disk.name!r} is already in use by Ringstead")
    if disk.snapshot_of or disk.unfinished:
        raise Refused(f"disk {disk.name!r} is a snapshot, or not finished")
    host.require_holder(disk)
    if disk.disk_id != disk_id and await host.storage(disk.sr).find(checked_id(disk_id)) is not None:
        raise Refused(f"storage {host.storage(disk.sr).name} has a disk {disk_id} already")


async def _take(host: Host, found: _Found, owner: str, disk_id: str, attached_to: str, server_id: str = "") -> None:
    """Record a found disk as `owner`'s, with that id. Call `_require_free` first."""

    def taken(disk: Disk) -> Disk:
        host.require_holder(disk)
        holder = host.uuid if attached_to else ""
        return replace(disk, disk_id=disk_id, owner=owner, server_id=server_id, holder=holder, attached_to=attached_to)

    storage = host.storage(found.disk.sr)
    async with host.locks[disk_id]:
        if found.disk.disk_id != disk_id and await storage.find(disk_id) is not None:
            raise TryAgain(f"storage {storage.name} has just got a disk {disk_id}")
        if (path := found.path) is not None:
            assert isinstance(storage, Directory)
            await storage.transact(lambda: links.link(storage.folder, taken(found.disk), path))
            return
        if found.disk.disk_id != disk_id:
            await storage.replace(disk_id, found.disk.disk_id)
        await storage.change(disk_id, taken)


async def _foreign_domains(host: Host) -> dict[str, foreign.Devices]:
    def read(connection: Any, ours: Collection[str]) -> dict[str, foreign.Devices]:
        return foreign.read_all(connection, {each.UUIDString() for each in connection.listAllDomains()} - set(ours))

    found: dict[str, foreign.Devices] = await host.libvirt.call(
        read, host.libvirt.connection, [vm.uuid for vm in host.vms]
    )
    return found


async def adopt_disk(host: Host, call: AdoptDisk, channel: Channel) -> None:
    async with host.locks[_ADOPTING]:
        record = next((disk for disk in await _recorded(host) if disk.uuid == call.uuid), None)
        if record is not None and (record.owner, record.disk_id) == (call.owner, call.disk_id):
            return
        users = {disk.source: uuid for uuid, each in (await _foreign_domains(host)).items() for disk in each.disks}
        if record is None:
            source = await _source_of(host, call.uuid, users)
            found = await _file(host, source)
        else:
            source, found = next(iter(await foreign.by_source(host, [record])), ""), _Found(record)
        if source in users and (domain := await host.libvirt.domain(users[source])) is not None:
            for element in disks_of(fromstring(await host.libvirt.call(domain.XMLDesc))):
                if record is None and await trio.to_thread.run_sync(foreign.source_of, element) == source:
                    await _of_domain(host, element, {})  # a raw disk's guest may have written a qcow2 header
        await _require_free(host, found, call.owner, call.disk_id)
        await _take(host, found, call.owner, call.disk_id, users.get(source, ""))


async def _source_of(host: Host, uuid: str, in_domains: Collection[str]) -> str:
    for source in in_domains:
        directory, name = foreign.place_of(host, source)
        if directory.file_uuid(name) == uuid:
            return source
    for storage in list(host.storages.values()):
        for facts in (await storage.report()).foreign:
            if facts.uuid == uuid:
                if not isinstance(storage, Directory) or facts.internal:
                    raise Refused(f"{facts.name} is not a disk file of its own, so it cannot be adopted")
                return str(storage.real_path / facts.name)
    raise Gone(f"host {host.name} has no disk {uuid}")


async def adopt_vm(host: Host, call: AdoptVm, channel: Channel) -> None:
    wanted = call.adoption
    async with host.locks[_ADOPTING], host.locks[checked_id(wanted.server_id)]:
        domain, vm = await host.libvirt.domain(wanted.vm), host.vms.find(wanted.server_id)
        for other in host.vms:
            if (other is vm) != (other.uuid == wanted.vm) or (other is vm and other.owner != call.owner):
                raise Refused(f"VM {other.name!r} already belongs to another server")
        if vm is not None:
            if vm.unfinished or vm.move is not None:
                raise TryAgain(f"VM {vm.name!r} is busy with another operation")
            await _take_disks(host, call, [_Found(await host.disk(slot.sr, slot.disk_id)) for slot in vm.media])
        elif domain is None:
            raise Gone(f"host {host.name} has no domain {wanted.vm}")
        else:
            await _record(host, call, domain)
        if domain is not None and await host.libvirt.call(domain.isPersistent):
            await host.libvirt.call(domain.undefineFlags, _UNDEFINE)


async def _take_disks(host: Host, call: AdoptVm, disks: list[_Found]) -> list[str]:
    """Adopt all disks of a VM, and return their ids. A disk that the call does not name must be ours already."""
    wanted = call.adoption
    ids = {each.disk.uuid: each.disk.disk_id for each in disks if each.disk.owner == call.owner}
    ids |= {**wanted.disks, **wanted.volumes}
    for uuid in ids.keys() - {each.disk.uuid for each in disks}:
        raise Refused(f"disk {uuid} is not in VM {wanted.vm}")
    for each in disks:
        if each.disk.uuid not in ids:
            raise Refused(f"the VM's disk {each.disk.name!r} has to be adopted with it")
        await _require_free(host, each, call.owner, ids[each.disk.uuid], (wanted.vm, wanted.server_id))
    if len(set(ids.values())) < len(disks):
        raise Refused("each disk of the VM needs an id and a file of its own")
    for each in disks:
        uuid = each.disk.uuid
        server_id = wanted.server_id if uuid in wanted.disks else "" if uuid in wanted.volumes else each.disk.server_id
        await _take(host, each, call.owner, ids[uuid], wanted.server_id, server_id)
    return [ids[each.disk.uuid] for each in disks]


def _read_domain(connection: Any, domain: Domain) -> tuple[Element, foreign.Devices, bool, bytes]:
    """Check that a domain can be adopted.

    Return its description, its devices, whether it runs, and its UEFI variables. Blocks. Raises Refused.
    """
    live, root = (fromstring(domain.XMLDesc(flags)) for flags in (0, libvirt.VIR_DOMAIN_XML_INACTIVE))
    name = domain.name()
    for each in (live, root):
        adopted_xml.check(each)
    if name.startswith(NAME_PREFIX) and not domain.isPersistent():
        raise Refused(f"domain {name!r} belongs to another Ringstead")
    if domain.hasManagedSaveImage():
        raise Refused(f"domain {name!r} is saved; start it to adopt it")
    if domain.snapshotNum():
        raise Refused(f"domain {name!r} has snapshots, which would be lost; delete them with `virsh snapshot-delete`")

    def shape(it: Element) -> object:
        disks = [(attribute(disk, "target", "dev"), foreign.source_of(disk)) for disk in disks_of(it)]
        macs = sorted(attribute(nic, "mac", "address") for nic in it.iterfind("devices/interface"))
        return disks, macs, it.findtext("memory"), it.findtext("vcpu")

    if shape(live) != shape(root):
        raise Refused(f"domain {name!r} has changes that wait for its next start; stop it to adopt it")
    nvram = b""
    if adopted_xml.firmware_of(root) is not Firmware.BIOS:
        with suppress(FileNotFoundError):  # it has never run
            nvram = Path(live.findtext("os/nvram") or _NVRAM_FOLDER / f"{name}_VARS.fd").read_bytes()
    return root, foreign.read_devices(connection, domain, live), bool(domain.isActive()), nvram


async def _record(host: Host, call: AdoptVm, domain: Domain) -> None:
    if (await host.machine()).is_xen:  # the next start would give it other hardware
        raise Refused(f"host {host.name} runs Xen, whose domains cannot be adopted; import the disk as an image")
    wanted = call.adoption
    root, devices, runs, nvram = await host.libvirt.call(_read_domain, host.libvirt.connection, domain)
    name, elements = root.findtext("name", ""), disks_of(root)
    places = adopted_xml.positions(root, runs=runs)
    for nic in devices.nics:
        if nic.bridge not in host.settings.bridges:
            raise Refused(f"domain {name!r} has a NIC on {nic.bridge}, which is not a bridge of host {host.name}")
    others = {
        disk.source for uuid, each in (await _foreign_domains(host)).items() if uuid != wanted.vm for disk in each.disks
    }
    for source in others & {disk.source for disk in devices.disks}:
        raise Refused(f"disk {source} is in another domain as well; detach it there")
    recorded = await foreign.by_source(host, await _recorded(host))
    disks = [await _of_domain(host, element, recorded) for element in elements]
    ids = await _take_disks(host, call, disks)
    slots = (
        Slot(position, disk_id, each.disk.sr, element.find("readonly") is not None)
        for position, disk_id, each, element in zip(places, ids, disks, elements, strict=True)
    )
    vm = Vm(
        wanted.server_id,
        call.owner,
        wanted.vm,
        adopted_xml.name_of(root),
        0,
        int(root.findtext("memory", "")) << 10,
        int(root.findtext("vcpu", "")),
        firmware=adopted_xml.firmware_of(root),
        slots=tuple(sorted(slots, key=lambda slot: slot.position)),
        nics=devices.nics,
        adopted=adopted_xml.kept(root, ids),
    )
    if nvram:
        files = host.vms.files(vm.server_id)
        await trio.Path(files.folder).mkdir(FOLDER_MODE, exist_ok=True)
        await trio.to_thread.run_sync(write_file, files.nvram, nvram, 0o660)
    await host.vms.save(vm)


async def disown_vm(host: Host, call: DisownVm, channel: Channel) -> None:
    if host.vms.find(call.server_id) is None:
        return
    async with host.locked_vm(call.server_id) as vm:
        domain = await host.domain(vm)
        if domain is None and await host.is_suspended(vm):
            raise WrongState(f"server {vm.name} is suspended; resume or stop it first")
        if domain is not None and await trio.Path(host.vms.files(vm.server_id).nvram).is_symlink():
            raise WrongState(f"the UEFI variables of server {vm.name} are sealed; stop it first")
        if domain is None or not await host.libvirt.call(domain.isPersistent):
            plain = tuple(nic for nic in vm.nics if nic.bridge != SWITCHED)  # nothing would make the others' taps
            xml = await xml_of(host, replace(vm, rescue=False, nics=plain))
            xml = await trio.to_thread.run_sync(_given_away, host, vm, xml, "" if domain is None else domain.name())
            await host.libvirt.call(host.libvirt.connection.defineXML, xml)
        await host.vms.remove(vm.server_id)


def _given_away(host: Host, vm: Vm, xml: str, name: str) -> str:
    """A description that needs neither the VM's folder nor our links. A running domain keeps its name. Blocks."""
    domain = fromstring(xml)
    for element in domain.iterfind("name"):
        element.text = name or element.text
    for port in domain.iterfind("devices/*[log]"):
        port[:] = [child for child in port if child.tag != "log"]
    for source in domain.iterfind("devices/disk/source[@file]"):
        source.set("file", os.path.realpath(source.attrib["file"]))
    for nvram in domain.iterfind("os/nvram"):
        kept = host.settings.folder.absolute() / f"disowned-{vm.uuid}.nvram"
        kept.unlink(missing_ok=True)
        files = host.vms.files(vm.server_id).variables
        if files.is_plain():
            kept.hardlink_to(files.path)
        elif variables := files.read():  # none if it has never run
            write_file(kept, variables, 0o660)
        sync(kept.parent)
        nvram.text = str(kept)
    return text_of(domain)


async def disown_disk(host: Host, call: DisownDisk, channel: Channel) -> None:
    storage = host.storage(call.sr)
    with suppress(Gone):
        async with host.locked_disk(call.sr, call.disk_id) as disk:
            if (vm := host.vms.find(disk.attached_to)) is not None:
                raise WrongState(f"disk {disk.name} is in server {vm.name}")
            if isinstance(storage, Directory) and await storage.transact(
                lambda: links.unlink(storage.folder, disk.disk_id)
            ):
                return
            await storage.change(disk.disk_id, lambda found: replace(found, owner="", server_id="", attached_to=""))


HANDLERS: Final[Handlers] = {AdoptVm: adopt_vm, AdoptDisk: adopt_disk, DisownVm: disown_vm, DisownDisk: disown_disk}
