"""A machine's ports, as Ironic's clients manage them, and its VIF.

The VIF is a port of a network. Its id is the attribute `vif` of one of the machine's ports. No switch is configured for it.
"""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.networks.addresses import parse_mac
from scheduler.records import store
from scheduler.records.infrastructure.machines import MachinePortRecord, MachineRecord
from scheduler.records.network.networks import PortRecord
from scheduler.requests.machine_parts import (
    AttachMachineVif,
    CreateMachinePort,
    DeleteMachinePort,
    DetachMachineVif,
    EditMachinePort,
    ListMachinePorts,
)
from scheduler.service.machine.chassis import ATTRIBUTES_LOCK, bounded, if_exist_ok
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.tasks.tasks import open_task
from scheduler.transactions import references
from scheduler.transactions.operations import Busy, InUse, TransactionContext

VIF: Final = "vif"


def _oldest_first(connection: Connection, **filters: str) -> tuple[MachinePortRecord, ...]:
    """Return the machines' ports whose fields match `filters`, oldest first. An empty filter matches all."""
    ports = store.filtered(connection, MachinePortRecord, **filters)
    return tuple(sorted(ports, key=lambda port: port.created_s))


def _checked(connection: Connection, port: MachinePortRecord) -> MachinePortRecord:
    """Return a port as it may be stored, with its MAC in the usual form. Locks its machine.

    Raises InUse if another port has the MAC.
    """
    mac = parse_mac(port.mac)
    store.lock_name(connection, ATTRIBUTES_LOCK)
    store.get(connection, MachineRecord, port.machine_id, lock=True)
    for other in store.all_of(connection, MachinePortRecord, mac=mac):
        if other.id != port.id:
            owner = store.get(connection, MachineRecord, other.machine_id)
            raise InUse(f"machine {owner.name} has {mac} already")
    return replace(port, mac=mac, attributes=bounded(port.attributes))


def _require_unused(connection: Connection, port: MachinePortRecord) -> None:
    """Raise RequestError if the port has a VIF, and Busy if its machine has an open task."""
    if vif := port.attributes.get(VIF):
        raise RequestError(f"port {port.mac} has the VIF {vif}; detach that first")
    if open_task(connection, port.machine_id):
        raise Busy(f"a task recognizes its machine by port {port.mac}; wait for it")


def _save(transaction: TransactionContext, port: MachinePortRecord) -> MachinePortRecord:
    """Store a changed port with the time of the change, and return it so."""
    port = replace(port, updated_s=transaction.now_s)
    store.change(transaction.connection, MachinePortRecord, port.id, **asdict(port))
    return port


@handles(ListMachinePorts)
async def list_machine_ports(request: ListMachinePorts, context: Context) -> tuple[MachinePortRecord, ...]:
    return await context.read(lambda each: _oldest_first(each, machine_id=request.machine_id, id=request.id))


@handles(CreateMachinePort)
@repeatable(MachinePortRecord, find=if_exist_ok)
async def create_machine_port(request: CreateMachinePort, context: Context) -> MachinePortRecord:
    def create(transaction: TransactionContext) -> MachinePortRecord:
        machine = store.named(transaction.connection, MachineRecord, request.machine)
        port_id = request.id or transaction.new_id()
        port = MachinePortRecord(port_id, machine.id, request.mac, transaction.now_s, attributes=request.attributes)
        port = _checked(transaction.connection, port)
        store.add(transaction.connection, port)
        return port

    return await context.request(create)


@handles(EditMachinePort)
async def edit_machine_port(request: EditMachinePort, context: Context) -> MachinePortRecord:
    """Replace a port by what the request's `edit` makes of it. One that is in use keeps its machine and its MAC."""

    def edit(transaction: TransactionContext) -> MachinePortRecord:
        connection = transaction.connection
        store.lock_name(connection, ATTRIBUTES_LOCK)
        old = store.get(connection, MachinePortRecord, request.name)
        new = _checked(connection, request.edit(old))
        if (new.machine_id, new.mac) != (old.machine_id, old.mac):
            _require_unused(connection, old)
        return _save(transaction, new)

    return await context.request(edit)


@handles(DeleteMachinePort)
async def delete_machine_port(request: DeleteMachinePort, context: Context) -> None:
    def delete(transaction: TransactionContext) -> None:
        port = store.get(transaction.connection, MachinePortRecord, request.name)
        _require_unused(transaction.connection, port)
        store.remove(transaction.connection, MachinePortRecord, request.name)

    await context.request(delete)


@handles(AttachMachineVif)
async def attach_machine_vif(request: AttachMachineVif, context: Context) -> None:
    """Make a free port of a network the machine's VIF: on the machine's port that is named, or else on its oldest."""

    def attach(transaction: TransactionContext) -> None:
        connection = transaction.connection
        store.lock_name(connection, ATTRIBUTES_LOCK)
        machine = store.named(connection, MachineRecord, request.name)
        ports = _oldest_first(connection)
        vif = references.owned(connection, PortRecord, request.port, "")
        is_attached = any(each.attributes.get(VIF) == vif.id for each in ports)
        if vif.server_id or not vif.standalone or is_attached:
            raise InUse(f"port {vif.id} is in use")
        own = [each for each in ports if each.machine_id == machine.id]
        if any(VIF in each.attributes for each in own):
            raise RequestError(f"machine {machine.name} has a VIF, and can have only one")
        port = next((each for each in own if request.machine_port_id in ("", each.id)), None)
        if port is None:
            raise RequestError(f"machine {machine.name} has no port for this VIF; create one first")
        _save(transaction, replace(port, attributes={**port.attributes, VIF: vif.id}))

    await context.request(attach)


@handles(DetachMachineVif)
async def detach_machine_vif(request: DetachMachineVif, context: Context) -> None:
    """Detach a machine's VIF. If the request names none, a machine without a VIF is no error."""

    def detach(transaction: TransactionContext) -> None:
        connection = transaction.connection
        store.lock_name(connection, ATTRIBUTES_LOCK)
        machine = store.named(connection, MachineRecord, request.name)
        for port in _oldest_first(connection, machine_id=machine.id):
            if VIF in port.attributes and request.port in ("", port.attributes[VIF]):
                without_vif = bounded({**port.attributes, VIF: None})
                _save(transaction, replace(port, attributes=without_vif))
                return
        if request.port:
            raise RequestError(f"machine {machine.name} has no VIF {short(request.port)!r}")

    await context.request(detach)
