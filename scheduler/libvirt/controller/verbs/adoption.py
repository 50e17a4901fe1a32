"""Adopting domains and disks, and disowning servers."""

from __future__ import annotations

from collections.abc import Collection

from scheduler.drivers.hypervisor import Adoption, Gone, Refused, TryAgain, VmFacts
from scheduler.libvirt.calls.adoption import AdoptDisk, AdoptVm, DisownDisk, DisownVm
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.view import View


def _require_free(view: View, uuid: str, disk_id: str) -> None:
    if (known := view.disks.get(disk_id)) is not None and known.uuid != uuid:
        raise Refused(f"disk {disk_id} already exists: {known.uuid}")


def _host_of_vm(view: View, adoption: Adoption) -> str:
    known = view.vms.get(adoption.server_id)
    if known is not None and known.vm.uuid != adoption.vm:
        raise Refused(f"the server has a VM already: {known.vm.uuid}")
    if known is not None:
        return known.host
    for placed in view.records:
        if placed.vm.uuid == adoption.vm:
            raise Refused(f"VM {placed.vm.name!r} already belongs to another server")
    hosts = [host for host, seen in view.hosts.items() if any(vm.uuid == adoption.vm for vm in seen.report.foreign)]
    if not hosts:
        raise Gone(f"the pool has no VM {adoption.vm}")
    if len(hosts) > 1:
        names = " and ".join(sorted(view.hosts[host].report.host.name for host in hosts))
        raise Refused(f"the domain is defined on {names}, so it could be started twice; undefine all but one")
    return hosts[0]


class Adoptions:
    """The adoptions of the pool, and its `DisownVerbs`."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts

    async def adopt_server(self, adoption: Adoption) -> VmFacts:
        view = await self._hosts.refresh_all()
        host = _host_of_vm(view, adoption)
        for uuid, disk_id in {**adoption.disks, **adoption.volumes}.items():
            _require_free(view, uuid, disk_id)
        await self._hosts.call(host, AdoptVm(view.owner, adoption))
        if (placed := self._hosts.view.vms.get(adoption.server_id)) is None:
            raise TryAgain("the report of its host does not show the adopted VM yet")
        return self._hosts.view.vm_facts(placed)

    async def adopt_disk(self, uuid: str, disk_id: str) -> None:
        """See `Hypervisor.adopt_disk`. A disk that a domain has is adopted through that domain's host."""
        hosts, view = self._hosts, await self._hosts.refresh_all()
        _require_free(view, uuid, disk_id)
        domains = ((host, vm) for host, seen in view.hosts.items() for vm in seen.report.foreign)
        found = [host for host, vm in domains if any(each.disk == uuid for each in vm.disks)]
        found = found or [hosts.host_of_disk(disk) for disk in view.copies if disk.uuid == uuid]
        found = found or [
            hosts.host_of_sr(sr) for sr, each in view.srs.items() if uuid in (f.uuid for f in each.foreign)
        ]
        if not found:
            raise Gone(f"the pool has no disk {uuid}")
        await hosts.call(found[0], AdoptDisk(view.owner, uuid, disk_id))

    async def disown(self, server_id: str, vm_uuid: str, disk_ids: Collection[str]) -> None:
        """See `DisownVerbs.disown`. A repetition finds the disks by their own records."""
        hosts = self._hosts
        if (placed := (await hosts.refresh_all()).vms.get(server_id)) is not None:
            await hosts.call(placed.host, DisownVm(server_id))
        ours = hosts.view.disks.values()
        given = [disk for disk in ours if server_id in (disk.server_id, disk.attached_to) or disk.disk_id in disk_ids]
        for disk in sorted(given, key=lambda disk: not disk.snapshot_of):
            await hosts.call(hosts.host_of_disk(disk), DisownDisk(disk.sr, disk.disk_id))
