"""What `machine join` does with a machine: the defaults, the checks, and the installer's order. Pure.

Invariant: a default never chooses a disk that holds anything but the remains of our own installation.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface
from typing import TYPE_CHECKING, Final

from ring.topology import ZONE_MAX
from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.first_boot.guest import hostname_for
from scheduler.first_boot.keys import public_keys
from scheduler.formats.installer_protocol import UNKNOWN_DEVICE, Approval, Disk, InstallNode, Inventory, Nic
from scheduler.metal.disks import Consent, gigabytes, has_device_of
from scheduler.metal.machines import node_of
from scheduler.metal.recognition import check_mac
from scheduler.pools.placement_requests import parse_zone
from scheduler.records.infrastructure.machines import MachineRecord, NodeSetup
from scheduler.tasks.machine_site import BootService, SiteNode
from scheduler.transactions.operations import WrongStateForThis

if TYPE_CHECKING:
    from scheduler.requests.machines import PlanJoin

DEFAULT_BRIDGE: Final = "br0"
DATA_DISKS_MAX: Final = 99
DATA_BYTES_MIN: Final = 256 << 20
_BRIDGE: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9_-]{0,14}")


@dataclass(frozen=True)
class JoinPlanner:
    """One machine in one cluster. The methods raise RequestError and WrongStateForThis."""

    machine: MachineRecord
    inventory: Inventory
    nodes: Sequence[SiteNode]
    service: BootService
    erase_devices: Sequence[str] = ()
    replaces: str = ""
    """The name or address of a dead node. That can be the machine's own, if its data disks are lost."""

    @property
    def own(self) -> SiteNode | None:
        return node_of(self.machine, self.nodes)

    @property
    def reinstalled(self) -> SiteNode | None:
        """The node that it stays. One whose disks never entered the ring joins anew."""
        return own if (own := self.own) and (own.is_in_ring or not own.devices) and not self.replaces else None

    def complete(self, wanted: PlanJoin) -> NodeSetup:
        """With defaults for all that is left out, and checked."""
        replaced = self._replaced()
        model, last = self.own or replaced, self.machine.setup
        if self.reinstalled and wanted.data_disks:
            raise RequestError("a node keeps its data disks when it is reinstalled; add others with `node add-disk`")
        is_host = bool(model and model.is_host) if wanted.is_host is None else wanted.is_host
        system_disk = wanted.system_disk or self._system_disk(wanted.data_disks or ())
        data_disks = self._free_disks(system_disk) if wanted.data_disks is None else wanted.data_disks
        setup = NodeSetup(
            zone=_zone(wanted.zone or (model.zone if model else "")),
            is_host=is_host,
            bridge=wanted.bridge or (last.bridge or DEFAULT_BRIDGE) * is_host,
            system_disk=system_disk,
            data_disks=() if self.reinstalled else tuple(dict.fromkeys(data_disks)),
            kept_disks=self._kept_disks((*last.kept_disks, *last.data_disks)),
            ssh_keys=tuple(key.line for text in wanted.ssh_keys for key in public_keys(text)) or last.ssh_keys,
            replaces=replaced.name if replaced else "",
            reinstalls=self.reinstalled.name if self.reinstalled else "",
            node_port=self.reinstalled.port if self.reinstalled else 0,
        )
        setup = self._with_network(setup, wanted, model)
        self.check(setup)
        return setup

    def warnings(self, setup: NodeSetup) -> tuple[str, ...]:
        found = []
        is_leased = any(nic.address == setup.address for nic in self.inventory.nics)
        if is_leased and not (self.service.is_own_dhcp or setup.reinstalls):
            address = setup.address.partition("/")[0]
            found.append(f"{address} came from DHCP and becomes fixed; reserve it in that server, or give --address")
        if not setup.ssh_keys:
            found.append("nobody can log in to this machine; --ssh-key gives root a key")
        return tuple(found)

    def check(self, setup: NodeSetup) -> tuple[Approval, tuple[Approval, ...]]:
        """The approvals of the system disk and the new data disks. A setup may be old, or come from any client."""
        self._check_membership(setup)
        self._check_network(setup)
        disks = (setup.system_disk, *setup.data_disks, *setup.kept_disks)
        if twice := [serial for serial in disks if disks.count(serial) > 1]:
            raise RequestError(f"disk {short(twice[0])} can serve one purpose only: the system, or data")
        consent = self._consent()
        system = consent.approve(self.inventory, setup.system_disk, self.service.system_bytes)
        if not (setup.data_disks or setup.reinstalls or setup.is_host):
            raise RequestError("no empty disk is left for data; name one with --data-disk, or give --compute")
        if len(setup.data_disks) > DATA_DISKS_MAX:
            raise RequestError(f"a node has at most {DATA_DISKS_MAX} disks")
        if any([key.line for key in public_keys(line)] != [line] for line in setup.ssh_keys):
            raise RequestError("give each SSH key as one line")
        return system, tuple(consent.approve(self.inventory, each, DATA_BYTES_MIN) for each in setup.data_disks)

    def order(self, setup: NodeSetup) -> InstallNode:
        """For a fresh inventory, in which the node's devices are looked for again."""
        if self.service.system is None:
            raise WrongStateForThis("the cluster has no installer; build it with `ringstead machine image`")
        system, data = self.check(setup)
        kept = self._kept_disks()
        if (node := self.own) and node.is_in_ring:
            self._check_devices(node, self.old_systems(setup))
        network = setup.mac, setup.address, setup.gateway, setup.dns, setup.bridge
        return InstallNode(
            system, self.service.system, hostname_for(self.machine.name), *network, data, kept, setup.ssh_keys
        )

    def old_systems(self, setup: NodeSetup) -> tuple[str, ...]:
        """The disks that it would write, for any purpose, and that have or may hide a node's system."""
        written = (disk for disk in self.inventory.disks if disk.serial in (setup.system_disk, *setup.data_disks))
        return tuple(disk.serial for disk in written if disk.is_system or disk.device == UNKNOWN_DEVICE)

    # ------------------------------------------------------------------------------------------------------------ membership

    def _replaced(self) -> SiteNode | None:
        return dead_node(self.nodes, self.replaces)

    def _check_membership(self, setup: NodeSetup) -> None:
        replaced, own, kept, address = self._replaced(), self.own, self.reinstalled, _interface(setup.address).ip
        if replaced and own and own != replaced:
            raise RequestError(f"the machine is node {own.name}, so it cannot replace {replaced.name}")
        _zone(setup.zone)
        if setup.reinstalls != (kept.name if kept else "") or (kept and setup.data_disks):
            raise WrongStateForThis("the cluster has changed since the plan was made; repeat the command")
        if kept and (_zone(setup.zone), str(address), setup.is_host) != (_zone(kept.zone), kept.address, kept.is_host):
            role = "a host" if kept.is_host else "no host"
            raise RequestError(f"node {kept.name} stays at {kept.address} in zone {kept.zone}, and {role}")
        for node in self.nodes:
            if node.address == str(address) and node not in (own, replaced):
                raise RequestError(f"node {node.name} has the address {address}; give another one with --address")

    # ----------------------------------------------------------------------------------------------------------------- disks

    def _consent(self) -> Consent:
        own, replaced = self.own, self._replaced()
        consent = Consent.of(self.machine, self.nodes, self.erase_devices)
        by_hand = next((disk.serial for disk in self.inventory.disks if own and disk.is_system), "")
        leaving, own_node = replaced.name if replaced else "", own.name if own else ""
        return replace(consent, own_system=consent.own_system or by_hand, leaving=leaving, own_node=own_node)

    def _is_free(self, disk: Disk) -> bool:
        is_unique = sum(other.serial == disk.serial for other in self.inventory.disks) == 1
        is_empty = not disk.contents or disk.is_spare or self._consent().is_unused(disk)
        return bool(disk.serial) and is_unique and is_empty and not disk.is_removable

    def _free_disks(self, system_disk: str) -> tuple[str, ...]:
        free = (disk for disk in self.inventory.disks if self._is_free(disk) and disk.size_bytes >= DATA_BYTES_MIN)
        return tuple(disk.serial for disk in free if disk.serial != system_disk)

    def _system_disk(self, data_disks: Sequence[str]) -> str:
        """The one of its last installation, or the smallest empty one."""
        last, needed = self.machine.setup, self.service.system_bytes
        disks = [disk for disk in self.inventory.disks if disk.serial and disk.serial not in data_disks]
        earlier = self._consent().own_system
        if any(disk.serial == earlier for disk in disks) and (self.own or earlier in self.machine.disks):
            return earlier
        taken = (*last.data_disks, *last.kept_disks) if self.reinstalled else ()
        free = [
            disk for disk in disks if self._is_free(disk) and disk.size_bytes >= needed and disk.serial not in taken
        ]
        if not free:
            advice = (
                "name one with --system-disk" if any(d.size_bytes >= needed for d in disks) else "add a larger disk"
            )
            raise RequestError(f"no empty disk has the {gigabytes(needed)} of the system; {advice}")
        return min(free, key=lambda disk: (disk.size_bytes, disk.is_rotational)).serial

    def _kept_disks(self, expected: Sequence[str] = ()) -> tuple[str, ...]:
        """`expected` is for an inventory that may be from before the devices were made."""
        if (node := self.reinstalled) is None:
            return ()
        disks = (disk for disk in self.inventory.disks if disk.serial)
        return tuple(d.serial for d in disks if has_device_of(d, node) or (d.serial in expected and not d.device))

    def _check_devices(self, node: SiteNode, old_systems: Sequence[str]) -> None:
        found = {name for disk in self.inventory.disks if disk.serial for name in disk.device.split(",")}
        if not (self.replaces or found.intersection(node.devices)):
            raise WrongStateForThis(
                f"it has no device of node {node.name}; if they are lost, use --replace {node.name}"
            )
        missing = [name for name in node.devices if name not in found]
        for serial in old_systems if missing else ():
            if serial not in self.erase_devices:
                raise WrongStateForThis(
                    f"the device {missing[0]} of node {node.name} was not found, and may be a folder on its system disk; "
                    f"to do without it, add --erase-device {serial}"
                )
            self._consent().check_others_up(serial)

    # --------------------------------------------------------------------------------------------------------------- network

    def _with_network(self, setup: NodeSetup, wanted: PlanJoin, model: SiteNode | None) -> NodeSetup:
        """As its last installation had it, or else as the installer got it from DHCP."""
        last, nics = self.machine.setup, {nic.mac: nic for nic in self.inventory.nics}
        mac = check_mac(wanted.mac) if wanted.mac else last.mac if last.mac in nics else self.inventory.boot_mac
        nic = self._nic(mac)
        known = [(last.address, last.gateway), (nic.address, nic.gateway)]
        text = wanted.address.strip() or (model.address if model else "") or last.address or nic.address
        if not text:
            raise RequestError(f"the NIC {mac} has no address; give one like --address 192.0.2.14/24")
        ip = _interface(text).ip
        around = [(_interface(each), gateway) for each, gateway in known if each and ip in _interface(each).network]
        if "/" not in text and not around:
            raise RequestError(f"give the address with its prefix length, like --address {ip}/24")
        address = _interface(text if "/" in text else f"{ip}/{around[0][0].network.prefixlen}")
        gateway = (around[0][1] if around else "") if wanted.gateway is None else wanted.gateway.strip()
        dns = wanted.dns or last.dns or self.inventory.dns
        return replace(setup, mac=mac, address=str(address), gateway=gateway, dns=tuple(map(_address, dns)))

    def _nic(self, mac: str) -> Nic:
        if (nic := next((each for each in self.inventory.nics if each.mac == mac), None)) is None:
            raise RequestError(f"the machine has no NIC {short(mac)!r}; `ringstead machine show` lists them")
        return nic

    def _check_network(self, setup: NodeSetup) -> None:
        address = _interface(setup.address)
        self._nic(setup.mac)
        if setup.gateway and ip_address(_address(setup.gateway)) not in address.network:
            raise RequestError(f"the gateway {setup.gateway} is not in {address.network}")
        if any(each != _address(each) for each in (*setup.dns, *filter(None, [setup.gateway]))):
            raise RequestError("write each address without spaces, and in its shortest form")
        if setup.bridge and not (setup.is_host and _BRIDGE.fullmatch(setup.bridge)):
            raise RequestError("--bridge is for a host, and takes a name of at most 15 letters and digits")


