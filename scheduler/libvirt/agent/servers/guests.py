"""What the host knows about its running guests: since when they run, their addresses, and their operating systems.

Problem: a guest agent can hang or lie, and a report must never wait for a guest.

Idea: background work asks, each guest in a task of its own, and reports show what it has found so far. A guest without an
agent has the addresses under which DHCP leases or the host's neighbour table know its MACs.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any, Final
from xml.etree.ElementTree import fromstring

import libvirt
import trio

from ringstead_common.control_characters import replace_unprintable
from scheduler.drivers.cpus import GuestCpu
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.agent.cpu import guest_cpu, model_features
from scheduler.libvirt.agent.domain_xml import GUEST_AGENT
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.machine import Machine
from scheduler.libvirt.agent.servers.consoles import trim_log
from scheduler.libvirt.agent.servers.leases import read_leases
from scheduler.libvirt.agent.servers.user_network import ssh_ports
from scheduler.libvirt.model import Guest, Vm

POLL_EVERY_S: Final = 10.0
SETTLE_S: Final = 0.5
ASK_EVERY_S: Final = 30.0
ASK_STALLED_EVERY_S: Final = 120.0
ASKED_AT_ONCE_MAX: Final = 2
"""So that a freeze or a shutdown does not queue behind these questions."""
ADDRESSES_MAX: Final = 16
"""The addresses of one NIC."""
NEIGHBOURS: Final = Path("/proc/net/arp")
_COMPLETE: Final = 0x2
_STARTED: Final = "started"


def neighbours(table: str, vm: Vm) -> list[tuple[str, str]]:
    """Return the MAC and address of a VM's entries in /proc/net/arp. Its MAC on another bridge is somebody else's."""
    nics = {(nic.mac, nic.bridge) for nic in vm.nics}
    rows = (row for line in table.splitlines()[1:] if len(row := line.split()) == 6)
    return [(row[3], row[0]) for row in rows if (row[3], row[5]) in nics and int(row[2], 16) & _COMPLETE]


def usable(vm: Vm, claimed: Iterable[tuple[str, str]]) -> tuple[tuple[str, str], ...]:
    """Return those claimed pairs of a MAC and a text that are addresses of the VM's NICs, each once."""
    found: dict[str, dict[str, None]] = {nic.mac: {} for nic in vm.nics}
    for mac, text in claimed:
        with suppress(ValueError, KeyError):
            address = ip_address(text.partition("%")[0])
            if not (address.is_loopback or address.is_unspecified) and len(found[mac.lower()]) < ADDRESSES_MAX:
                found[mac.lower()][str(address)] = None
    return tuple((mac, address) for mac, addresses in found.items() for address in addresses)


def has_agent(domain: Domain) -> bool:
    """Whether a guest agent has opened its channel. Blocks."""
    channel = f"devices/channel/target[@name='{GUEST_AGENT}'][@state='connected']"
    return fromstring(domain.XMLDesc(0)).find(channel) is not None


def _ask_agent(domain: Domain, vm: Vm) -> Guest:
    """Ask the guest agent for the guest's addresses and operating system.

    It blocks for as long as the guest likes, up to the time limit. An old agent lacks some commands.
    """
    guest = Guest(has_agent=True)
    with suppress(libvirt.libvirtError, UnicodeError):
        interfaces = domain.interfaceAddresses(libvirt.VIR_DOMAIN_INTERFACE_ADDRESSES_SRC_AGENT).values()
        claimed = ((each["hwaddr"] or "", one["addr"]) for each in interfaces for one in each["addrs"] or ())
        guest = replace(guest, addresses=usable(vm, claimed))
        system = str(domain.guestInfo(libvirt.VIR_DOMAIN_GUEST_INFO_OS).get("os.pretty-name", ""))
        guest = replace(guest, system=replace_unprintable(system[:100], "?"))
    return guest


def _started_s(host: Host, vm: Vm, domain_id: int) -> float:
    """Return when this domain was first seen. It is kept in a file, since libvirt does not say. Blocks."""
    path, run = host.vms.files(vm.server_id).folder / _STARTED, f"{host.identity.boot} {domain_id}"
    with suppress(OSError, ValueError):
        known, _, at_s = path.read_text().rpartition(" ")
        if known == run:
            return float(at_s)
    now_s = time.time()
    with suppress(OSError):
        path.unlink(missing_ok=True)
        with path.open("x") as file:
            file.write(f"{run} {now_s}")
    return now_s


