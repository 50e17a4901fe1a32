"""Adding, changing and forgetting machines. Nothing here switches a machine or writes to it."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.answers.machines import MachineDetails
from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.errors import ErrorKind, RequestError, ServiceError
from scheduler.lifecycle.failover import bmcs
from scheduler.lifecycle.failover.fencing import forget_bmc
from scheduler.metal import machines
from scheduler.metal.installers import DISMISSAL, Fleet
from scheduler.metal.machines import change_machine, find_machine
from scheduler.metal.power import last_nonce, services_of
from scheduler.metal.recognition import check_mac
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.machines import (
    DRIVERS,
    FAKE_DRIVER,
    MANUAL_DRIVER,
    InstallerRecord,
    MachinePortRecord,
    MachineRecord,
    MachineState,
)
from scheduler.records.types import HostRecord
from scheduler.requests.machines import AddMachine, DeleteMachine, ManageMachine, SetMachine
from scheduler.service.machine.details import machine_details
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.tasks.machine_services import ClusterNode
from scheduler.transactions.operations import TransactionContext, WrongStateForThis, check_name

MACHINES_MAX: Final = 1000
IN_USE: Final = (MachineState.DEPLOYED, MachineState.NODE)
_UNUSED: Final = (MachineState.ENROLLED, MachineState.MANAGEABLE, MachineState.AVAILABLE, MachineState.INSPECT_FAILED)


@dataclass(frozen=True)
class _TriedBmc:
    """A login that works, with what the BMC says of its machine."""

    login: BmcLogin
    is_off: bool
    uuid: str
    macs: tuple[str, ...]


async def _try_login(url: str, user: str, password: str, verify: str) -> _TriedBmc:
    """Log in to a BMC, and ask it for its machine's power state, UUID and MACs. Raises RequestError and BmcError."""
    from scheduler.bmc import power  # commands import this module, and need no HTTP client

    login = BmcLogin(BmcAddress.parse(url), user, password, verify or "system")
    address, is_off = await power.try_login(login)
    login = replace(login, address=address)
    uuid, macs = await power.connect(login).identity()
    return _TriedBmc(login, is_off, uuid, macs)


def _details(transaction: TransactionContext, machine: MachineRecord) -> MachineDetails:
    """Read a machine afresh, as clients see it."""
    return machine_details(transaction.connection, machine.id, transaction.now_s)


@handles(AddMachine)
@repeatable(MachineRecord, _details)
async def add_machine(request: AddMachine, context: Context) -> MachineDetails:
    """Enrol a machine. Its BMC's login, if one is given, is tried first."""
    if not context.tools.has_format_4():
        raise WrongStateForThis("machines need all nodes to run this release; run `ringstead upgrade finish`")
    if request.driver not in ("", *DRIVERS):
        raise RequestError(f"there is no driver {short(request.driver)!r}; there are {', '.join(DRIVERS)}")
    if request.name:
        check_name("machine", request.name)
    bmc = None
    if request.bmc:
        bmc = await _try_login(request.bmc, request.user, request.password, request.verify)
    node = await _checked_node(context, request.node, bmc)

    def add(transaction: TransactionContext) -> MachineDetails:
        connection = transaction.connection
        machine_id = request.id or transaction.new_id()
        if store.count_of(connection, MachineRecord) >= MACHINES_MAX:
            raise WrongStateForThis(f"a cloud has at most {MACHINES_MAX} machines")
        driver = request.driver or MANUAL_DRIVER
        name = request.name or machine_id
        machine = MachineRecord(machine_id, name, MachineState.ENROLLED, driver, transaction.now_s)
        store.add(connection, machine)
        change = SetMachine(machine.id, boot_from=request.boot_from, macs=request.macs, key=request.key or None)
        return _apply(transaction, context, replace(change, node=node or None), bmc)

    return await context.request(add)


