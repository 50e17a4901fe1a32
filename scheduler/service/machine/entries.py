"""A machine's entry: all that Ironic's clients set, changed in one transaction.

An entry is the machine's `attributes`, with `name` (None without one), `driver`, `driver_info`, `boot_from`, `protected` and
`maintenance`. A patch that is refused in one field changes none, and two clients cannot reserve the same machine.

Unlike `SetMachine`, this tries no login: Ironic's clients expect that at `manage`. So it leaves the BMC of a node alone,
which also fences its host, and takes none that another machine or a host may have.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.machines import DRIVERS, FAKE_DRIVER, ChassisRecord, MachineRecord, MachineState
from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.requests.machine_parts import CreateMachineEntry, EditMachineEntry
from scheduler.service.machine import driver_info
from scheduler.service.machine.chassis import ATTRIBUTES_LOCK, bounded, if_exist_ok
from scheduler.service.machine.enrolment import IN_USE, MACHINES_MAX
from scheduler.service.repeats import id_of, repeatable
from scheduler.service.service import Context, handles
from scheduler.tasks.tasks import open_task
from scheduler.transactions.operations import Busy, InUse, TransactionContext, WrongStateForThis, check_name

_COLUMNS: Final = {
    "name": "name",
    "driver": "driver",
    "boot_from": "boot_from",
    "protected": "is_protected",
    "maintenance": "in_maintenance",
}


def entry_of(machine: MachineRecord, bmc: BmcRecord | None) -> dict[str, Any]:
    """Return a machine's entry: the fields that Ironic's clients set, under their names. It has no password."""
    return {
        **machine.attributes,
        **{name: getattr(machine, column) for name, column in _COLUMNS.items()},
        "name": None if machine.name == machine.id else machine.name,
        "driver_info": driver_info.with_bmc(machine.attributes.get("driver_info", {}), bmc),
    }


@handles(CreateMachineEntry)
@repeatable(MachineRecord, id_of, find=if_exist_ok)
async def create_machine_entry(request: CreateMachineEntry, context: Context) -> str:
    """Create a machine from the fields of an Ironic client, and return its id."""
    if not context.tools.has_format_4():
        raise WrongStateForThis("machines need all nodes to run this release; run `ringstead upgrade finish`")

    def create(transaction: TransactionContext) -> str:
        store.lock_name(transaction.connection, ATTRIBUTES_LOCK)
        if store.count_of(transaction.connection, MachineRecord) >= MACHINES_MAX:
            raise RequestError(f"a cloud has at most {MACHINES_MAX} machines")
        machine_id = request.id or transaction.new_id()
        state = MachineState.AVAILABLE if request.is_available else MachineState.ENROLLED
        blank = MachineRecord(machine_id, machine_id, state, FAKE_DRIVER, transaction.now_s)
        store.add(transaction.connection, blank)
        _change(transaction.connection, context.secrets, blank, entry_of(blank, None), request.entry)
        return machine_id

    return await context.request(create)


@handles(EditMachineEntry)
async def edit_machine_entry(request: EditMachineEntry, context: Context) -> None:
    """Pass a machine's entry to the request's `edit`, and store the changes that it returns: all of them, or none."""

    def edit(transaction: TransactionContext) -> None:
        connection = transaction.connection
        store.lock_name(connection, ATTRIBUTES_LOCK)
        machine = store.named(connection, MachineRecord, request.name, lock=True)
        old = entry_of(machine, store.find(connection, BmcRecord, machine.id))
        _change(connection, context.secrets, machine, old, request.edit(old))
        store.change(connection, MachineRecord, machine.id, updated_s=transaction.now_s)

    await context.request(edit)


def _change(
    connection: Connection,
    secrets: PoolSecrets,
    machine: MachineRecord,
    old: dict[str, Any],
    changes: Mapping[str, Any],
) -> None:
    """Check `changes` to a machine's entry `old`, and store the new entry, with the BMC that follows from it."""
    new = {**old, **changes}
    new["name"] = check_name("machine", new["name"] or machine.id)
    if new["name"] != machine.name:
        for other in store.matching(connection, MachineRecord, new["name"]):
            if new["name"] in (other.id, other.name) and other.id != machine.id:
                raise store.NameTaken(f"there is a machine {new['name']!r} already")
    _check_references(connection, machine, old, new)
    becomes_protected = new["protected"] and not machine.is_protected
    if becomes_protected and machine.state not in IN_USE:
        raise WrongStateForThis(f"machine {machine.name} is {machine.state.value}; only a deployed one is protected")
    for switch in ("protected", "maintenance"):
        if not new[switch]:
            if changes.get(f"{switch}_reason"):
                raise RequestError(f"{switch}_reason needs {switch} to be true")
            new[f"{switch}_reason"] = None
    if any(new[name] != old[name] for name in ("driver", "driver_info", "boot_from")):
        _check_driver(connection, machine, new["driver"])
        new["driver_info"] = driver_info.without_stale_password(old["driver_info"], new["driver_info"])
        _set_bmc(connection, secrets, machine, new["driver"], new["driver_info"])
    new["driver_info"] = driver_info.masked(new["driver_info"])
    columns = {column: new.pop(name) for name, column in _COLUMNS.items()}
    store.change(connection, MachineRecord, machine.id, **columns, attributes=bounded(new))


