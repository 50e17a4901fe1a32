"""Ironic's chassis, and what its records have in common: attributes that only its clients set and read."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final, TypeVar

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.infrastructure.machines import ChassisRecord, MachineRecord
from scheduler.requests.machine_parts import CreateChassis, DeleteChassis, EditChassis, ListChassis
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.transactions.operations import TransactionContext

R = TypeVar("R")

ATTRIBUTES_BYTES_MAX: Final = 64 << 10
"""Of one record. Every list of machines reads them."""
ATTRIBUTES_LOCK: Final = "machine attributes"
"""For rules that span the attributes of several records. It is taken before any row."""


def bounded(attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Return the attributes without those that are None. Raises RequestError if they are too large to store."""
    if len(json.dumps(dict(attributes))) > ATTRIBUTES_BYTES_MAX:
        raise RequestError(f"its fields may take at most {ATTRIBUTES_BYTES_MAX >> 10} KiB together")
    return {name: value for name, value in attributes.items() if value is not None}


def if_exist_ok(connection: Connection, kind: type[R], request: Any, chosen: str) -> R | None:
    """Return the record with the id `chosen`, if it exists and the request has `exist_ok`. A `find` for `repeatable`."""
    return store.find(connection, kind, chosen) if request.exist_ok else None


@handles(ListChassis)
async def list_chassis(request: ListChassis, context: Context) -> tuple[ChassisRecord, ...]:
    """Return all chassis, oldest first, or only the one with the request's id."""
    found = await context.read(lambda connection: store.filtered(connection, ChassisRecord, id=request.id))
    return tuple(sorted(found, key=lambda each: each.created_s))


@handles(CreateChassis)
@repeatable(ChassisRecord, find=if_exist_ok)
async def create_chassis(request: CreateChassis, context: Context) -> ChassisRecord:
    def create(transaction: TransactionContext) -> ChassisRecord:
        chassis_id = request.id or transaction.new_id()
        record = ChassisRecord(chassis_id, transaction.now_s, attributes=bounded(request.attributes))
        store.add(transaction.connection, record)
        return record

    return await context.request(create)


@handles(EditChassis)
async def edit_chassis(request: EditChassis, context: Context) -> ChassisRecord:
    """Merge the attributes that the request's `edit` returns into those of a chassis. None removes one."""

    def edit(transaction: TransactionContext) -> ChassisRecord:
        record = store.get(transaction.connection, ChassisRecord, request.name, lock=True)
        changed = request.edit(dict(record.attributes))
        attributes = bounded({**record.attributes, **changed})
        values: dict[str, Any] = {"attributes": attributes, "updated_s": transaction.now_s}
        store.change(transaction.connection, ChassisRecord, record.id, **values)
        return replace(record, **values)

    return await context.request(edit)


@handles(DeleteChassis)
async def delete_chassis(request: DeleteChassis, context: Context) -> None:
    """Delete a chassis. Raises RequestError if a machine is still in it."""

    def delete(transaction: TransactionContext) -> None:
        connection = transaction.connection
        store.lock_name(connection, ATTRIBUTES_LOCK)
        record = store.get(connection, ChassisRecord, request.name)
        for machine in store.all_of(connection, MachineRecord):
            if machine.attributes.get("chassis_uuid") == record.id:
                raise RequestError(f"machine {machine.name} is in this chassis; take it out first")
        store.remove(connection, ChassisRecord, record.id)

    await context.request(delete)
