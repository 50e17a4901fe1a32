"""Adopting any VM, and disowning a server: what can be asked for.

Both need the right to act on a VM, which is in no project: a disowned server counts against no quota.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from sqlalchemy import Connection

from scheduler.lifecycle.adopted_ports import add_switched_ports
from scheduler.lifecycle.adoption_operations import adopt_vm, disown_server, find_vm
from scheduler.lifecycle.networking.hosts import is_switched
from scheduler.lifecycle.operations import InUse, NoPlace, TransactionContext
from scheduler.lifecycle.pools import Pools
from scheduler.records import store
from scheduler.records.networks import NetworkRecord, PortRecord
from scheduler.records.types import PoolRecord, ServerRecord, TaskState
from scheduler.service.server_details import server_details
from scheduler.service.servers import ServerWork
from scheduler.service.service import Context, InProject
from scheduler.service.tasks import PLACE_S_MAX


@dataclass(frozen=True)
class AdoptVm(InProject[ServerWork]):
    """A VM of a pool as a new server, with its disks and cards. `name` may be empty. `addresses` are the guest's, where it
    reports none; `security_groups` are for its cards on networks that have them."""

    action: ClassVar[str] = "server.adopt-vm"
    pool: str
    vm: str
    addresses: tuple[str, ...] = ()
    security_groups: tuple[str, ...] = ()

    async def perform(self, context: Context) -> ServerWork:
        context.require("vm", self.vm)
        controller = context.controller
        pool = await controller.read(lambda c: store.named(c, PoolRecord, self.pool))
        inventory = await controller.tools.pools.look(pool.id, fresh=True)
        vm = find_vm(inventory, self.vm)

        def begin(desk: TransactionContext) -> ServerWork:
            store.find(desk.connection, PoolRecord, pool.id, lock=True)  # one adoption of a VM at a time
            server, task = adopt_vm(
                desk,
                self.name,
                self.project,
                pool.id,
                inventory,
                vm,
                addresses=self.addresses,
                groups=self.security_groups,
            )
            add_switched_ports(desk, controller.tools.pools.links[pool.id], vm, server, task)
            return ServerWork(server_details(desk.connection, server), task.id)

        answer = await controller.request(begin)
        task = await controller.await_task(answer.task_id, PLACE_S_MAX)
        if task.state is TaskState.FAILED:
            raise NoPlace(f"VM {vm.name!r} is not adopted: {task.error}", task.data.lacks)
        return answer


@dataclass(frozen=True)
class DisownServer(InProject[ServerWork]):
    """Forget a server and its volumes, and leave the VM as it is. One with addresses needs `release_addresses`."""

    action: ClassVar[str] = "server.disown"
    release_addresses: bool = False

    async def perform(self, context: Context) -> ServerWork:
        context.require("vm", self.name)

        def begin(desk: TransactionContext) -> ServerWork:
            server, task = disown_server(desk, self.name, self.project, release_addresses=self.release_addresses)
            _refuse_switched(desk.connection, context.controller.tools.pools, server)
            return ServerWork(server_details(desk.connection, server), task.id)

        return await context.controller.request(begin)


def _refuse_switched(connection: Connection, pools: Pools, server: ServerRecord) -> None:
    """A host's network agent connects only the ports of servers."""
    link = pools.links.get(server.pool_id)
    for port in store.all_of(connection, PortRecord, server_id=server.id):
        network = store.get(connection, NetworkRecord, port.network_id)
        if link is not None and is_switched(link, network):
            raise InUse(
                f"server {server.name} would be cut off from network {network.name}, which carries only servers; "
                "remove that NIC with `ringstead server nic remove` first"
            )