def _check_references(connection: Connection, machine: MachineRecord, old: dict[str, Any], new: dict[str, Any]) -> None:
    """Check that the new entry's chassis exists, and that a machine and an instance have at most one of each other."""
    chassis = new.get("chassis_uuid")
    if chassis and not store.find(connection, ChassisRecord, chassis):
        raise RequestError(f"there is no chassis {chassis!r}")
    instance = new.get("instance_uuid")
    present = old.get("instance_uuid")
    if not instance or instance == present:
        return
    if present:
        raise InUse(f"machine {machine.name} is reserved for instance {present}")
    for other in store.all_of(connection, MachineRecord):
        if other.attributes.get("instance_uuid") == instance:
            raise InUse(f"instance {instance} has machine {other.name} already")


def _check_driver(connection: Connection, machine: MachineRecord, driver: str) -> None:
    """Check that `driver` exists, and that the machine's driver and BMC may be changed now. Raises RequestError and Busy."""
    if driver not in DRIVERS:
        raise RequestError(f"driver {short(driver)!r} is not one of {', '.join(DRIVERS)}")
    if open_task(connection, machine.id):
        raise Busy(f"a task uses the driver of machine {machine.name}; wait for it")
    if machine.node:
        raise RequestError(f"machine {machine.name} is a node; change its BMC with `ringstead machine set`")
    if driver != machine.driver and FAKE_DRIVER in (driver, machine.driver) and machine.disks:
        raise RequestError(f"{FAKE_DRIVER} erases nothing, so undeploy machine {machine.name} before this change")


def _stored_password(connection: Connection, secrets: PoolSecrets, machine: MachineRecord) -> str:
    """Return the stored password of the machine's BMC; empty if there is none, or it cannot be read."""
    with suppress(SecretUnreadable):
        return secrets.open_bmc(connection, machine.id, machine.name)
    return ""


def _set_bmc(
    connection: Connection, secrets: PoolSecrets, machine: MachineRecord, driver: str, info: Mapping[str, Any]
) -> None:
    """Store the BMC and the password that follow from `driver_info`. The machine has no BMC while that is incomplete."""
    password = driver_info.password_of(driver, info, _stored_password(connection, secrets, machine))
    login = driver_info.login_of(driver, driver_info.masked(info), password)
    store.remove(connection, BmcRecord, machine.id)
    if login:
        _check_unused(connection, login)
        store.add(connection, BmcRecord(machine.id, str(login.address), login.user, login.verify))
    if password:
        secrets.seal_bmc(connection, machine.id, password)
    else:
        secrets.forget_bmc(connection, machine.id)


def _check_unused(connection: Connection, login: BmcLogin) -> None:
    """Raise RequestError if another machine or a host has this BMC.

    An address without a Redfish system may mean any system of that BMC.
    """
    ours = login.address
    for record in store.all_of(connection, BmcRecord):
        other = BmcAddress.parse(record.url)
        is_same_bmc = (other.protocol, other.host, other.port) == (ours.protocol, ours.host, ours.port)
        is_same_system = other.system == ours.system or not (other.system and ours.system)
        if is_same_bmc and is_same_system:
            raise RequestError(f"{other} is the BMC of another machine or of a host")
