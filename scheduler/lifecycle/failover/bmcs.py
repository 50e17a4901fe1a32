"""Who holds a BMC's record. A node's BMC is recorded once: under its machine's id, or else under its host's."""

from __future__ import annotations

from dataclasses import replace

from sqlalchemy import Connection

from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.drivers.table import is_own_nodes
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.machines import MachineRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import HostRecord, PoolRecord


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


def note_power_off(connection: Connection, host: HostRecord) -> None:
    """Record that the host's machine is off, if it has a machine."""
    if (holder_id := bmc_holder(connection, host)) != host.id:
        store.change(connection, MachineRecord, holder_id, power="off")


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
    """Record a BMC and seal its password.

    Raises RequestError for another's BMC, which would cut the wrong power, and then confirm it.
    """
    if owner := other_holder(connection, holder_id, login.address):
        raise RequestError(f"{login.address} is the BMC of {store.NOUNS[type(owner)]} {owner.name}")
    store.remove(connection, BmcRecord, holder_id)
    store.add(connection, record := BmcRecord(holder_id, str(login.address), login.user, login.verify, after_s))
    secrets.seal_bmc(connection, holder_id, login.password)
    return record


def move_bmc(connection: Connection, secrets: PoolSecrets, from_id: str, to_id: str, name: str) -> None:
    """Move a BMC's record between a host and its machine.

    A login that the new holder has stays, but it gets the time for fencing.
    """
    if (bmc := store.find(connection, BmcRecord, from_id)) is None:
        return
    if not store.change(connection, BmcRecord, to_id, fence_after_s=bmc.fence_after_s):
        store.add(connection, replace(bmc, id=to_id))
        secrets.copy_bmc(connection, from_id, to_id, name)
    store.remove(connection, BmcRecord, from_id)
    secrets.forget_bmc(connection, from_id)
