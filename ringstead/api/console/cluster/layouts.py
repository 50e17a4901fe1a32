"""The objects of storage policies on the cluster's pages: how many fragments they have, and their room."""

from __future__ import annotations

from proxy.monitoring.health.bodies import LayoutHealth
from ringstead.api.console.cluster.survey import Survey, sentence
from ringstead.api.console.frame.view import Badge, Block, Size, Table


def layout_tables(found: Survey) -> list[Block]:
    """One row for each layout; no table in a cluster without storage policies."""
    table = Table(
        found.verdict.layouts,
        {
            "Policy": lambda one: one.title,
            "State": lambda one: (_state(one), sentence(one.text)),
            "Stored": lambda one: Size(found.census.stored_bytes(one.layout)),
            "Room left": lambda one: Size(one.room.size_bytes) if one.room else "",
        },
        title="Large objects by storage policy",
        empty="",
        name="layout_",
    )
    return [table] if found.verdict.layouts else []


def stored_bytes(found: Survey) -> float:
    """What clients have stored, about: each kind of data on the devices, without its own kind of redundancy."""
    replicated = sum(max(0, disk.used_bytes - disk.fragments.size_bytes) for disk in found.disks)
    return replicated / found.rings[0].replica_count + sum(map(found.census.stored_bytes, found.census.layouts))


def _state(health: LayoutHealth) -> Badge:
    if health.lost or not health.readable:
        return Badge("lost objects" if health.lost else "unreadable", "bad")
    if health.degraded or health.diverted:
        return Badge("degraded" if health.degraded else "diverted", "warn")
    return Badge("well", "good")
