"""The objects of storage policies on the cluster's pages: how many fragments they have, and their room."""

from __future__ import annotations

from proxy.monitoring.health.bodies import LayoutHealth
from proxy.monitoring.health.stored import estimated_total
from ring.layout_plan import home_ids
from ring.layouts import Layout
from ringstead.api.console.cluster.survey import Survey, sentence
from ringstead.api.console.frame.view import Badge, Block, Size, Table


def layout_tables(found: Survey) -> list[Block]:
    """One row for each layout; no table in a cluster without storage policies."""
    table = Table(
        found.verdict.layouts,
        {
            "Policy": lambda one: one.title,
            "State": lambda one: (_state(one), sentence(one.text)),
            "Stored": lambda one: Size(_stored_in(found, one.layout)),
            "Room left": lambda one: Size(one.room.size_bytes) if one.room else "",
        },
        title="Large objects by storage policy",
        empty="",
        name="layout_",
    )
    return [table] if found.verdict.layouts else []


def stored_bytes(found: Survey) -> float:
    """What clients have stored, about: each kind of data on the devices, without its own kind of redundancy."""
    ring = found.rings[-1]  # during a move, the devices of the oldest ring have all data
    held = {disk.device.id: max(0, disk.used_bytes - disk.fragments.size_bytes) for disk in found.disks}
    replicated = estimated_total(ring, ring.table, held, found.unmeasured) / ring.replica_count
    return replicated + sum(_stored_in(found, layout) for layout in found.census.layouts)


def _stored_in(found: Survey, layout: Layout) -> float:
    if not found.unmeasured:
        return found.census.stored_bytes(layout)
    ring = found.rings[-1]
    held = {number: one.size_bytes for (number, of), one in found.census.held.items() if of == layout}
    return estimated_total(ring, home_ids(ring, layout), held, found.unmeasured) * layout.data_count / layout.width


def _state(health: LayoutHealth) -> Badge:
    if health.lost or not health.readable:
        return Badge("lost objects" if health.lost else "unreadable", "bad")
    if health.degraded or health.diverted:
        return Badge("degraded" if health.degraded else "diverted", "warn")
    if health.doubted:
        return Badge("may have lost objects", "warn")
    return Badge("healthy", "good") if health.compared else Badge("unknown", "warn")
