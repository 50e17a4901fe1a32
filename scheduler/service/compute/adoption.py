"""Adopting any VM, and disowning a server: what can be asked for.

Both need the right to act on a VM, which is in no project: a disowned server counts against no quota.
"""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.answers.servers import ServerWork
from scheduler.lifecycle.adoption.adopted_ports import add_switched_ports
from scheduler.lifecycle.adoption.adoption_operations import adopt_vm, disown_server, find_vm
from scheduler.networks.operations.hosts import is_switched
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, PortRecord
from scheduler.records.types import PoolRecord, ServerRecord, TaskState
from scheduler.requests.servers import AdoptVm, DisownServer
from scheduler.service.server_details import server_details
from scheduler.service.service import Context, handles
from scheduler.service.tasks import PLACE_S_MAX
from scheduler.transactions.operations import InUse, NoPlace, TransactionContext


@handles(AdoptVm)
async def handle_adopt_vm(request: AdoptVm, context: Context) -> ServerWork:
    context.require("vm", request.vm)
    controller = context.controller
    pool = await controller.read(lambda c: store.named(c, PoolRecord, request.pool))
    inventory = await controller.tools.pools.poll(pool.id, fresh=True)
    vm = find_vm(inventory, request.vm)

    def begin(transaction: TransactionContext) -> ServerWork:
        store.find(transaction.connection, PoolRecord, pool.id, lock=True)  # one adoption of a VM at a time
        server, task = adopt_vm(
            transaction,
            request.name,
            request.project,
            pool.id,
            inventory,
            vm,
            addresses=request.addresses,
            groups=request.security_groups,
        )
        add_switched_ports(transaction, controller.tools.pools.links[pool.id], vm, server, task)
        return ServerWork(server_details(transaction.connection, server), task.id)

    answer = await controller.request(begin)
    task = await controller.await_task(answer.task_id, PLACE_S_MAX)
    if task.state is TaskState.FAILED:
        raise NoPlace(f"VM {vm.name!r} is not adopted: {task.error}", task.data.lacks)
    return answer


@handles(DisownServer)
async def handle_disown_server(request: DisownServer, context: Context) -> ServerWork:
    context.require("vm", request.name)

    def begin(transaction: TransactionContext) -> ServerWork:
        server, task = disown_server(
            transaction, request.name, request.project, release_addresses=request.release_addresses
        )
        _refuse_switched(transaction.connection, context.pools, server)
        return ServerWork(server_details(transaction.connection, server), task.id)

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
