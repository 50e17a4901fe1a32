"""The network agent's state, and its answers to calls."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import trio

from scheduler.drivers.fabric import GuestSignal
from scheduler.drivers.hypervisor import HypervisorError, NextHost, Refused, TryAgain
from scheduler.drivers.network_plan import Change, NetworkPlan, Port, check_ids, check_macs, difference
from scheduler.libvirt.agent.channel import Channel, Handler
from scheduler.libvirt.calls.checks import CheckFirewall, Firewall
from scheduler.libvirt.calls.networks import (
    ApplyPlan,
    CheckMultiqueue,
    CheckTunnels,
    Connection,
    ExchangeSignals,
    ExportConnections,
    ImportConnections,
    ListPlugged,
    NetworkStatus,
    PlugPorts,
    TunnelFaults,
)
from scheduler.libvirt.calls.node_network import CutOff, HoldAddress, ProbeAddress
from scheduler.libvirt.interface_addresses import interface_addresses
from scheduler.libvirt.network import cluster_address, drill, firewall_check, machine, taps, tunnel_check
from scheduler.libvirt.network.balancers.balancer import LoadBalancer
from scheduler.libvirt.network.converge import COMPARE_S, Switch
from scheduler.libvirt.network.firewall import connections
from scheduler.libvirt.network.leases.runner import LeaseRunner
from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.store import Head, PlanStore
from scheduler.libvirt.wire import Access, Call


class NetworkAgent:
    """Created once in the agent's process."""

    def __init__(self, store: PlanStore, head: Head, switch: Switch, leases: LeaseRunner, runtime_folder: Path) -> None:
        self.name = socket.gethostname()
        self.access = Access(b"")
        """Whoever may open the socket is admitted."""
        self.head = head
        self.switch = switch
        switch.proxies.folder = head.identity.socket_folder
        self.leases = leases
        self.confirmed = runtime_folder / "confirmed"
        """It exists if a controller has confirmed the plan since the host booted."""
        self.makes_vlans = False
        self._mtus: tuple[Mapping[str, int], Mapping[str, int]] = ({}, {})
        self.checking = trio.Lock()
        self._store = store
        self._storing = trio.Lock()

    def error_of(self, error: OSError) -> HypervisorError:
        return Refused(f"host {self.name}: {f'{error.filename}: ' if error.filename else ''}{error.strerror or error}")

    def changed(self) -> None:
        """Do nothing: nobody waits for this agent's changes."""

    async def watch_devices(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep what the status says of the host's devices current."""
        makes_vlans = await machine.makes_vlans()
        self._mtus = await machine.read_devices()
        self.makes_vlans = makes_vlans
        self.update_leases()
        task_status.started()
        while True:
            await trio.sleep(COMPARE_S)
            with suppress(HypervisorError, OSError):  # a host that is short of memory must not lose its leases too
                self._mtus = await machine.read_devices()
            self.update_leases()

    async def take(self, call: ApplyPlan) -> bool:
        """Store the call's change, if it is for the present plan. Raises OSError."""
        async with self._storing:
            await self._note_key_file(call.identity.key_file)
            if call.base != self.head.serial:
                return False
            if call.change is None and not call.base:
                return True  # there is no plan to confirm
            old = self.switch.plan
            change = call.change or Change(NetworkPlan(old.cluster))
            change = difference(old, change.applied_to(NetworkPlan() if call.whole else old))
            head = replace(self.head, identity=call.identity, cluster=change.changed.cluster)
            if call.change is not None:  # an empty change too, so that it voids those of stalled callers
                head = replace(head, serial=max(call.serial, call.base + 1), digest=call.digest)
            if head != self.head:
                await trio.to_thread.run_sync(self._store.write, head, change)
                self.switch.plan = change.applied_to(old)
                self.head = head
                self.switch.host_id = head.identity.host_id
                self.switch.proxies.folder = head.identity.socket_folder
            self.confirmed.touch()
            self.update_leases()
            return True

    async def _note_key_file(self, key_file: str) -> None:
        """Store `Identity.key_file` from any call. A plan from release 0.4 lacks it, and may not change for long."""
        if self.head.serial and key_file not in ("", self.head.identity.key_file):
            head = replace(self.head, identity=replace(self.head.identity, key_file=key_file))
            await trio.to_thread.run_sync(self._store.write, head, Change(NetworkPlan(head.cluster)))
            self.head = head
            self.update_leases()

    def update_leases(self) -> None:
        """Pass the present plan and devices to the lease protocol. Call it after either has changed."""
        is_confirmed = self.confirmed.exists()
        self.leases.configure(self.head, self._mtus[0], makes_vlans=self.makes_vlans, is_confirmed=is_confirmed)
        self.leases.tick()

    def status(self, *, accepted: bool = True) -> NetworkStatus:
        switch, (by_name, by_address) = self.switch, self._mtus
        return NetworkStatus(
            self.head.serial,
            accepted,
            {**self.leases.problems, **switch.problems},
            self.leases.active,
            {key: site.part(LoadBalancer).status for key, site in switch.sites.items() if site.has(LoadBalancer)},
            underlay_mtu=by_address.get(switch.own.address, 0) if switch.own else 0,
            devices=by_name,
            makes_vlans=self.makes_vlans,
            digest=self.head.digest,
            pending=switch.pending,
            addresses=interface_addresses(),
            has_node_filter=switch.plan.cluster.node_filter is not None,
            has_store_relay=switch.plan.cluster.store_relay is not None,
        )


async def apply_plan(agent: NetworkAgent, call: ApplyPlan, channel: Channel) -> NetworkStatus:
    if not await agent.take(call):
        return agent.status(accepted=False)
    head = agent.head
    await agent.switch.converge()
    return replace(agent.status(), serial=head.serial, digest=head.digest)


async def plug_ports(agent: NetworkAgent, call: PlugPorts, channel: Channel) -> Mapping[str, int]:
    switch, server_id = agent.switch, call.server_id
    check_ids(server_id)
    check_macs(*call.macs)
    async with switch.lock:
        present = {mac for mac, owner_id in switch.taps.items() if owner_id == server_id}
        new, gone = set(call.macs) - present, present - set(call.macs)
        if new and not agent.confirmed.exists():
            raise TryAgain(f"host {agent.name} has not received its networks from the controller since it booted")
        for mac in new:
            if switch.port_of(mac, server_id) is None:
                raise TryAgain(f"host {agent.name} knows no port with the MAC {mac} for this server")
            if mac in switch.taps:
                raise TryAgain(f"another server on host {agent.name} still has the MAC {mac}")
        await taps.remove_taps(gone)
        switch.taps = {mac: owner_id for mac, owner_id in switch.taps.items() if mac not in gone}
        await taps.add_taps(server_id, call.macs, call.multiqueue)
        switch.taps |= dict.fromkeys(new, server_id)
    joined = {mac: found[0] for mac in call.macs if (found := switch.port_of(mac, server_id))}
    networks = [network.id for network in joined.values()]
    await switch.converge(networks)
    for key in ("", *networks) if networks else ():
        if problem := switch.problems.get(key):
            raise NextHost(f"host {agent.name} cannot set up the server's network: {problem}")
    return {mac: network.mtu for mac, network in joined.items()}


async def check_multiqueue(agent: NetworkAgent, call: CheckMultiqueue, channel: Channel) -> None:
    """See `CheckMultiqueue`."""


async def list_plugged(agent: NetworkAgent, call: ListPlugged, channel: Channel) -> Mapping[str, tuple[str, ...]]:
    found: dict[str, tuple[str, ...]] = {}
    for mac, server_id in sorted(agent.switch.taps.items()):
        found[server_id] = (*found.get(server_id, ()), mac)
    return found


async def check_tunnels(agent: NetworkAgent, call: CheckTunnels, channel: Channel) -> TunnelFaults:
    async with agent.checking:
        if (own := agent.switch.own) is None:
            raise TryAgain(f"host {agent.name} has not received its networks from the controller yet")
        return await tunnel_check.check_tunnels(agent.switch.plan, own, call.mtu, call.wait_s)


async def check_firewall(agent: NetworkAgent, call: CheckFirewall, channel: Channel) -> Firewall:
    async with agent.checking:
        return await firewall_check.check_firewall(call.bridges)


async def export_connections(agent: NetworkAgent, call: ExportConnections, channel: Channel) -> tuple[Connection, ...]:
    found: list[Connection] = []
    for namespace, port in _filtered_ports(agent.switch, call.server_id):
        found += await connections.export_connections(namespace, port)
    return tuple(found[: connections.CONNECTIONS_MAX])


async def import_connections(agent: NetworkAgent, call: ImportConnections, channel: Channel) -> None:
    for namespace, port in _filtered_ports(agent.switch, call.server_id):
        await connections.import_connections(
            namespace, port, [each for each in call.connections if each.mac == port.mac]
        )


async def exchange_signals(agent: NetworkAgent, call: ExchangeSignals, channel: Channel) -> tuple[GuestSignal, ...]:
    return await agent.switch.signals.exchange(call.answers, call.wait_s)


def _filtered_ports(switch: Switch, server_id: str) -> list[tuple[Namespace, Port]]:
    plugged = filter(None, (switch.port_of(mac, server_id) for mac in switch.taps))
    return [(switch.sites[net.id].namespace, port) for net, port in plugged if port.filtered and net.id in switch.sites]


HANDLERS: Final[Mapping[type[Call[Any]], Handler[NetworkAgent]]] = {
    ApplyPlan: apply_plan,
    PlugPorts: plug_ports,
    CheckMultiqueue: check_multiqueue,
    ListPlugged: list_plugged,
    CheckTunnels: check_tunnels,
    CheckFirewall: check_firewall,
    ExportConnections: export_connections,
    ImportConnections: import_connections,
    ExchangeSignals: exchange_signals,
    HoldAddress: cluster_address.hold_address,
    ProbeAddress: cluster_address.probe_address,
    CutOff: drill.cut_off,
}
