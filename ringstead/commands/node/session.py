"""How a node command reaches the cluster and its record."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from proxy.monitoring.health.asking import ask_statistics
from proxy.store.replicas.cluster import Cluster
from ring.ring import Ring
from ringstead.commands.access import open_store, run_command
from ringstead.errors import UsageError
from ringstead.node.launch import become_owner
from ringstead.node.location import node_file
from ringstead.node.protocol import Report, ask_reports
from ringstead.node.record import Record
from ringstead.node.registry import Registry
from ringstead.node.run import left_text
from ringstead.node.state import Node
from storage_node.wire.operations import Statistics

T = TypeVar("T")


@dataclass(frozen=True)
class Survey:
    """The cluster at one moment."""

    record: Record
    rings: tuple[Ring, ...]
    devices: dict[int, Statistics | None]
    """By id, for all devices of the rings in force; None where one does not answer."""
    reports: dict[int, Report]
    """By number, for the members that answer."""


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

    async def look(registry: Registry, cluster: Cluster) -> Survey:
        record = await registry.read()
        reports = await ask_reports(record.members, node.directory.key_file)
        return Survey(record, cluster.rings, await ask_statistics(cluster), reports)

    return connected(node, look)
