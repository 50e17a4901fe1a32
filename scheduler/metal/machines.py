"""A machine's record: found, changed, and tied to its node, its NICs and its BMC."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any

from sqlalchemy import Connection

from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.formats.installer_protocol import Inventory
from scheduler.metal.recognition import is_mac
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.machines import Check, MachinePortRecord, MachineRecord
from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.tasks.machine_site import SiteNode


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
    hardware = replace(store.get(connection, MachineRecord, machine_id, lock=True).hardware, inventory=inventory)
    change_machine(connection, machine_id, now_s, hardware=hardware, system_uuid=inventory.uuid[:36], inspected_s=now_s)
    add_macs(connection, machine_id, (nic.mac for nic in inventory.nics), now_s, new_id)


def read_check(connection: Connection, machine_id: str) -> Check:
    """Return its last check; an empty one if it has had none."""
    return store.get(connection, MachineRecord, machine_id).hardware.check or Check()


def change_check(connection: Connection, machine_id: str, change: Callable[[Check], Check]) -> None:
    """Change its last check under the machine's lock. Its task and requests do so at the same time."""
    hardware = store.get(connection, MachineRecord, machine_id, lock=True).hardware
    changed = replace(hardware, check=change(hardware.check or Check()))
    if changed != hardware:
        store.change(connection, MachineRecord, machine_id, hardware=changed)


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


def is_uefi(machine: MachineRecord) -> bool | None:
    """None until it has been inspected."""
    return None if machine.hardware.inventory is None else machine.hardware.inventory.firmware == "uefi"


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
