"""The compute agent's side of project networks: it passes the controller's plan on, and keeps taps in step with domains.

Problem: QEMU must find a NIC's tap with its rules in force. A tap that is left behind keeps the port on this host, and draws
the traffic of a server that has moved.

Idea: whatever makes a domain or adds a NIC calls `plug` first. Nothing depends on a call to remove a tap: background work
compares the network agent's taps with the domains.

Invariant: taps change only under their server's lock, and none is removed while a domain has it.
"""

from __future__ import annotations

import hashlib
import hmac
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, TypeVar
from xml.etree.ElementTree import fromstring

import libvirt
import libvirt_qemu
import structlog
import trio

from ringstead_common.trio_waiting import polls
from scheduler.drivers.hypervisor import HypervisorError, NextHost, Refused, TryAgain, Unreachable
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.domain_xml import multiqueue_macs, nic_queues
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.calls.networks import (
    SWITCHED,
    ApplyPlan,
    CheckMultiqueue,
    CheckTunnels,
    Connection,
    ExchangeSignals,
    ExportConnections,
    Identity,
    ImportConnections,
    ListPlugged,
    NetworkStatus,
    PlugPorts,
    tap_name,
)
from scheduler.libvirt.model import Vm
from scheduler.libvirt.wire import UNIX, Access, Agent, Call

A = TypeVar("A")

PLUG_S_MAX: Final = 15.0
"""How long a start waits for a network agent that restarts, or for a plan that is on its way."""
RETRY_S: Final = 0.25
POLL_EVERY_S: Final = 5.0
CONNECTIONS_S_MAX: Final = 10.0
"""The timeout for each half of moving a guest's connections. The guest is paused meanwhile."""
_ANNOUNCE: Final = {"execute": "announce-self", "arguments": {"initial": 100, "step": 400, "max": 2000, "rounds": 5}}
"""Milliseconds: five frames in three seconds."""

log = structlog.get_logger("scheduler.agent")


async def ask(host: Host, call: Call[A]) -> A:
    """The network agent's answer. Its silence raises NextHost: Unreachable would count against the whole host."""
    if (path := host.settings.network_socket) is None:
        raise NextHost(f"host {host.name} has no network agent")
    try:
        return await Agent(host.name, f"{UNIX}{path}", Access(b"")).call(call)
    except Unreachable as error:
        reason = str(error).rpartition(": ")[2]
        raise NextHost(f"the network agent of host {host.name} does not answer at {path}: {reason}") from error


async def apply_plan(host: Host, call: ApplyPlan, channel: Channel) -> NetworkStatus:
    """See `ApplyPlan`."""
    return await ask(host, replace(call, identity=_identity(host)))


def _identity(host: Host) -> Identity:
    """Return the host's identity. The network agent never learns the cluster key."""
    settings = host.settings
    lease_key = hmac.digest(host.access.key, b"network leases", hashlib.sha256)
    return Identity(host.uuid, lease_key, str(settings.socket_folder or ""), str(settings.key_file or ""))


async def send_identity(host: Host) -> None:
    """Tell the network agent once where the node's keys are. After an upgrade, no controller may come to do that."""
    while host.settings.network_socket is not None and host.settings.key_file is not None:
        with suppress(HypervisorError):
            await ask(host, ApplyPlan(base=-1, identity=_identity(host)))
            return
        await trio.sleep(POLL_EVERY_S)


async def pass_on(host: Host, call: Call[A], channel: Channel) -> A:
    return await ask(host, call)


def switched_macs(vm: Vm) -> tuple[str, ...]:
    """The MACs of a VM's NICs on project networks."""
    return tuple(nic.mac for nic in vm.nics if nic.bridge == SWITCHED)


async def plug(host: Host, vm: Vm, multiqueue: tuple[str, ...] = ()) -> Mapping[str, int]:
    """Make the VM's missing taps, and return their MTUs by MAC.

    The caller holds its lock. Raises TryAgain, NextHost, Refused.
    """
    if not (macs := switched_macs(vm)):
        return {}
    return await _ask_patiently(host, PlugPorts(vm.server_id, macs, multiqueue)) or {}


async def plug_domain(host: Host, vm: Vm, xml: str) -> Mapping[str, int]:
    """Make the taps of a domain that is about to be made, as `plug` does.

    A tap's queue mode is fixed, so those of an earlier run go first.
    """
    multiqueue = multiqueue_macs(fromstring(xml))
    if multiqueue and not await _makes_multiqueue(host):
        raise NextHost(f"the network agent of host {host.name} is of an earlier version; restart or upgrade it")
    if switched_macs(vm) and vm.server_id in await _ask_patiently(host, ListPlugged()):
        await unplug(host, vm)
    return await plug(host, vm, multiqueue)


async def with_possible_queues(host: Host, vm: Vm) -> Vm:
    """The VM without multiqueue, if that is only the default and an earlier network agent makes its taps."""
    if switched_macs(vm) and nic_queues(vm) > 1 and not vm.hardware.multiqueue and not await _makes_multiqueue(host):
        return replace(vm, hardware=replace(vm.hardware, multiqueue=False))
    return vm


