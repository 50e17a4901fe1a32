"""The flavors that a new cloud starts with.

Scripts that set up a cluster of nodes create flavors of their own, often with the same names. So there a default flavor
gives way to a new one of its name, unless it was changed or a server has it. Its fixed id marks it.
"""

from __future__ import annotations

from typing import Final

from sqlalchemy import Connection

from scheduler.lifecycle.ring_upkeep.settings import encrypt_by_default
from scheduler.networks import nodes
from scheduler.pools.storage_choice import AUTOMATIC, read_default, write_default
from scheduler.records import store
from scheduler.records.types import FlavorRecord, PoolRecord, ServerRecord

DEFAULT_FLAVORS: Final = (
    FlavorRecord("582ca6d9-26eb-4883-9183-6ad2b192fb2b", "tiny", 256, 1, 1 << 30),
    FlavorRecord("552c2be6-0264-4971-ad95-4d0cee5fdb40", "small", 1024, 1, 10 << 30),
    FlavorRecord("c808a767-d986-42b8-9628-3c5bb181a916", "medium", 4096, 2, 20 << 30),
    FlavorRecord("92973e54-1adf-4586-9d6c-255c0e255655", "large", 8192, 4, 40 << 30),
)


def is_new_cloud(connection: Connection) -> bool:
    """Tell whether the cloud has neither a pool nor a flavor."""
    return not store.count_of(connection, PoolRecord) and not store.count_of(connection, FlavorRecord)


def add_to_new_cloud(connection: Connection) -> None:
    """Set up a new cloud: add the default flavors, prefer the ring as storage, encrypt it, and restrict the nodes' ports.

    It does nothing if the cloud has a pool or a flavor.
    """
    store.lock_name(connection, "default flavors")
    if is_new_cloud(connection):
        for flavor in DEFAULT_FLAVORS:
            store.add(connection, flavor)
        write_default(connection, read_default(connection) or AUTOMATIC)
        encrypt_by_default(connection)
        nodes.write(connection, nodes.PortPolicy(True, nodes.read_policy(connection).allowed))


def give_way(connection: Connection, name: str) -> None:
    """Remove the default flavor of this name if it is unchanged and unused, in the transaction that creates another."""
    for flavor in store.matching(connection, FlavorRecord, name, lock=True):
        if (
            flavor in DEFAULT_FLAVORS
            and flavor.name == name
            and not store.count_of(connection, ServerRecord, flavor=name)
        ):
            store.remove(connection, FlavorRecord, flavor.id)
