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
from scheduler.metal.power import last_nonce, site_of
from scheduler.metal.recognition import check_mac
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.machines import (
    DRIVERS,
    FAKE_DRIVER,
    MANUAL_DRIVER,
    MachinePortRecord,
    MachineRecord,
    MachineState,
)
from scheduler.records.types import HostRecord
from scheduler.requests.machines import AddMachine, DeleteMachine, ManageMachine, SetMachine
from scheduler.service.machine.details import machine_details
from scheduler.service.repeats import repeatable
from scheduler.service.service import Context, handles
from scheduler.tasks.machine_site import SiteNode
from scheduler.transactions.operations import TransactionContext, WrongStateForThis, check_name

MACHINES_MAX: Final = 1000
_UNUSED: Final = (MachineState.ENROLLED, MachineState.MANAGEABLE, MachineState.AVAILABLE, MachineState.INSPECT_FAILED)


@dataclass(frozen=True)
class _TriedBmc:
    """A login that works, with what the BMC says of its machine."""

    login: BmcLogin
    is_off: bool
    uuid: str
    macs: tuple[str, ...]


async def _try(url: str, user: str, password: str, verify: str) -> _TriedBmc:
    from scheduler.bmc import power  # commands import this module, and need no HTTP client

    login = BmcLogin(BmcAddress.parse(url), user, password, verify or "system")
    address, is_off = await power.try_login(login)
    login = replace(login, address=address)
    return _TriedBmc(login, is_off, *await power.connect(login).identity())


def _details(transaction: TransactionContext, machine: MachineRecord) -> MachineDetails:
    return machine_details(transaction.connection, machine.id, transaction.now_s)


@handles(AddMachine)
@repeatable(MachineRecord, _details)
async def add_machine(request: AddMachine, context: Context) -> MachineDetails:
    if not context.tools.has_format_4():
        raise WrongStateForThis("machines need all nodes to run this release; run `ringstead upgrade finish`")
    if request.driver not in ("", *DRIVERS):
        raise RequestError(f"there is no driver {short(request.driver)!r}; there are {', '.join(DRIVERS)}")
    if request.name:
        check_name("machine", request.name)
    bmc = await _try(request.bmc, request.user, request.password, request.verify) if request.bmc else None
    node = await _checked_node(context, request.node, bmc)

    def add(transaction: TransactionContext) -> MachineDetails:
        connection, machine_id = transaction.connection, request.id or transaction.new_id()
        if store.count_of(connection, MachineRecord) >= MACHINES_MAX:
            raise WrongStateForThis(f"a cloud has at most {MACHINES_MAX} machines")
        driver = request.driver or MANUAL_DRIVER
        machine = MachineRecord(
            machine_id, request.name or machine_id, MachineState.ENROLLED, driver, transaction.now_s
        )
        store.add(connection, machine)
        change = SetMachine(machine.id, boot_from=request.boot_from, macs=request.macs, key=request.key or None)
        return _apply(transaction, context, replace(change, node=node or None), bmc)

    return await context.request(add)


