"""What the devices say of themselves, as states to judge by."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Final

import trio

from proxy.monitoring.health.availability import DOWN, DeviceState
from proxy.store.replicas.cluster import Cluster, Replica
from storage_node.wire.operations import FoundStatistics, GetStatistics, Statistics, Status
from storage_node.wire.remembered import FIRST, is_replacement

ASK_TIMEOUT_S: Final = 5.0


async def ask_statistics(cluster: Cluster, timeout_s: float = ASK_TIMEOUT_S) -> dict[int, Statistics | None]:
    """The figures of all devices of the rings in force, by id, asked at once; None for one that does not answer.

    They travel over the connections that requests use, so a device that is called up is one that requests reach.
    """
    found: dict[int, Statistics | None] = {}

    async def ask(number: int, replica: Replica) -> None:
        answer = await replica.client.call(GetStatistics(), timeout_s=timeout_s)
        statistics = found[number] = answer.statistics if isinstance(answer, FoundStatistics) else None
        if statistics is not None:
            replica.client.note_state(statistics)

    async with trio.open_nursery() as nursery:
        for number, replica in cluster.replicas.items():
            nursery.start_soon(ask, number, replica)
    return found


def states_of(cluster: Cluster, statistics: dict[int, Statistics | None]) -> dict[int, DeviceState]:
    """The states to judge by."""
    return {
        number: _state_of(figures, cluster.replicas.get(number), cluster.all_local)
        for number, figures in statistics.items()
    }


def up_in(states: Mapping[int, DeviceState]) -> set[int]:
    """The ids of the devices that answer."""
    return {number for number, state in states.items() if state.up}


def is_readable(replica: Replica | None) -> bool:
    """Whether the device's files can be read here, also while its process is dead."""
    return (
        replica is not None
        and replica.reader is not None
        and replica.reader.read(GetStatistics()).status == Status.FOUND
    )


def _state_of(figures: Statistics | None, replica: Replica | None, all_local: bool) -> DeviceState:
    if figures is None:
        if not all_local or replica is None or replica.reader is None or not is_readable(replica):
            return DOWN
        return DeviceState(
            up=False, readable=True, filling=replica.reader.filling, replacement=replica.reader.replacement
        )
    return DeviceState(
        fenced=figures.fenced,
        full=figures.full,
        filling=bool(figures.filling),
        replacement=is_replacement(figures.filling),
        first_filling=figures.filling.startswith(FIRST),
        total_bytes=figures.total_bytes,
        free_bytes=figures.free_bytes,
        disk=_disk_of(replica),
    )


def _disk_of(replica: Replica | None) -> str:
    """What devices of this machine that share a file system have in common; empty for those of others."""
    if replica is None or replica.path is None:
        return ""
    try:
        return str(os.stat(replica.path).st_dev)
    except OSError:
        return ""
