"""What `machine join` does with a machine: the defaults, the checks, and the installer's order. Pure.

A join has three steps, with the operator's confirmation after the first. `complete` turns the options into a `NodeSetup`.
`check` checks the setup that a client sends back. `order` checks it once more, against the running installer's inventory.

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
from scheduler.tasks.machine_services import BootSetup, ClusterNode
from scheduler.transactions.operations import WrongStateForThis

if TYPE_CHECKING:
    from scheduler.requests.machines import PlanJoin

DEFAULT_BRIDGE: Final = "br0"
DATA_DISKS_MAX: Final = 99
DATA_BYTES_MIN: Final = 256 << 20
_BRIDGE: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9_-]{0,14}")


@dataclass(frozen=True)
class JoinPlanner:
    """Plans how one machine becomes a node of one cluster. The methods raise RequestError and WrongStateForThis."""

    machine: MachineRecord
    inventory: Inventory
    nodes: Sequence[ClusterNode]
    service: BootSetup
    erase_devices: Sequence[str] = ()
    replaces: str = ""
    """The name or address of a dead node. That can be the machine's own, if its data disks are lost."""

    @property
    def own(self) -> ClusterNode | None:
        """The node that the machine is already, if any."""
        return node_of(self.machine, self.nodes)

    @property
    def reinstalled(self) -> ClusterNode | None:
        """The node that the machine stays, if only its system is installed again.

        A node whose disks never entered the ring joins anew.
        """
        own = self.own
        if own is None or self.replaces:
            return None
        return own if own.is_in_ring or not own.devices else None

    def complete(self, wanted: PlanJoin) -> NodeSetup:
        """Turn the operator's options into a checked setup, with defaults for all that is left out."""
        replaced = self._replaced()
        reinstalled = self.reinstalled
        model = self.own or replaced  # the node whose role, zone and address are the defaults
        last = self.machine.setup
        if reinstalled and wanted.data_disks:
            raise RequestError("a node keeps its data disks when it is reinstalled; add others with `node add-disk`")
        is_host = wanted.is_host
        if is_host is None:
            is_host = bool(model and model.is_host)
        bridge = wanted.bridge
        if is_host and not bridge:
            bridge = last.bridge or DEFAULT_BRIDGE
        system_disk = wanted.system_disk or self._system_disk(wanted.data_disks or ())
        data_disks = wanted.data_disks
        if data_disks is None:
            data_disks = self._free_disks(system_disk)
        zone = _zone(wanted.zone or (model.zone if model else ""))
        ssh_keys = tuple(key.line for text in wanted.ssh_keys for key in public_keys(text))
        setup = NodeSetup(
            zone=zone,
            is_host=is_host,
            bridge=bridge,
            system_disk=system_disk,
            data_disks=() if reinstalled else tuple(dict.fromkeys(data_disks)),
            kept_disks=self._kept_disks((*last.kept_disks, *last.data_disks)),
            ssh_keys=ssh_keys or last.ssh_keys,
            replaces=replaced.name if replaced else "",
            reinstalls=reinstalled.name if reinstalled else "",
            node_port=reinstalled.port if reinstalled else 0,
        )
        setup = self._with_network(setup, wanted, model)
        self.check(setup)
        return setup

    def warnings(self, setup: NodeSetup) -> tuple[str, ...]:
        """Return what the operator should know before confirming this setup, a line for each point."""
        found = []
        is_leased = any(nic.address == setup.address for nic in self.inventory.nics)
        if is_leased and not (self.service.is_own_dhcp or setup.reinstalls):
            address = setup.address.partition("/")[0]
            found.append(f"{address} came from DHCP and becomes fixed; reserve it in that server, or give --address")
        if not setup.ssh_keys:
            found.append("nobody can log in to this machine; --ssh-key gives root a key")
        return tuple(found)

    def check(self, setup: NodeSetup) -> tuple[Approval, tuple[Approval, ...]]:
        """Check a whole setup, and return the approvals of the system disk and of the new data disks.

        A setup may be old, or come from any client, so nothing in it is trusted.
        """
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
        for line in setup.ssh_keys:
            if [key.line for key in public_keys(line)] != [line]:
                raise RequestError("give each SSH key as one line")
        data = tuple(consent.approve(self.inventory, serial, DATA_BYTES_MIN) for serial in setup.data_disks)
        return system, data

    def order(self, setup: NodeSetup) -> InstallNode:
        """Check a setup, and make the installer's order for it.

        The inventory must be fresh: the node's devices are looked for in it again.
        """
        if self.service.system is None:
            raise WrongStateForThis("the cluster has no installer; build it with `ringstead machine image`")
        system_disk, data_disks = self.check(setup)
        kept_disks = self._kept_disks()
        own = self.own
        if own and own.is_in_ring:
            self._check_devices(own, self.old_systems(setup))
        return InstallNode(
            system_disk=system_disk,
            system=self.service.system,
            hostname=hostname_for(self.machine.name),
            mac=setup.mac,
            address=setup.address,
            gateway=setup.gateway,
            dns=setup.dns,
            bridge=setup.bridge,
            data=data_disks,
            kept=kept_disks,
            ssh_keys=setup.ssh_keys,
        )

    def old_systems(self, setup: NodeSetup) -> tuple[str, ...]:
        """Return the disks that the setup would write, for any purpose, and that have or may hide a node's system."""
        written = (disk for disk in self.inventory.disks if disk.serial in (setup.system_disk, *setup.data_disks))
        return tuple(disk.serial for disk in written if disk.is_system or disk.device == UNKNOWN_DEVICE)

    # ------------------------------------------------------------------------------------------------------------ membership

    def _replaced(self) -> ClusterNode | None:
        """Return the dead node that the machine is to replace, if any."""
        return dead_node(self.nodes, self.replaces)

    def _check_membership(self, setup: NodeSetup) -> None:
        """Check that the setup fits the cluster: its address is free, and a reinstalled node keeps its place and role."""
        replaced = self._replaced()
        own = self.own
        kept = self.reinstalled
        address = str(_interface(setup.address).ip)
        if replaced and own and own != replaced:
            raise RequestError(f"the machine is node {own.name}, so it cannot replace {replaced.name}")
        zone = _zone(setup.zone)
        kept_name = kept.name if kept else ""
        if setup.reinstalls != kept_name or (kept and setup.data_disks):
            raise WrongStateForThis("the cluster has changed since the plan was made; repeat the command")
        if kept and (zone, address, setup.is_host) != (_zone(kept.zone), kept.address, kept.is_host):
            role = "a host" if kept.is_host else "no host"
            raise RequestError(f"node {kept.name} stays at {kept.address} in zone {kept.zone}, and {role}")
        for node in self.nodes:
            if node.address == address and node not in (own, replaced):
                raise RequestError(f"node {node.name} has the address {address}; give another one with --address")

    # ----------------------------------------------------------------------------------------------------------------- disks

    def _consent(self) -> Consent:
        """Return what this join may overwrite. That includes the machine's own system, even one installed by hand."""
        own = self.own
        replaced = self._replaced()
        consent = Consent.of(self.machine, self.nodes, self.erase_devices)
        own_system = consent.own_system
        if own and not own_system:
            own_system = next((disk.serial for disk in self.inventory.disks if disk.is_system), "")
        return replace(
            consent,
            own_system=own_system,
            leaving=replaced.name if replaced else "",
            own_node=own.name if own else "",
        )

    def _is_free(self, disk: Disk) -> bool:
        """Tell whether a default may choose this disk: it is not removable, has a unique serial, and holds nothing."""
        is_unique = sum(other.serial == disk.serial for other in self.inventory.disks) == 1
        is_empty = not disk.contents or disk.is_spare or self._consent().is_unused(disk)
        return bool(disk.serial) and is_unique and is_empty and not disk.is_removable

    def _free_disks(self, system_disk: str) -> tuple[str, ...]:
        """Return the default data disks: all free ones that are large enough, except the system's."""
        free = [disk for disk in self.inventory.disks if self._is_free(disk)]
        large = [disk.serial for disk in free if disk.size_bytes >= DATA_BYTES_MIN]
        return tuple(serial for serial in large if serial != system_disk)

    def _system_disk(self, data_disks: Sequence[str]) -> str:
        """Choose the default system disk: the one of the last installation, or else the smallest empty one that fits."""
        last = self.machine.setup
        needed_bytes = self.service.system_bytes
        disks = [disk for disk in self.inventory.disks if disk.serial and disk.serial not in data_disks]
        earlier = self._consent().own_system
        is_present = any(disk.serial == earlier for disk in disks)
        if is_present and (self.own or earlier in self.machine.disks):
            return earlier
        taken = (*last.data_disks, *last.kept_disks) if self.reinstalled else ()
        large = [disk for disk in disks if disk.size_bytes >= needed_bytes]
        free = [disk for disk in large if self._is_free(disk) and disk.serial not in taken]
        if not free:
            advice = "name one with --system-disk" if large else "add a larger disk"
            raise RequestError(f"no empty disk has the {gigabytes(needed_bytes)} of the system; {advice}")
        return min(free, key=lambda disk: (disk.size_bytes, disk.is_rotational)).serial

    def _kept_disks(self, expected: Sequence[str] = ()) -> tuple[str, ...]:
        """Return the disks that have the devices of a reinstalled node, and so are not written.

        A disk in `expected` also counts if it shows no device. The inventory may be from before the devices were made.
        """
        node = self.reinstalled
        if node is None:
            return ()
        kept = []
        for disk in self.inventory.disks:
            is_expected = disk.serial in expected and not disk.device
            if disk.serial and (has_device_of(disk, node) or is_expected):
                kept.append(disk.serial)
        return tuple(kept)

    def _check_devices(self, node: ClusterNode, old_systems: Sequence[str]) -> None:
        """Check that the machine still has its node's devices.

        A missing one may be a folder on a disk of `old_systems`. Overwriting those then needs `--erase-device`.
        """
        found: set[str] = set()
        for disk in self.inventory.disks:
            if disk.serial:
                found.update(disk.device.split(","))
        if not self.replaces and found.isdisjoint(node.devices):
            raise WrongStateForThis(
                f"it has no device of node {node.name}; if they are lost, use --replace {node.name}"
            )
        missing = [name for name in node.devices if name not in found]
        if not missing:
            return
        for serial in old_systems:
            if serial not in self.erase_devices:
                raise WrongStateForThis(
                    f"the device {missing[0]} of node {node.name} was not found, and may be a folder on its system disk; "
                    f"to do without it, add --erase-device {serial}"
                )
            self._consent().check_others_up(serial)

    # --------------------------------------------------------------------------------------------------------------- network

    def _with_network(self, setup: NodeSetup, wanted: PlanJoin, model: ClusterNode | None) -> NodeSetup:
        """Return the setup with its NIC, address, gateway and DNS servers.

        What the operator has left out is as the last installation had it, or else as the installer got it from DHCP. The
        address of the node `model` goes before both.
        """
        last = self.machine.setup
        mac = self._chosen_mac(wanted)
        nic = self._nic(mac)
        model_address = model.address if model else ""
        text = wanted.address.strip() or model_address or last.address or nic.address
        if not text:
            raise RequestError(f"the NIC {mac} has no address; give one like --address 192.0.2.14/24")
        address = _interface(text)
        subnets = []  # the prefix length and gateway of each known subnet that has the address
        for known in (last, nic):
            network = _interface(known.address).network if known.address else None
            if network and address.ip in network:
                subnets.append((network.prefixlen, known.gateway))
        prefix_length, gateway = subnets[0] if subnets else (None, "")
        if "/" not in text:
            if prefix_length is None:
                raise RequestError(f"give the address with its prefix length, like --address {address.ip}/24")
            address = _interface(f"{address.ip}/{prefix_length}")
        if wanted.gateway is not None:
            gateway = wanted.gateway.strip()
        dns = wanted.dns or last.dns or self.inventory.dns
        return replace(setup, mac=mac, address=str(address), gateway=gateway, dns=tuple(map(_address, dns)))

    def _chosen_mac(self, wanted: PlanJoin) -> str:
        """Return the MAC of the node's NIC: the operator's, that of the last installation, or the one that booted."""
        if wanted.mac:
            return check_mac(wanted.mac)
        last_mac = self.machine.setup.mac
        if any(nic.mac == last_mac for nic in self.inventory.nics):
            return last_mac
        return self.inventory.boot_mac

    def _nic(self, mac: str) -> Nic:
        """Return the machine's NIC with this MAC. Raises RequestError if it has none."""
        for nic in self.inventory.nics:
            if nic.mac == mac:
                return nic
        raise RequestError(f"the machine has no NIC {short(mac)!r}; `ringstead machine show` lists them")

    def _check_network(self, setup: NodeSetup) -> None:
        """Check the setup's NIC, address, gateway, DNS servers and bridge."""
        address = _interface(setup.address)
        self._nic(setup.mac)
        if setup.gateway and ip_address(_address(setup.gateway)) not in address.network:
            raise RequestError(f"the gateway {setup.gateway} is not in {address.network}")
        servers = (*setup.dns, setup.gateway) if setup.gateway else setup.dns
        if any(each != _address(each) for each in servers):
            raise RequestError("write each address without spaces, and in its shortest form")
        if setup.bridge and not (setup.is_host and _BRIDGE.fullmatch(setup.bridge)):
            raise RequestError("--bridge is for a host, and takes a name of at most 15 letters and digits")


