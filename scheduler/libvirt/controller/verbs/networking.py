"""`Networking` for libvirt hosts: NICs come and go. What they may send and receive is in the plan: see `fabric.py`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import trio

from scheduler.drivers.capabilities import Unsupported
from scheduler.drivers.hypervisor import Gone, PowerState
from scheduler.drivers.networking import GuestDisk, GuestFacts, Networking, NicFacts, WantedNic
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.libvirt.calls.nics import SetNics
from scheduler.libvirt.controller.hosts import Hosts
from scheduler.libvirt.controller.verbs.fabric import HostFabric
from scheduler.libvirt.controller.verbs.servers import RELEASE_S
from scheduler.libvirt.indexes import updated
from scheduler.libvirt.model import guest_device
from scheduler.libvirt.view import Placed, View
from scheduler.records.network.networks import Protection

NO_VLANS: Final = "libvirt hosts make a VLAN only for a network; `ringstead network create --vlan` makes one"
NO_FILTER: Final = (
    "a plain bridge filters nothing; the host's network agent protects the networks of `ringstead network create`"
)


def guest_facts(view: View, placed: Placed) -> GuestFacts:
    vm, report = placed.vm, placed.report
    is_up = report.power in (PowerState.RUNNING, PowerState.PAUSED)
    hypervisor = view.hosts[placed.host].report.host.hypervisor
    nics = (
        NicFacts(
            nic.mac,
            nic.bridge,
            is_up,
            tuple(address for mac, address in report.guest.addresses if mac == nic.mac),
            dict(report.guest.ssh_ports).get(nic.mac, 0),
        )
        for nic in vm.nics
    )
    disks = (
        GuestDisk(guest_device(vm, slot, hypervisor), disk.name, disk.size_bytes, view.srs[disk.sr].facts.name)
        for slot in vm.slots
        if (disk := view.disks.get(slot.disk_id)) is not None
    )
    if not is_up:
        return GuestFacts(tuple(nics), tuple(disks))
    guest = report.guest
    tools = "qemu-guest-agent" if guest.has_agent else ""
    return GuestFacts(tuple(nics), tuple(disks), tools, guest.system, guest.started_s)


def _refuse_protection(nics: Iterable[WantedNic]) -> None:
    if any(wanted_nic.locked_to or wanted_nic.flows for wanted_nic in nics):
        raise Unsupported(f"the NIC cannot be protected: {NO_FILTER}")


class BridgeNetworking(Networking):
    """See `Networking` for each verb. Tests shorten the wait for guests."""

    def __init__(self, hosts: Hosts, fabric: HostFabric) -> None:
        self._fabric = fabric
        self.updating = trio.Lock()
        self.release_s = RELEASE_S
        self._hosts = hosts
        self._guests: tuple[View | None, dict[str, GuestFacts]] = None, {}

    def guests(self) -> Mapping[str, GuestFacts]:
        view = self._hosts.view
        earlier, guests = self._guests
        if view is not earlier:
            changed = {key: view.vms.get(key) for key in view.changed_since(earlier).server_ids}
            whole = {key: placed for key, placed in changed.items() if placed and not placed.vm.unfinished}
            facts = {key: guest_facts(view, whole[key]) if key in whole else None for key in sorted(changed)}
            self._guests = view, updated(guests, {key: new for key, new in facts.items() if new != guests.get(key)})
        return self._guests[1]

    async def cannot_enforce(self, protection: Protection, *, network: str = "", device: str = "") -> Mapping[str, str]:
        if network and protection is Protection.NONE:
            return {}
        return {
            uuid: f"host {seen.report.host.name} cannot enforce {protection.value}: {NO_FILTER}"
            if network
            else NO_VLANS
            for uuid, seen in self._hosts.view.hosts.items()
        }

    async def set_cards(self, server_id: str, nics: Sequence[tuple[str, WantedNic]], remove: str = "") -> None:
        _refuse_protection(wanted_nic for _, wanted_nic in nics)
        placed = await self._hosts.vm(server_id)
        if not (nics or remove or any(nic.managed for nic in placed.vm.nics)):
            return
        bridges = {**self._hosts.view.bridges(), self._fabric.network.uuid: SWITCHED}
        for network, _ in nics:
            if network not in bridges:
                raise Gone(f"the pool has no network {network}")
        wanted = tuple((wanted_nic.mac, bridges[network]) for network, wanted_nic in nics)
        if placed.report.power is not PowerState.HALTED and any(bridge == SWITCHED for _, bridge in wanted):
            await self._fabric.confirm(placed.host)
        await self._hosts.call(placed.host, SetNics(server_id, wanted, remove, self.release_s))

    async def update_cards(self, server_nics: Mapping[str, Sequence[WantedNic]]) -> None:
        _refuse_protection(wanted_nic for nics in server_nics.values() for wanted_nic in nics)

    async def enforce(self) -> None:
        """Do nothing: no NIC here has flows."""

    async def set_guest_data(self, server_id: str, data: Mapping[str, str]) -> None:
        raise Unsupported("libvirt hosts pass no data to a running guest, so they cannot run routers")

    async def create_vlan(self, network_id: str, name: str, device: str, tag: int) -> None:
        raise Unsupported(NO_VLANS)

    async def delete_vlan(self, network_id: str) -> None:
        """Do nothing: this driver has created no VLAN."""