@handles(SetMachine)
async def set_machine(request: SetMachine, context: Context) -> MachineDetails:
    """Change a machine's name, BMC, MACs, node or flags, or approve its installer. A changed login is tried first."""
    changes_login = any(each is not None for each in (request.bmc, request.user, request.password, request.verify))

    def read(connection: Connection) -> tuple[MachineRecord, BmcRecord | None, str]:
        machine = find_machine(connection, request.name)
        old = store.find(connection, BmcRecord, machine.id)
        # A stored password goes only to the BMC, and under the checks, that it was given for.
        is_same = old is not None and request.bmc in (None, old.url) and request.verify in (None, old.verify)
        needs_password = is_same and not request.password and (changes_login or request.node)
        if needs_password and (login := machines.login_of(connection, context.secrets, machine)):
            return machine, old, login.password
        return machine, old, request.password or ""

    machine, old, password = await context.read(read)
    removes_bmc = request.bmc == ""
    bmc = None
    if not removes_bmc and (changes_login or (request.node and old)):
        bmc = await _try_changed_login(request, old, password)
    if request.node is None:
        if bmc and machine.node:
            nodes = await services_of(context.tools).nodes()
            own = next((node for node in nodes if node.name == machine.node), None)
            _check_power(own, bmc)
        return await context.request(lambda transaction: _apply(transaction, context, request, bmc))
    change = replace(request, node=await _checked_node(context, request.node, bmc))
    nonces = (await last_nonce(context.tools, machine.id),)

    def link(transaction: TransactionContext) -> MachineDetails:
        # The operator's word also stands for what a restored database has missed.
        change_machine(transaction.connection, machine.id, transaction.now_s, nonces=nonces)
        return _apply(transaction, context, change, bmc)

    return await context.request(link)


async def _try_changed_login(request: SetMachine, old: BmcRecord | None, password: str) -> _TriedBmc:
    """Try the login that a request asks for. What it leaves out is taken from `old`, the machine's present BMC."""
    url = request.bmc or (old.url if old else "")
    if not url:
        raise RequestError(f"machine {request.name} has no BMC; give its URL, user and password")
    user = request.user or ""
    verify = request.verify or ""
    if old:
        user = user or old.user
        keeps_protocol = old.url[:4] == url.strip()[:4]
        if keeps_protocol:
            verify = verify or old.verify
    return await _try_login(url, user, password, verify)


async def _checked_node(context: Context, name: str, bmc: _TriedBmc | None) -> str:
    """Return the name of the node with this name or address; empty for an empty text.

    Raises RequestError if there is no such node, or if `bmc` cannot be its BMC.
    """
    if not name:
        return ""
    for node in await services_of(context.tools).nodes():
        if name.strip().lower() in (node.name, node.address):
            _check_power(node, bmc)
            return node.name
    raise RequestError(f"there is no node {short(name)!r}; `ringstead node list` shows them")


def _check_power(node: ClusterNode | None, bmc: _TriedBmc | None) -> None:
    """Raise RequestError if the node runs while the BMC says that its machine is off.

    That BMC is another machine's, and fencing through it would declare a running host dead.
    """
    if node and node.is_up and bmc and bmc.is_off:
        raise RequestError(
            f"{bmc.login.address} says that its machine is off, so it is not the BMC of the running {node.name}"
        )


def _apply(
    transaction: TransactionContext, context: Context, change: SetMachine, bmc: _TriedBmc | None
) -> MachineDetails:
    """Store all that `change` sets on a machine, and return the machine. `bmc` is its new BMC, if it gets one."""
    connection = transaction.connection
    machine = find_machine(connection, change.name, lock=True)
    changes_bmc = bmc is not None or change.bmc == ""
    if change.node is not None or changes_bmc:
        transaction.not_busy("machine", machine.name, machine.id)
    _set_name_and_flags(transaction, machine, change)
    _add_macs(transaction, machine, [check_mac(mac) for mac in change.macs])
    node = change.node
    if bmc and node is None:  # the BMC of a host tells which node the machine is
        holder = bmcs.other_holder(connection, machine.id, bmc.login.address)
        if isinstance(holder, HostRecord) and holder in bmcs.hosts_of(connection, holder.name):
            node = holder.name
    may_be_node = machine.node or machine.setup.is_invited
    if node or (node == "" and may_be_node):
        _link(transaction, context, machine, node)
    if changes_bmc:
        _set_bmc(transaction, context, machine, bmc)
    if change.key is not None:
        _approve(transaction, machine, change.key)
    return _details(transaction, machine)


