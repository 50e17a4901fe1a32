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
from scheduler.records.infrastructure.machines import Check, MachinePortRecord, MachineRecord, NodeSetup
from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.tasks.machine_services import ClusterNode


def find_machine(connection: Connection, name: str, *, lock: bool = False) -> MachineRecord:
    """Return the machine with this name or id. Raises NoSuchRecord and AmbiguousName."""
    return store.named(connection, MachineRecord, name, lock=lock)


def change_machine(connection: Connection, machine_id: str, now_s: float, **changes: Any) -> None:
    """Change fields of a machine's record, and note the time of the change."""
    stamps = {"updated_s": now_s}
    if "state" in changes:
        stamps["state_changed_s"] = now_s
    store.change(connection, MachineRecord, machine_id, **changes, **stamps)


def add_macs(
    connection: Connection, machine_id: str, macs: Iterable[str], now_s: float, new_id: Callable[[], str]
) -> None:
    """Give a machine a port for each of these MACs that is valid, and that no machine has yet."""
    for mac in filter(is_mac, macs):
        if not store.count_of(connection, MachinePortRecord, mac=mac):
            store.add(connection, MachinePortRecord(new_id(), machine_id, mac, now_s))


def record_inventory(
    connection: Connection, machine_id: str, inventory: Inventory, now_s: float, new_id: Callable[[], str]
) -> None:
    """Store an installer's inventory as the machine's hardware, with its UUID and the MACs of its NICs."""
    machine = store.get(connection, MachineRecord, machine_id, lock=True)
    hardware = replace(machine.hardware, inventory=inventory)
    change_machine(connection, machine_id, now_s, hardware=hardware, system_uuid=inventory.uuid[:36], inspected_s=now_s)
    add_macs(connection, machine_id, (nic.mac for nic in inventory.nics), now_s, new_id)


def read_check(connection: Connection, machine_id: str) -> Check:
    """Return the report of the machine's last `machine check`; an empty one if it has had none."""
    return store.get(connection, MachineRecord, machine_id).hardware.check or Check()


def change_check(connection: Connection, machine_id: str, change: Callable[[Check], Check]) -> None:
    """Change the report of the machine's last check, under its lock: its task and requests do so at the same time."""
    hardware = store.get(connection, MachineRecord, machine_id, lock=True).hardware
    changed = replace(hardware, check=change(hardware.check or Check()))
    if changed != hardware:
        store.change(connection, MachineRecord, machine_id, hardware=changed)


def node_of(machine: MachineRecord, nodes: Sequence[ClusterNode]) -> ClusterNode | None:
    """Return the node that the machine is, if any. After a join that has failed late, that is the one at its address."""
    for node in nodes:
        if node.name == machine.node:
            return node
    setup = machine.setup
    if setup.is_invited:
        for node in nodes:
            if node.address == ip_of(setup) and node.name != setup.replaces:
                return node
    return None


def ip_of(setup: NodeSetup) -> str:
    """Return the setup's address without its prefix length."""
    return setup.address.partition("/")[0]


def release_address(connection: Connection, machine_id: str, address: str, now_s: float) -> None:
    """Clear the invitation of each other machine that was once invited at this address.

    The node at this address is now this machine, so `node_of` must no longer take it for one of them.
    """
    for other in store.all_of(connection, MachineRecord):
        if other.id != machine_id and other.setup.is_invited and ip_of(other.setup) == address:
            change_machine(connection, other.id, now_s, setup=replace(other.setup, is_invited=False))


def is_uefi(machine: MachineRecord) -> bool | None:
    """Tell whether the machine boots with UEFI. None until it has been inspected."""
    inventory = machine.hardware.inventory
    return None if inventory is None else inventory.firmware == "uefi"


def login_of(connection: Connection, secrets: PoolSecrets, machine: MachineRecord) -> BmcLogin | None:
    """Return the login of the machine's BMC, with its password. None without a BMC. Raises SecretUnreadable."""
    bmc = store.find(connection, BmcRecord, machine.id)
    if bmc is None:
        return None
    try:
        password = secrets.open_bmc(connection, machine.id, machine.name)
    except SecretUnreadable:
        advice = f"run `ringstead machine set {machine.name} --bmc-password`"
        raise SecretUnreadable(f"the BMC's password cannot be read; {advice}") from None
    return BmcLogin(BmcAddress.parse(bmc.url), bmc.user, password, bmc.verify)
