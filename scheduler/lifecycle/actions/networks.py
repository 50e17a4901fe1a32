"""Actions on NICs and VLANs, and what other actions ask about a server's networks.

Invariant: a port is recorded before its NIC exists and released after the NIC is gone, so no NIC has an address that
is free.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import structlog
from sqlalchemy import Connection

from scheduler.drivers.fabric import fabric_of
from scheduler.drivers.hypervisor import HypervisorError, NextHost, PowerState, VmFacts
from scheduler.drivers.networking import WantedNic, networking_of
from scheduler.lifecycle.servers.hardware_choice import hosts_without_hardware
from scheduler.networks import ports, xcp_limits
from scheduler.networks.errors import Unenforceable
from scheduler.networks.layout import Port, read_layout_for, read_own_layout, read_ports
from scheduler.networks.operations import hosts, router_kinds
from scheduler.networks.operations.subnets import forget_network
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, NetworkState, RouterRecord
from scheduler.records.types import ServerRecord, TaskData, TaskRecord
from scheduler.tasks.machine import DONE, FAILED, step, until_done
from scheduler.tasks.task_data.networks import NicData, VlanData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, Outcome, Tools

log = structlog.get_logger("scheduler.networks")


async def unfit_for(tools: Tools, server_ids: Iterable[str]) -> dict[str, dict[str, str]]:
    """The hosts that cannot take each server's NICs or provide its hardware, with the reasons."""
    server_ids = list(server_ids)
    read = tools.database.look_up if len(server_ids) == 1 else tools.database.transact

    def needs_of(connection: Connection) -> dict[str, tuple[list[NetworkRecord], str, ServerRecord | None]]:
        ports.lock(connection)
        is_mixed = xcp_limits.pool_kinds(connection).is_mixed
        return {
            each: (
                [store.get(connection, NetworkRecord, port.network_id) for port in ports.ports_of(connection, each)],
                xcp_limits.server_obstacle(connection, each) if is_mixed else "",
                store.find(connection, ServerRecord, each),
            )
            for each in server_ids
        }

    unfit = {
        each: hosts.without_xcp(tools.pools, obstacle)
        | await hosts.unfit_hosts(tools.pools, networks)
        | (hosts_without_hardware(tools.pools, server.options) if server else {})
        for each, (networks, obstacle, server) in (await read(needs_of)).items()
    }
    if libvirt_hosts := router_kinds.hosts_for(tools.pools, on_hosts=True):
        for router in await tools.database.transact(lambda connection: store.all_of(connection, RouterRecord)):
            unfit.get(router.id, {}).update(dict.fromkeys(libvirt_hosts, "libvirt hosts cannot run a router VM"))
    return unfit


def read_ports_to_build(connection: Connection, server_id: str) -> list[Port]:
    """The ports of a server whose pool is recorded. NextHost if they have outgrown XCP-ng since its host was chosen."""
    found = read_ports(connection, server_id)
    try:
        xcp_limits.check_ports(connection, [port.record for port in found])
    except Unenforceable as error:
        raise NextHost(str(error)) from error
    return found


async def put_nics(tools: Tools, server_id: str, pool_id: str, remove: str = "") -> None:
    """Give a server's VM the NICs of its ports, except the one with the MAC `remove`."""
    layout = await tools.database.look_up(lambda connection: read_own_layout(connection, server_id))
    if layout.depends_on_others and fabric_of(tools.pools.hypervisor(pool_id)) is None:
        layout = await tools.database.transact(lambda connection: read_layout_for(connection, server_id))
    kept = [port for port in layout.ports.get(server_id, ()) if port.record.mac != remove]
    tools.pools.seen(pool_id)
    link = tools.pools.links[pool_id]
    if kept or remove or networking_of(link.hypervisor):
        in_plan = fabric_of(link.hypervisor) is not None
        nics = [
            (hosts.pool_network(link, port.network).uuid, WantedNic(port.record.mac) if in_plan else layout.nic(port))
            for port in kept
        ]
        await hosts.networking(link).set_cards(server_id, nics, remove)


async def match_nics(tools: Tools, server_id: str, pool_id: str) -> None:
    """Make a halted server's NICs match its ports.

    Call it before a start on a libvirt host, which refuses a NIC on a project network that has no port.

    NICs and ports differ after a NIC was removed on a fenced host, after a takeover from a host's last report, and after
    the database was restored.
    """
    hypervisor = tools.pools.hypervisor(pool_id)
    if (fabric := fabric_of(hypervisor)) is None:
        return
    vm, link = await hypervisor.find_server(server_id), tools.pools.links[pool_id]
    if vm is None or vm.power is not PowerState.HALTED:
        return
    own = await tools.database.transact(lambda connection: read_ports(connection, server_id))
    stale = {mac for mac, network in vm.cards if network == fabric.network.uuid} - {port.record.mac for port in own}
    missing = {port.record.mac for port in own if hosts.is_switched(link, port.network)} - dict(vm.cards).keys()
    if (stale or missing) and not tools.pools.host(vm.home).fenced:
        await put_nics(tools, server_id, pool_id)
        log.warning("a server's NICs now match its ports", server=vm.name, removed=sorted(stale), added=sorted(missing))


