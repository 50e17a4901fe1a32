"""How a node command reaches the cluster and its record."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from proxy.store.replicas.cluster import Cluster
from ringstead.commands.access import open_store, run_command
from ringstead.errors import UsageError
from ringstead.node.approval import Survey, take_survey
from ringstead.node.launch import become_owner
from ringstead.node.location import node_file
from ringstead.node.record import Record
from ringstead.node.registry import Registry
from ringstead.node.run import left_text
from ringstead.node.state import Node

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


def survey(node: Node) -> Survey:
    """Ask every node and device. Raises RingsteadError."""
    return connected(node, lambda registry, cluster: take_survey(registry, cluster, node.directory.key_file))