@handles(SetMachine)
async def set_machine(request: SetMachine, context: Context) -> MachineDetails:
    def read(connection: Connection) -> tuple[MachineRecord, BmcRecord | None, str]:
        machine = find_machine(connection, request.name)
        old = store.find(connection, BmcRecord, machine.id)
        # A stored password goes only to the BMC, and under the checks, that it was given for.
        is_same = old is not None and request.bmc in (None, old.url) and request.verify in (None, old.verify)
        needs_password = is_same and not request.password and (has_login or request.node)
        login = machines.login_of(connection, context.secrets, machine) if needs_password else None
        return machine, old, login.password if login else request.password or ""

    has_login = (request.bmc, request.user, request.password, request.verify) != (None,) * 4
    (machine, old, password), bmc = await context.read(read), None
    if request.bmc != "" and (has_login or (request.node and old)):
        if not (url := request.bmc or (old.url if old else "")):
            raise RequestError(f"machine {request.name} has no BMC; give its URL, user and password")
        verify = request.verify or (old.verify if old and old.url[:4] == url.strip()[:4] else "")
        bmc = await _try(url, request.user or (old.user if old else ""), password, verify)
    if request.node is None:
        if bmc and machine.node:
            _check_power(
                next((each for each in await site_of(context.tools).nodes() if each.name == machine.node), None), bmc
            )
        return await context.request(lambda transaction: _apply(transaction, context, request, bmc))
    change = replace(request, node=await _checked_node(context, request.node, bmc))
    nonces = (await last_nonce(context.tools, machine.id),)

    def link(transaction: TransactionContext) -> MachineDetails:
        """The operator's word also stands for what a restored database has missed."""
        change_machine(transaction.connection, machine.id, transaction.now_s, nonces=nonces)
        return _apply(transaction, context, change, bmc)

    return await context.request(link)


async def _checked_node(context: Context, name: str, bmc: _TriedBmc | None) -> str:
    nodes = await site_of(context.tools).nodes() if name else ()
    found = next((node for node in nodes if name.strip().lower() in (node.name, node.address)), None)
    if name and not found:
        raise RequestError(f"there is no node {short(name)!r}; `ringstead node list` shows them")
    _check_power(found, bmc)
    return found.name if found else ""


def _check_power(node: SiteNode | None, bmc: _TriedBmc | None) -> None:
    """Fencing through another machine's BMC would declare a running host dead."""
    if node and node.is_up and bmc and bmc.is_off:
        raise RequestError(
            f"{bmc.login.address} says that its machine is off, so it is not the BMC of the running {node.name}"
        )


def _apply(
    transaction: TransactionContext, context: Context, change: SetMachine, bmc: _TriedBmc | None
) -> MachineDetails:
    connection, now_s = transaction.connection, transaction.now_s
    machine = find_machine(connection, change.name, lock=True)
    if change.node is not None or change.bmc == "" or bmc is not None:
        transaction.not_busy("machine", machine.name, machine.id)
    if change.boot_from not in (None, "", "network", "media"):
        raise RequestError(f"a machine boots from `network` or `media`, not from {short(str(change.boot_from))!r}")
    name = machine.name if change.new_name is None else change.new_name or machine.id
    if name != machine.name and store.count_of(connection, MachineRecord, name=check_name("machine", name)):
        raise store.NameTaken(f"there is a machine {name!r} already")
    plain = {each: getattr(change, each) for each in ("boot_from", "is_protected", "in_maintenance")}
    change_machine(connection, machine.id, now_s, name=name, **{k: v for k, v in plain.items() if v is not None})
    if change.is_protected and machine.state not in (MachineState.DEPLOYED, MachineState.NODE):
        raise WrongStateForThis(f"machine {machine.name} is {machine.state.value}; only one in use can be protected")
    _add_macs(transaction, machine, [check_mac(mac) for mac in change.macs])
    node = change.node
    if (
        bmc
        and node is None
        and isinstance(host := bmcs.other_holder(connection, machine.id, bmc.login.address), HostRecord)
    ):
        node = host.name if host in bmcs.hosts_of(connection, host.name) else None
    if node or (node == "" and (machine.node or machine.setup.is_invited)):
        _link(transaction, context, machine, node)
    if bmc is not None or change.bmc == "":
        _set_bmc(transaction, context, machine, bmc)
    if change.key is not None:
        _approve(transaction, machine, change.key)
    return _details(transaction, machine)


def _add_macs(transaction: TransactionContext, machine: MachineRecord, macs: list[str]) -> None:
    connection = transaction.connection
    for port in (port for mac in macs for port in store.all_of(connection, MachinePortRecord, mac=mac)):
        if port.machine_id != machine.id:
            owner = store.get(connection, MachineRecord, port.machine_id)
            raise store.NameTaken(f"{port.mac} is a MAC of machine {owner.name}")
    machines.add_macs(connection, machine.id, macs, transaction.now_s, transaction.new_id)


