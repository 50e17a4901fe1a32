"""How a node command reaches the cluster and its record."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ringstead.commands.access import open_store, run_command
from ringstead.control_data.stored_database import StoredDatabase
from ringstead.errors import RingsteadError, UsageError
from ringstead.node.approval import Survey, take_survey
from ringstead.node.launch import become_owner
from ringstead.node.location import node_file
from ringstead.node.record import Member, Record
from ringstead.node.registry import Registry
from ringstead.node.run import left_text
from ringstead.node.state import Node
from ringstead.settings.cluster_key import cluster_keys

T = TypeVar("T")


def this_node(*, stay_root: bool = False) -> Node:
    """This machine's node. Raises RingsteadError if there is none."""
    node = Node.load(node_file())
    if node.left_file.exists():
        raise UsageError(left_text(node))
    if not stay_root:
        become_owner(node)
    return node


def connected(node: Node, work: Callable[[Registry, Cluster], Awaitable[T]]) -> T:
    """Do something with the running cluster. Raises RingsteadError."""

    async def run() -> T:
        async with open_store(node.proxy()) as store:
            return await work(Registry(store), store.cluster)

    return run_command(run)


def change_record(node: Node, change: Callable[[Record], Record]) -> Record:
    """Store a change. Raises RingsteadError."""
    return connected(node, lambda registry, _: registry.change(change))


def takes_classes(node: Node) -> bool:
    """See `Registry.takes_classes`. Raises RingsteadError."""

    async def ask(registry: Registry, _: Cluster) -> bool:
        return registry.takes_classes()

    return connected(node, ask)


def has_active_controller(node: Node, member: Member) -> bool:
    """Whether `member` was the last to copy the scheduler's database to the store; False if that can't be read."""
    key = cluster_keys(node.directory.key_file)
    try:
        head = connected(node, lambda _, cluster: StoredDatabase(ObjectStore(cluster), key).head())
    except RingsteadError:
        return False
    return head is not None and head.holder.endswith(f" on {member.place.address}")


def survey(node: Node, *, removing: bool = False) -> Survey:
    """Ask every node and device. `removing`: see `take_survey`. Raises RingsteadError."""
    return connected(
        node, lambda registry, cluster: take_survey(registry, cluster, node.directory.key_file, removing=removing)
    )