def _set_name_and_flags(transaction: TransactionContext, machine: MachineRecord, change: SetMachine) -> None:
    """Check and store the name, `boot_from`, protection and maintenance, as far as `change` has them."""
    connection = transaction.connection
    if change.boot_from not in (None, "", "network", "media"):
        raise RequestError(f"a machine boots from `network` or `media`, not from {short(str(change.boot_from))!r}")
    name = machine.name
    if change.new_name is not None:
        name = change.new_name or machine.id
    if name != machine.name and store.count_of(connection, MachineRecord, name=check_name("machine", name)):
        raise store.NameTaken(f"there is a machine {name!r} already")
    flags = {
        "boot_from": change.boot_from,
        "is_protected": change.is_protected,
        "in_maintenance": change.in_maintenance,
    }
    given = {field: value for field, value in flags.items() if value is not None}
    change_machine(connection, machine.id, transaction.now_s, name=name, **given)
    if change.is_protected and machine.state not in IN_USE:
        raise WrongStateForThis(f"machine {machine.name} is {machine.state.value}; only one in use can be protected")


def _add_macs(transaction: TransactionContext, machine: MachineRecord, macs: list[str]) -> None:
    """Give a machine these MACs. Raises NameTaken if another machine has one of them."""
    connection = transaction.connection
    for mac in macs:
        for port in store.all_of(connection, MachinePortRecord, mac=mac):
            if port.machine_id != machine.id:
                owner = store.get(connection, MachineRecord, port.machine_id)
                raise store.NameTaken(f"{port.mac} is a MAC of machine {owner.name}")
    machines.add_macs(connection, machine.id, macs, transaction.now_s, transaction.new_id)


def _set_bmc(transaction: TransactionContext, context: Context, machine: MachineRecord, bmc: _TriedBmc | None) -> None:
    """Store a machine's BMC and what that has told of it, or remove its BMC for None. The driver follows."""
    connection = transaction.connection
    now_s = transaction.now_s
    driver = bmc.login.address.protocol if bmc else MANUAL_DRIVER
    if machine.driver == FAKE_DRIVER:
        driver = FAKE_DRIVER
    if bmc is None:
        forget_bmc(connection, context.secrets, machine.id)
        change_machine(connection, machine.id, now_s, driver=driver, power="")
        return
    old = store.find(connection, BmcRecord, machine.id)
    bmcs.save_bmc(connection, context.secrets, machine.id, bmc.login, old.fence_after_s if old else 0.0)
    uuid = bmc.uuid[:36] or machine.system_uuid
    power = "off" if bmc.is_off else "on"
    change_machine(connection, machine.id, now_s, driver=driver, power=power, system_uuid=uuid)
    machines.add_macs(connection, machine.id, bmc.macs, now_s, transaction.new_id)


def _link(transaction: TransactionContext, context: Context, machine: MachineRecord, node: str) -> None:
    """Record that the machine is this node, or no node for an empty name. A host's BMC passes to its machine."""
    connection = transaction.connection
    if node:
        for other in store.all_of(connection, MachineRecord, node=node):
            if other.id != machine.id:
                raise WrongStateForThis(f"node {node} is machine {other.name}")
    for host in bmcs.hosts_of(connection, node):
        bmcs.move_bmc(connection, context.secrets, host.id, machine.id, host.name)
    bmc = store.find(connection, BmcRecord, machine.id)
    driver = BmcAddress.parse(bmc.url).protocol if bmc else machine.driver
    state = MachineState.NODE if node else MachineState.DEPLOYED  # it still has a system
    setup = replace(machine.setup, is_invited=False)
    change_machine(
        connection, machine.id, transaction.now_s, node=node, state=state, driver=driver, setup=setup, fault=""
    )