def dead_node(nodes: Sequence[SiteNode], text: str) -> SiteNode | None:
    """The node of that name or address, which a machine may replace. None for an empty text."""
    name = text.strip().lower()
    node = next((each for each in nodes if name in (each.name, each.address)), None)
    if name and node is None:
        raise RequestError(f"there is no node {short(name)!r}; there are {', '.join(each.name for each in nodes)}")
    if node and node.is_up:
        raise WrongStateForThis(
            f"node {node.name} is running; join the machine, then `ringstead node drain {node.name}`"
        )
    return node


def join_options(setup: NodeSetup) -> tuple[str, ...]:
    """For `ringstead node join`."""
    host = ("--compute", *(("--bridge", setup.bridge) if setup.bridge else ())) if setup.is_host else ()
    port = ("--node-port", str(setup.node_port)) if setup.node_port else ()
    return "--address", str(_interface(setup.address).ip), "--zone", _zone(setup.zone), *host, *port


def _zone(text: str) -> str:
    if (zone := parse_zone(text.strip().lower())) is None:
        raise RequestError("name the machine's zone, like --zone z2")
    if max(zone) > ZONE_MAX:
        raise RequestError(f"zones have numbers up to {ZONE_MAX}")
    return f"z{zone[1]}" if zone[0] == 1 else f"r{zone[0]}z{zone[1]}"


def _address(text: str) -> str:
    return str(_interface(f"{text.strip()}/32").ip)


def _interface(text: str) -> IPv4Interface | IPv6Interface:
    try:
        found = ip_interface(text)
    except ValueError:
        found = None
    if found is None or "%" in text or found.ip.is_unspecified or found.ip.is_multicast:
        raise RequestError(f"{short(text.removesuffix('/32'))!r} is not an IP address of a machine")
    return found
