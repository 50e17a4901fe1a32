"""A machine's record: found, changed, and tied to its node, its NICs and its BMC.

A node's BMC is recorded once, under the id of its machine. `host fence` and `host set` find it through `bmc_holder`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.drivers.table import is_own_nodes
from scheduler.errors import RequestError
from scheduler.metal.protocol import Inventory
from scheduler.metal.recognition import is_mac
from scheduler.metal.site import SiteNode
from scheduler.records import store
from scheduler.records.bmcs import BmcRecord
from scheduler.records.machines import Hardware, MachinePortRecord, MachineRecord
from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.records.types import HostRecord, PoolRecord


def find_machine(connection: Connection, name: str, *, lock: bool = False) -> MachineRecord:
    """By name or id. Raises NoSuchRecord and AmbiguousName."""
    return store.named(connection, MachineRecord, name, lock=lock)


def change_machine(connection: Connection, machine_id: str, now_s: float, **changes: Any) -> None:
    stamps = {"updated_s": now_s} | ({"state_changed_s": now_s} if "state" in changes else {})
    store.change(connection, MachineRecord, machine_id, **changes, **stamps)


def add_macs(
    connection: Connection, machine_id: str, macs: Iterable[str], now_s: float, new_id: Callable[[], str]
) -> None:
    """Those that no machine has yet."""
    for mac in filter(is_mac, macs):
        if not store.count_of(connection, MachinePortRecord, mac=mac):
            store.add(connection, MachinePortRecord(new_id(), machine_id, mac, now_s))


def record_inventory(
    connection: Connection, machine_id: str, inventory: Inventory, now_s: float, new_id: Callable[[], str]
) -> None:
    hardware = Hardware(inventory=inventory)
    change_machine(connection, machine_id, now_s, hardware=hardware, system_uuid=inventory.uuid[:36], inspected_s=now_s)
    add_macs(connection, machine_id, (nic.mac for nic in inventory.nics), now_s, new_id)


def node_of(machine: MachineRecord, nodes: Sequence[SiteNode]) -> SiteNode | None:
    """The member that the machine is. After a join that has failed late, that is the one at its address."""
    setup = machine.setup
    found = [node for node in nodes if node.name == machine.node]
    if setup.is_invited and not found:
        found = [
            node for node in nodes if node.address == setup.address.partition("/")[0] and node.name != setup.replaces
        ]
    return next(iter(found), None)


def release_address(connection: Connection, machine_id: str, address: str, now_s: float) -> None:
    """The node at this address is this machine, and so no other that was once invited there."""
    for other in store.all_of(connection, MachineRecord):
        if other.id != machine_id and other.setup.is_invited and other.setup.address.partition("/")[0] == address:
            change_machine(connection, other.id, now_s, setup=replace(other.setup, is_invited=False))


def hosts_of(connection: Connection, node: str) -> list[HostRecord]:
    """The records of that node as a host."""
    return [host for host in store.all_of(connection, HostRecord, name=node) if node and _is_node(connection, host)]


def _is_node(connection: Connection, host: HostRecord) -> bool:
    pool = store.find(connection, PoolRecord, host.pool_id)
    return pool is not None and is_own_nodes(pool.url)


def bmc_holder(connection: Connection, host: HostRecord) -> str:
    """The id under which a host's BMC is recorded: its machine's, if it has one."""
    machines = store.all_of(connection, MachineRecord, node=host.name)
    return machines[0].id if machines and _is_node(connection, host) else host.id


def login_of(connection: Connection, secrets: PoolSecrets, machine: MachineRecord) -> BmcLogin | None:
    """None for a machine without a BMC. Raises SecretUnreadable."""
    bmc = store.find(connection, BmcRecord, machine.id)
    if bmc is None:
        return None
    try:
        password = secrets.open_bmc(connection, machine.id, machine.name)
    except SecretUnreadable:
        advice = f"run `ringstead machine set {machine.name} --bmc-password`"
        raise SecretUnreadable(f"the BMC's password cannot be read; {advice}") from None
    return BmcLogin(BmcAddress.parse(bmc.url), bmc.user, password, bmc.verify)


def other_holder(connection: Connection, holder_id: str, address: BmcAddress) -> HostRecord | MachineRecord | None:
    """Who else has this BMC."""
    for other in store.all_of(connection, BmcRecord):
        if other.id != holder_id and replace(BmcAddress.parse(other.url), cipher="") == replace(address, cipher=""):
            owner = store.find(connection, HostRecord, other.id) or store.find(connection, MachineRecord, other.id)
            if owner is not None:
                return owner
    return None


def save_bmc(
    connection: Connection, secrets: PoolSecrets, holder_id: str, login: BmcLogin, after_s: float
) -> BmcRecord:
    """Raises RequestError for another's BMC, which would cut the wrong power, and then confirm it."""
    if owner := other_holder(connection, holder_id, login.address):
        raise RequestError(f"{login.address} is the BMC of {store.NOUNS[type(owner)]} {owner.name}")
    store.remove(connection, BmcRecord, holder_id)
    store.add(connection, record := BmcRecord(holder_id, str(login.address), login.user, login.verify, after_s))
    secrets.seal_bmc(connection, holder_id, login.password)
    return record


def move_bmc(connection: Connection, secrets: PoolSecrets, from_id: str, to_id: str, name: str) -> None:
    """Between a host and its machine. A login that the new holder has stays, but it gets the time for fencing."""
    if (bmc := store.find(connection, BmcRecord, from_id)) is None:
        return
    if not store.change(connection, BmcRecord, to_id, fence_after_s=bmc.fence_after_s):
        store.add(connection, replace(bmc, id=to_id))
        secrets.seal_bmc(connection, to_id, secrets.open_bmc(connection, from_id, name))
    store.remove(connection, BmcRecord, from_id)
    secrets.forget_bmc(connection, from_id)