def _set_bmc(transaction: TransactionContext, context: Context, machine: MachineRecord, bmc: _TriedBmc | None) -> None:
    connection, now_s = transaction.connection, transaction.now_s
    driver = FAKE_DRIVER if machine.driver == FAKE_DRIVER else bmc.login.address.protocol if bmc else MANUAL_DRIVER
    if bmc is None:
        forget_bmc(connection, context.secrets, machine.id)
        change_machine(connection, machine.id, now_s, driver=driver, power="")
        return
    old = store.find(connection, BmcRecord, machine.id)
    bmcs.save_bmc(connection, context.secrets, machine.id, bmc.login, old.fence_after_s if old else 0.0)
    uuid, power = bmc.uuid[:36] or machine.system_uuid, "off" if bmc.is_off else "on"
    change_machine(connection, machine.id, now_s, driver=driver, power=power, system_uuid=uuid)
    machines.add_macs(connection, machine.id, bmc.macs, now_s, transaction.new_id)


def _link(transaction: TransactionContext, context: Context, machine: MachineRecord, node: str) -> None:
    """A host's BMC passes to its machine."""
    connection = transaction.connection
    if node and (
        others := [each for each in store.all_of(connection, MachineRecord, node=node) if each.id != machine.id]
    ):
        raise WrongStateForThis(f"node {node} is machine {others[0].name}")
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
    connection, digits = transaction.connection, re.sub(r"[\s-]", "", text.lower())
    fleet = Fleet.read(connection, transaction.now_s)
    for owner, installers in fleet.claimants.items():
        for found in (each for each in installers if each.id.replace("-", "") == digits and each.order_id != DISMISSAL):
            if owner not in ("", machine.id):
                name = store.get(connection, MachineRecord, owner).name
                raise WrongStateForThis(f"the installer {found.id} runs on machine {name}")
            machines.record_inventory(
                connection, machine.id, found.status.inventory, transaction.now_s, transaction.new_id
            )
            is_new = store.get(connection, MachineRecord, machine.id).state in _UNUSED
            state = {"state": MachineState.AVAILABLE, "fault": ""} if is_new else {}
            change_machine(connection, machine.id, transaction.now_s, approved_key=found.id, **state)
            return
    raise store.NoSuchRecord(f"no running installer has the key {short(text)!r}; `ringstead machine list` shows them")


@handles(DeleteMachine)
async def delete_machine(request: DeleteMachine, context: Context) -> None:
    def delete(transaction: TransactionContext) -> None:
        connection = transaction.connection
        machine = find_machine(connection, request.name, lock=True)
        transaction.not_busy("machine", machine.name, machine.id)
        check_unprotected(machine)
        if machine.state in (MachineState.DEPLOYED, MachineState.NODE) and not (
            request.force or machine.in_maintenance
        ):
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
    if machine.is_protected:
        raise ServiceError(ErrorKind.FORBIDDEN, f"machine {machine.name} is protected; remove that protection first")


@handles(ManageMachine)
async def manage_machine(request: ManageMachine, context: Context) -> MachineDetails:
    def change(transaction: TransactionContext) -> MachineDetails:
        machine = find_machine(transaction.connection, request.name, lock=True)
        transaction.not_busy("machine", machine.name, machine.id)
        if machine.state not in (
            (MachineState.MANAGEABLE,) if request.provide else (*_UNUSED, MachineState.ERASE_FAILED)
        ):
            verb = "provided" if request.provide else "managed"
            raise RequestError(f"machine {machine.name} is {machine.state.value}, so it cannot be {verb}")
        state = MachineState.AVAILABLE if request.provide else MachineState.MANAGEABLE
        change_machine(transaction.connection, machine.id, transaction.now_s, state=state, fault="")
        return _details(transaction, machine)

    return await context.request(change)
