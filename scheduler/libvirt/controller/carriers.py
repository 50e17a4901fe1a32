"""Which hosts can carry which networks of the plan, by their reports and network statuses. Pure."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from typing import Final

from scheduler.drivers.network_plan import Peer, version_of
from scheduler.libvirt.calls.networks import SWITCHED, NetworkStatus
from scheduler.libvirt.model import Report, Vm
from scheduler.libvirt.view import View
from scheduler.libvirt.wire import split_address

VXLAN_BYTES: Final = {4: 50, 6: 70}
"""By the IP version between the hosts: the outer IP, UDP and VXLAN headers, and the guest's Ethernet header."""


def is_switched(vm: Vm) -> bool:
    """Whether one of its NICs is on a network of the plan."""
    return any(nic.bridge == SWITCHED for nic in vm.nics)


def peer_of(report: Report) -> Peer | None:
    """Return the host as a peer in the network plan, or None if it takes no part.

    A host whose guests are on the plan's networks does take part, whatever its agent reports.
    """
    if SWITCHED not in report.bridges and not any(is_switched(each.vm) for each in report.vms):
        return None
    return _peer(report.host.uuid, report.host.address, report.ring_address)


@lru_cache(maxsize=1024)
def _peer(uuid: str, host_address: str, ring_address: str) -> Peer | None:
    """Return the peer with these addresses, or None if the host's address is invalid.

    It is cached, because checking the addresses takes long and each new report asks for all hosts.
    """
    try:
        peer = Peer(uuid, host_address)
    except ValueError:
        return None
    with suppress(ValueError):  # it has no disk service, or one at a host name
        address, port = split_address(ring_address)
        peer = replace(peer, ring_address=address, ring_port=port)
    return peer


def stale_macs(report: Report, view: View) -> tuple[str, ...]:
    """See `Peer.stale_macs`. `report` is as the host sent it, and `view` lacks the VMs that it has lost since.

    Reports from before or during a migration make neither of its hosts stale.
    """
    host = report.host.uuid
    records = view.records_on(host)
    valid = {each.vm.uuid for each in records if view.is_current(each) or view.is_live(host) or each.vm.move}
    nics = (nic for each in report.vms if each.vm.uuid not in valid for nic in each.vm.nics)
    return tuple(sorted({nic.mac for nic in nics if nic.bridge == SWITCHED}))


def largest_mtu(peer: Peer, status: NetworkStatus, device: str) -> int:
    """The largest MTU of an overlay, or of a network on that device. 0 if the host does not say."""
    if device:
        return status.devices.get(device, 0)
    return max(0, status.underlay_mtu - VXLAN_BYTES[version_of(peer.address)])


def why_not_carried(report: Report, status: NetworkStatus | None, mtu: int, device: str, *, vlan: bool) -> str:
    """What follows the host's name in the reason; empty if it can carry the network."""
    if SWITCHED not in report.bridges:
        return "runs no network agent, so it has only plain bridges with --protection none"
    if (peer := peer_of(report)) is None:
        return f"has the address {report.host.address!r}, and tunnels need an IP address"
    if status is None or not (device or status.serial or status.underlay_mtu):  # its first plan names its address
        return "has not said yet which networks it can carry"
    if vlan and not status.makes_vlans:
        return "has a kernel without VLAN devices: load the module 8021q, or use --overlay"
    if not (largest := largest_mtu(peer, status, device)):
        return f"has no interface {device}" if device else f"has no interface with its address {peer.address}"
    if largest < mtu:
        where = f"on {device}" if device else f"inside VXLAN over its MTU of {status.underlay_mtu}"
        return f"carries at most {largest} bytes {where}, and the network's MTU is {mtu}"
    return ""
