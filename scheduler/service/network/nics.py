"""Adding a NIC to a server, and removing one."""

from __future__ import annotations

from collections.abc import Sequence

from ringstead_common.messages import short
from scheduler.answers.networks import NicWork
from scheduler.drivers.hypervisor import PoolInventory
from scheduler.errors import RequestError
from scheduler.first_boot.devices import tag_devices
from scheduler.networks import ports
from scheduler.networks.errors import Unenforceable
from scheduler.networks.layout import read_own_layout
from scheduler.networks.operations import hosts
from scheduler.networks.operations.status import guests_of, status_of
from scheduler.records import store
from scheduler.records.network.networks import (
    PortRecord,
    RouterRecord,
)
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.networks import (
    AddCard,
    RemoveCard,
)
from scheduler.service.repeats import part_of, repeatable, task_id_of
from scheduler.service.server_details import server_details
from scheduler.service.service import Context, handles
from scheduler.tasks.task_data.networks import NicData
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, idle_server


def nic_task(transaction: TransactionContext, kind: str, server: ServerRecord, mac: str) -> NicWork:
    """Submit `nic-add` or `nic-remove`."""
    task = transaction.submit(kind, server.id, server.project, **NicData(mac=mac))
    return NicWork(server_details(transaction.connection, server), task.id, mac)


def pluggable_server(transaction: TransactionContext, name: str, project: str) -> ServerRecord:
    """A server whose NICs can change now."""
    return idle_server(transaction, name, project, [ServerState.ACTIVE, ServerState.STOPPED])


def require_fit(server: ServerRecord, unfit: dict[str, str]) -> None:
    """Raise Unenforceable if the server's host is among the unfit."""
    if server.host_id in unfit:
        raise Unenforceable(f"server {server.name} cannot join that network where it is: {unfit[server.host_id]}")


def _has_no_vm(server: ServerRecord, pools: Sequence[PoolInventory | None]) -> bool:
    """Whether its build has failed, and all pools show that. A dropped build can have left a VM that no record knows."""
    if server.state is not ServerState.ERROR or server.pool_id:
        return False
    return all(pool is not None and all(vm.server_id != server.id for vm in pool.vms) for pool in pools)


def _inventories(context: Context) -> list[PoolInventory | None]:
    """Return the last inventory of each pool; None for one that does not answer."""
    return [None if link.problem else link.inventory for link in context.pools.links.values()]


def _plain_server(
    transaction: TransactionContext, name: str, project: str, pools: Sequence[PoolInventory | None]
) -> ServerRecord:
    """A server whose build has failed counts too, because a stack must be able to change its ports."""
    server = references.owned(transaction.connection, ServerRecord, name, project, lock=True)
    if _has_no_vm(server, pools):
        server = idle_server(transaction, server.id, project, [ServerState.ERROR])
    else:
        server = pluggable_server(transaction, name, project)
    if store.find(transaction.connection, RouterRecord, server.id) is not None:
        raise RequestError(f"{server.name} is a router: use `ringstead router add-subnet` and `remove-subnet`")
    return server


def _added_nic(transaction: TransactionContext, port: PortRecord) -> NicWork:
    server = server_details(transaction.connection, store.get(transaction.connection, ServerRecord, port.server_id))
    return NicWork(server, task_id_of(transaction, port.server_id, "nic-add", mac=port.mac), port.mac)


@handles(AddCard)
@repeatable(PortRecord, _added_nic, find=part_of(ServerRecord, "server_id"), unless="card.port")
async def add_nic(request: AddCard, context: Context) -> NicWork:
    controller = context.controller
    network = await controller.read(lambda c: ports.network_of(c, request.card, request.project))
    unfit = await hosts.unfit_hosts(controller.tools.pools, [network])
    pools = _inventories(context)

    def add(transaction: TransactionContext) -> NicWork:
        server = _plain_server(transaction, request.name, request.project, pools)
        require_fit(server, unfit)
        context.check_addresses(transaction.connection, network.id, request.project, *request.card.addresses)
        [port] = ports.add_nics(
            transaction.connection, transaction.new_id, server, [request.card], request.security_groups, id_=request.id
        )
        tag_devices(transaction.connection, server, {port.mac: request.card.tag})
        return nic_task(transaction, "nic-add", server, port.mac)

    return await context.request(add)


@handles(RemoveCard)
async def remove_nic(request: RemoveCard, context: Context) -> NicWork:
    guests, pools = guests_of(context.pools), _inventories(context)

    def remove(transaction: TransactionContext) -> NicWork:
        server = _plain_server(transaction, request.name, request.project, pools)
        nics = status_of(
            read_own_layout(transaction.connection, server.id), server.id, guests.get(server.id), None
        ).cards
        macs = [
            nic.mac
            for nic in nics
            if request.card == nic.network
            or request.card.lower() in {nic.mac, nic.port_id, *(a.partition("/")[0] for a in nic.addresses)} - {""}
        ]
        if not macs:
            raise store.NoSuchRecord(
                f"server {server.name} has no NIC {short(request.card)!r}; name one by its MAC, address or port id"
            )
        if len(macs) > 1:
            raise store.AmbiguousName(f"server {server.name} has several such NICs; name one: {', '.join(macs)}")
        return nic_task(transaction, "nic-remove", server, macs[0])

    return await context.request(remove)