def _approve(transaction: TransactionContext, machine: MachineRecord, text: str) -> None:
    """Approve the running installer whose key the operator has typed, and record its inventory as the machine's.

    An unused machine becomes available.
    """
    connection = transaction.connection
    now_s = transaction.now_s
    installer, owner = _running_installer(Fleet.read(connection, now_s), text)
    if owner not in ("", machine.id):
        name = store.get(connection, MachineRecord, owner).name
        raise WrongStateForThis(f"the installer {installer.id} runs on machine {name}")
    machines.record_inventory(connection, machine.id, installer.status.inventory, now_s, transaction.new_id)
    is_unused = store.get(connection, MachineRecord, machine.id).state in _UNUSED
    state = {"state": MachineState.AVAILABLE, "fault": ""} if is_unused else {}
    change_machine(connection, machine.id, now_s, approved_key=installer.id, **state)


def _running_installer(fleet: Fleet, key: str) -> tuple[InstallerRecord, str]:
    """Return the installer with this key, and the id of the machine that it claims to be. Raises NoSuchRecord.

    Case, spaces and dashes in the key don't matter.
    """
    digits = re.sub(r"[\s-]", "", key.lower())
    for owner, installers in fleet.claimants.items():
        for installer in installers:
            if installer.id.replace("-", "") == digits and installer.order_id != DISMISSAL:
                return installer, owner
    raise store.NoSuchRecord(f"no running installer has the key {short(key)!r}; `ringstead machine list` shows them")


@handles(DeleteMachine)
async def delete_machine(request: DeleteMachine, context: Context) -> None:
    """Forget a machine and its ports, and leave it running. If it is a host, the host gets its BMC."""

    def delete(transaction: TransactionContext) -> None:
        connection = transaction.connection
        machine = find_machine(connection, request.name, lock=True)
        transaction.not_busy("machine", machine.name, machine.id)
        check_unprotected(machine)
        if machine.state in IN_USE and not (request.force or machine.in_maintenance):
            what = f"node {machine.node}" if machine.node else "deployed"
            raise WrongStateForThis(f"machine {machine.name} is {what}; --force forgets it, and leaves it running")
        for host in bmcs.hosts_of(connection, machine.node):
            bmcs.move_bmc(connection, context.secrets, machine.id, host.id, host.name)
        for port in store.all_of(connection, MachinePortRecord, machine_id=machine.id):
            store.remove(connection, MachinePortRecord, port.id)
        forget_bmc(connection, context.secrets, machine.id)
        store.remove(connection, MachineRecord, machine.id)

    await context.request(delete)


def check_unprotected(machine: MachineRecord) -> None:
    """Raise ServiceError if the machine is protected, against being overwritten, erased or deleted."""
    if machine.is_protected:
        raise ServiceError(ErrorKind.FORBIDDEN, f"machine {machine.name} is protected; remove that protection first")


@handles(ManageMachine)
async def manage_machine(request: ManageMachine, context: Context) -> MachineDetails:
    """Carry out Ironic's `manage`, which makes an unused machine manageable, or `provide`, which then makes it available."""

    def change(transaction: TransactionContext) -> MachineDetails:
        machine = find_machine(transaction.connection, request.name, lock=True)
        transaction.not_busy("machine", machine.name, machine.id)
        allowed = (MachineState.MANAGEABLE,) if request.provide else (*_UNUSED, MachineState.ERASE_FAILED)
        if machine.state not in allowed:
            verb = "provided" if request.provide else "managed"
            raise RequestError(f"machine {machine.name} is {machine.state.value}, so it cannot be {verb}")
        state = MachineState.AVAILABLE if request.provide else MachineState.MANAGEABLE
        change_machine(transaction.connection, machine.id, transaction.now_s, state=state, fault="")
        return _details(transaction, machine)

    return await context.request(change)