class _Watcher:
    def __init__(self, host: Host, nursery: trio.Nursery) -> None:
        self._host = host
        self._nursery = nursery
        self._asking = trio.CapacityLimiter(ASKED_AT_ONCE_MAX)
        self._asking_stalled = trio.CapacityLimiter(1)
        self._told: dict[tuple[str, int], Guest] = {}
        """What the agents of the running domains said, by server id and domain id."""
        self._machine: Machine | None = None
        """What `host.guests` was read with."""

    async def poll(self) -> None:
        """Refresh `host.guests`, and begin to ask the agents of new guests. Raises HypervisorError, OSError."""
        host, vms = self._host, list(self._host.vms)
        machine = await host.machine() if vms else None
        found = await host.libvirt.call(self._running, host.libvirt.connection, vms, machine) if machine else []
        self._told = {key: self._told[key] for vm, domain, _ in found if (key := _key(vm, domain)) in self._told}
        guests = {}
        for vm, domain, seen in found:
            if (key := _key(vm, domain)) not in self._told:
                self._told[key] = Guest()
                self._nursery.start_soon(self._keep_asking, vm.server_id, domain, key)
            told = self._told[key]
            addresses = told.addresses or seen.addresses
            guests[vm.server_id] = replace(seen, has_agent=told.has_agent, system=told.system, addresses=addresses)
        if guests != host.guests:
            host.guests = guests
            host.changed()
        self._machine = machine

    def _running(self, connection: Any, vms: list[Vm], machine: Machine) -> list[tuple[Vm, Domain, Guest]]:
        domains = {
            each.UUIDString(): each for each in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
        }
        table, found = NEIGHBOURS.read_text(errors="replace") if domains else "", []
        leases = read_leases(self._host.settings.leases_file)
        for vm in vms:
            files = self._host.vms.files(vm.server_id)
            with suppress(OSError):
                if (domain := domains.get(vm.uuid)) is None:
                    (files.folder / _STARTED).unlink()  # a new libvirtd gives out the same ids
                    continue
                started_s = _started_s(self._host, vm, domain.ID())
                addresses = usable(vm, (*leases.items(), *neighbours(table, vm)))
                cpu = self._cpu(connection, vm, domain, machine, started_s)
                guest = Guest(started_s, addresses=addresses, ssh_ports=ssh_ports(domain, vm), cpu=cpu)
                found.append((vm, domain, guest))
                trim_log(files.console_log)
        return found

    def _cpu(self, connection: Any, vm: Vm, domain: Domain, machine: Machine, started_s: float) -> GuestCpu | None:
        """Read a guest's CPU once for each run, and again if the host's offer may have changed. Blocks."""
        known = self._host.guests.get(vm.server_id)
        if known is not None and known.cpu is not None and known.started_s == started_s and machine is self._machine:
            return known.cpu
        if machine.cpu_offer is not None:
            with suppress(libvirt.libvirtError):  # it has just stopped
                description = fromstring(domain.XMLDesc(0))
                if description.find("cpu[@check='full']") is not None or domain.state()[0] != libvirt.VIR_DOMAIN_PAUSED:
                    return guest_cpu(description, machine.cpu_offer.cpu, partial(model_features, connection))
        return None  # while it starts, libvirt shows what was asked for

    async def _keep_asking(self, server_id: str, domain: Domain, key: tuple[str, int]) -> None:
        daemon, stall_count = self._host.libvirt, 0
        while key in self._told and (vm := self._host.vms.find(server_id)) is not None:
            guest = Guest()
            with suppress(HypervisorError):
                if await daemon.call(has_agent, domain):
                    async with self._asking_stalled if vm.uuid in daemon.workers.stalled else self._asking:
                        guest = await daemon.call_guest(domain, _ask_agent, domain, vm)
            if key in self._told:
                self._told[key] = guest
            stall_count = stall_count + 1 if guest.has_agent and vm.uuid in daemon.workers.stalled else 0
            wait_s = ASK_EVERY_S if guest.addresses else POLL_EVERY_S
            await trio.sleep(min(wait_s * max(1, stall_count), ASK_STALLED_EVERY_S))


def _key(vm: Vm, domain: Domain) -> tuple[str, int]:
    return vm.server_id, domain.ID()


async def watch(host: Host) -> None:
    """Keep `host.guests` up to date."""
    async with trio.open_nursery() as nursery:
        watcher = _Watcher(host, nursery)
        while True:
            change = host.next_change
            with suppress(HypervisorError, OSError):
                await watcher.poll()
            with trio.move_on_after(POLL_EVERY_S):
                await change.wait()
            await trio.sleep(SETTLE_S)