def dead_node(nodes: Sequence[ClusterNode], text: str) -> ClusterNode | None:
    """Return the node of that name or address, which a machine may replace. None for an empty text.

    Raises RequestError if there is no such node, and WrongStateForThis if it is running.
    """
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
    """Return the options with which the new system runs `ringstead node join`."""
    options = ["--address", str(_interface(setup.address).ip), "--zone", _zone(setup.zone)]
    if setup.is_host:
        options.append("--compute")
        if setup.bridge:
            options += ["--bridge", setup.bridge]
    if setup.node_port:
        options += ["--node-port", str(setup.node_port)]
    return tuple(options)


def _zone(text: str) -> str:
    """Check a zone's name, and return its usual form: `z2`, or `r2z1` outside the first region."""
    parsed = parse_zone(text.strip().lower())
    if parsed is None:
        raise RequestError("name the machine's zone, like --zone z2")
    if max(parsed) > ZONE_MAX:
        raise RequestError(f"zones have numbers up to {ZONE_MAX}")
    region, zone = parsed
    return f"z{zone}" if region == 1 else f"r{region}z{zone}"


def _address(text: str) -> str:
    """Check an IP address without a prefix length, and return its shortest form. Raises RequestError."""
    return str(_interface(f"{text.strip()}/32").ip)


def _interface(text: str) -> IPv4Interface | IPv6Interface:
    """Parse a machine's IP address, with or without a prefix length. Raises RequestError."""
    try:
        found = ip_interface(text)
    except ValueError:
        found = None
    if found is None or "%" in text or found.ip.is_unspecified or found.ip.is_multicast:
        raise RequestError(f"{short(text.removesuffix('/32'))!r} is not an IP address of a machine")
    return found
