"""A server's NICs and guest as `server show` has them: the records, joined with what its pool last said."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from scheduler.drivers.networking import GuestDisk, GuestFacts, NicFacts, networking_of
from scheduler.networks.layout import Layout, Port
from scheduler.pools.links import Pools
from scheduler.records.network.networks import Protection
from scheduler.transactions.display_names import displayed


@dataclass(frozen=True, slots=True)
class NicStatus:
    """A NIC. `addresses` are allocated, with their prefix length; `reported` is what the guest says. A NIC on a pool's
    network that has no record has no `port_id`."""

    mac: str
    network: str
    plugged: bool
    reported: tuple[str, ...]
    port_id: str = ""
    network_id: str = ""
    addresses: tuple[str, ...] = ()
    floating: tuple[str, ...] = ()
    protection: str = Protection.NONE.value
    security_groups: tuple[str, ...] = ()
    ssh_port: int = 0
    """See `NicFacts.ssh_port`."""


@dataclass(frozen=True, slots=True)
class ServerStatus:
    """`uptime_s` is None unless it is known to run. `filter_problem` says why its security groups may not be in effect."""

    cards: tuple[NicStatus, ...] = ()
    disks: tuple[GuestDisk, ...] = ()
    guest_tools: str = ""
    guest_system: str = ""
    uptime_s: int | None = None
    filter_problem: str = ""

    @property
    def addresses(self) -> list[str]:
        """The addresses at which the server is reached.

        The guest's word counts only for NICs without an allocated address.
        """
        return [each.partition("/")[0] for c in self.cards for each in (*(c.addresses or c.reported), *c.floating)]


def guests_of(pools: Pools, ids: Collection[str] | None = None) -> dict[str, GuestFacts]:
    """The guests of all pools, or only these, by server id and as last seen."""
    backends = (networking_of(link.hypervisor) for link in pools.links.values() if ids is None or ids)
    seen = (backend.guests() for backend in backends if backend is not None)
    return {key: guests[key] for guests in seen for key in (guests if ids is None else ids) if key in guests}


def status_of(layout: Layout, server_id: str, guest: GuestFacts | None, now_s: float | None) -> ServerStatus:
    """One server. `now_s` is None while its host does not answer."""
    guest = guest or GuestFacts()
    ports: Sequence[Port] = layout.ports.get(server_id, ())
    seen = {nic.mac: nic for nic in guest.cards}
    nics = {
        mac: NicStatus(mac, nic.network, nic.plugged, nic.addresses, ssh_port=nic.ssh_port) for mac, nic in seen.items()
    }
    nics |= {port.record.mac: _nic(layout, port, seen.get(port.record.mac)) for port in ports}
    filtered = any(layout.protection(port) is Protection.SECURITY_GROUPS for port in ports)
    return ServerStatus(
        tuple(nics.values()),
        guest.disks,
        guest.tools,
        guest.system,
        uptime_s=max(0, int(now_s - guest.started_s)) if guest.started_s and now_s is not None else None,
        filter_problem=guest.filter_problem if filtered else "",
    )


def _nic(layout: Layout, port: Port, seen: NicFacts | None) -> NicStatus:
    return NicStatus(
        port.record.mac,
        port.network.name,
        plugged=seen is not None and seen.plugged,
        reported=() if seen is None else seen.addresses,
        port_id=port.record.id,
        network_id=port.network.id,
        addresses=tuple(each.with_prefix for each in port.fixed),
        floating=tuple(each.name for each in port.floating),
        protection=layout.protection(port).value,
        security_groups=tuple(displayed(group) for group in port.groups),
    )