async def enforce_after_move(job: Job) -> TaskData:
    """Give the new host its flows. The move is over either way, so a failure is a notice for the task's data."""
    backend = networking_of(job.tools.pools.hypervisor(job.task.data.pool))
    try:
        if backend is not None:
            await backend.enforce()
    except HypervisorError as error:
        return TaskData(notices=(*job.task.data.notices, f"{error}; the controller keeps trying"))
    return TaskData()


async def _pool_of(job: Job) -> str:
    return (await job.tools.database.transact(lambda c: store.get(c, ServerRecord, job.task.subject))).pool_id


async def add_nic(job: Job) -> Outcome:
    """Create the NIC of a new port, and plug it in if the server runs. A server without a pool has no VM."""
    if pool_id := await _pool_of(job):
        await put_nics(job.tools, job.task.subject, pool_id)
    return Outcome()


async def remove_nic(job: Job) -> Outcome:
    """Remove a NIC, then release its port if it has one."""
    mac, pool_id = job.data(NicData).mac, await _pool_of(job)
    vm = await job.tools.pools.hypervisor(pool_id).find_server(job.task.subject) if pool_id else None
    if vm is not None and not await _can_stay(job, vm, pool_id, mac):
        await put_nics(job.tools, job.task.subject, pool_id, remove=mac)

    def release(connection: Connection) -> None:
        store.find(connection, ServerRecord, job.task.subject, lock=True)
        for port in ports.ports_of(connection, job.task.subject):
            if port.mac == mac:
                ports.release_port(connection, port.id)

    return Outcome(changes=[release])


async def _can_stay(job: Job, vm: VmFacts, pool_id: str, mac: str) -> bool:
    """Whether the NIC is on a fenced host, and passes nothing without its port. `match_nics` removes it later.

    Waiting for that host would keep the task open, and the server from restarting elsewhere.
    """
    link = job.tools.pools.links[pool_id]
    if fabric_of(link.hypervisor) is None:
        return False
    is_fenced = any(each.uuid == vm.home and each.fenced for each in (await job.tools.pools.poll(pool_id)).hosts)
    own = await job.tools.database.transact(lambda connection: read_ports(connection, job.task.subject))
    return is_fenced and any(port.record.mac == mac and hosts.is_switched(link, port.network) for port in own)


async def create_vlan(job: Job) -> Outcome:
    pools = job.tools.pools
    network = await job.tools.database.transact(lambda c: store.get(c, NetworkRecord, job.task.subject))
    for pool_id in job.data(VlanData).pools or ():
        await pools.poll(pool_id)
        backend = hosts.networking(pools.links[pool_id])
        await backend.create_vlan(network.id, network.pool_network, network.device, network.vlan)
        await pools.poll(pool_id, fresh=True)
    return Outcome(changes=[lambda c: store.change(c, NetworkRecord, network.id, state=NetworkState.ACTIVE)])


async def delete_vlan(job: Job) -> Outcome:
    """Remove a network's VLAN from the task's pools, or from all; then its records."""
    only = job.data(VlanData).pools
    for pool_id, link in list(job.tools.pools.links.items()):
        backend = networking_of(link.hypervisor)
        if backend is not None and (only is None or pool_id in only):
            await backend.delete_vlan(job.task.subject)
            await job.tools.pools.poll(pool_id, fresh=True)
    return Outcome(changes=[lambda connection: forget_network(connection, job.task.subject)])


def _keep_network(connection: Connection, task: TaskRecord) -> None:
    store.change(connection, NetworkRecord, task.subject, state=NetworkState.ACTIVE)


KINDS: Final = (
    TaskKind("nic-add", "add network card", NicData, destructive=False, title="add NIC").with_stages(
        do=step(add_nic, "working", DONE, "undo"),
        undo=until_done(remove_nic, "rolling back", FAILED),
    ),
    TaskKind("nic-remove", "remove network card", NicData, destructive=False, title="remove NIC").with_stages(
        do=step(remove_nic)
    ),
    TaskKind("network-create", "create network", VlanData, destructive=False).with_stages(
        do=step(create_vlan, "working", DONE, "undo"),
        undo=until_done(delete_vlan, "rolling back", FAILED),
    ),
    TaskKind("network-extend", "extend network", VlanData, destructive=False).with_stages(do=step(create_vlan)),
    TaskKind("network-delete", "delete network", VlanData, destructive=False, on_failure=_keep_network).with_stages(
        do=step(delete_vlan)
    ),
)