async def _makes_multiqueue(host: Host) -> bool:
    try:
        await _ask_patiently(host, CheckMultiqueue())
    except Refused:
        return False
    return True


async def _ask_patiently(host: Host, call: Call[A]) -> A:
    """Ask the network agent, and again for up to PLUG_S_MAX while it is busy or silent."""
    async for _ in polls(PLUG_S_MAX, RETRY_S):
        try:
            return await ask(host, call)
        except (TryAgain, NextHost) as error:
            failure = error
    raise failure


async def unplug(host: Host, vm: Vm) -> None:
    """Remove the taps of a VM whose domain has left. The caller holds its lock. After a failure, `maintain_taps` does it."""
    if switched_macs(vm):
        with suppress(HypervisorError):
            await ask(host, PlugPorts(vm.server_id, ()))


async def announce(host: Host, vm: Vm) -> None:
    """Have QEMU broadcast a frame from each NIC, from which the other hosts learn where the guest is now. Raises nothing.

    A guest may send nothing that leaves its host, not even at its boot. QEMU's own announcement after a migration comes
    while the guest is still paused.
    """
    with suppress(HypervisorError):
        if switched_macs(vm) and (domain := await host.domain(vm)) is not None:
            await host.libvirt.call(libvirt_qemu.qemuMonitorCommand, domain, json.dumps(_ANNOUNCE), 0)


async def export_connections(host: Host, vm: Vm) -> tuple[Connection, ...]:
    """The connections of a guest that has just left. Raises nothing."""
    return await _try(host, vm, ExportConnections(vm.server_id)) or () if switched_macs(vm) else ()


async def import_connections(host: Host, vm: Vm, connections: tuple[Connection, ...]) -> None:
    """Import connections for a guest that has arrived and is still paused. Raises nothing."""
    if connections:
        await _try(host, vm, ImportConnections(vm.server_id, connections))


async def _try(host: Host, vm: Vm, call: Call[A]) -> A | None:
    """Ask the network agent about a migrating server's connections, and return None if that fails.

    Losing connections is better than keeping the guest paused.
    """
    reason = f"no answer in {CONNECTIONS_S_MAX:.0f} s"
    with trio.move_on_after(CONNECTIONS_S_MAX):
        try:
            return await ask(host, call)
        except HypervisorError as error:
            reason = str(error)
    log.warning("a migrating server may lose its open connections", server=vm.name, reason=reason)
    return None


async def maintain_taps(host: Host) -> None:
    """Remove the taps that no domain needs. Runs until cancelled."""
    while host.settings.network_socket is not None:
        change = host.next_change
        with suppress(HypervisorError, OSError):
            await _maintain(host)
        with trio.move_on_after(POLL_EVERY_S):
            await change.wait()
        await trio.sleep(RETRY_S)


async def find_network_agent(host: Host) -> None:
    """Remember that it has answered: see `Host.bridges`. Raises nothing."""
    if host.settings.network_socket is not None and not host.identity.has_network_agent:
        with suppress(HypervisorError, OSError):
            await ask(host, ListPlugged())
            await trio.to_thread.run_sync(lambda: host.set_identity(has_network_agent=True))
            host.changed()


async def _maintain(host: Host) -> None:
    await find_network_agent(host)
    for server_id, macs in (await ask(host, ListPlugged())).items():
        with suppress(HypervisorError):
            if not host.locks[server_id].locked() and await _needed(host, server_id, macs) != macs:
                await _release(host, server_id)


async def _release(host: Host, server_id: str) -> None:
    if host.locks[server_id].locked():  # a backup can hold it for hours
        return
    async with host.locks[server_id]:
        macs = (await ask(host, ListPlugged())).get(server_id, ())
        if (needed := await _needed(host, server_id, macs)) != macs:
            await ask(host, PlugPorts(server_id, needed))


async def _needed(host: Host, server_id: str, macs: Sequence[str]) -> tuple[str, ...]:
    """Return those MACs whose taps a server's domain has, or its move needs.

    A NIC is in the record while it is in the domain.
    """
    if (vm := host.vms.find(server_id)) is None:
        used = await host.libvirt.call(_devices_in_use, host.libvirt.connection)  # a disowned domain may still run
        return tuple(mac for mac in macs if tap_name(mac) in used)
    if vm.move is None and await host.domain(vm) is None:
        return ()
    return tuple(mac for mac in macs if mac in switched_macs(vm))


def _devices_in_use(connection: Any) -> set[str]:
    """Return the names of the network devices of all running domains. This blocks the thread."""
    domains = connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
    targets = (target for each in domains for target in fromstring(each.XMLDesc()).iterfind("devices/interface/target"))
    return {target.get("dev", "") for target in targets}


HANDLERS: Final[Handlers] = {ApplyPlan: apply_plan, CheckTunnels: pass_on, ExchangeSignals: pass_on}
