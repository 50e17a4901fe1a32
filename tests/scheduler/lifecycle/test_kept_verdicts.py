"""A large ring is not judged again for growth alone."""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.hypervisor import DiskFacts, HostFacts, PoolInventory
from scheduler.drivers.replication import CopyFacts, CopyState, Replication
from scheduler.pools.safety.growth import KEEP_S, LARGE_DISK_COUNT, keeps_verdict

COPY = CopyFacts("store", CopyState.CURRENT)
HOST = HostFacts("host", "host", "host", 1, 1, 0, 1, enabled=True, live=True)
DISKS = tuple(
    DiskFacts(str(n), "ring", "disk", 9, replication=Replication("", (COPY,))) for n in range(LARGE_DISK_COUNT)
)
POOL = PoolInventory("pool", "pool", "", (HOST,), (), (), DISKS, ())


def with_copy(**changes: object) -> PoolInventory:
    disk = replace(DISKS[0], used_bytes=5, replication=Replication("", (replace(COPY, **changes),)))
    return replace(POOL, disks=(disk, *DISKS[1:]))


def test_growth_keeps_a_large_ring_s_verdict_for_a_while() -> None:
    """A small ring is cheap to judge, and always is."""
    grown = with_copy(used_bytes=5)
    assert keeps_verdict(POOL, grown, KEEP_S - 1)
    assert not keeps_verdict(POOL, grown, KEEP_S)
    assert not keeps_verdict(replace(POOL, disks=DISKS[:9]), replace(POOL, disks=grown.disks[:9]), 0.0)


def test_any_other_change_is_judged_at_once() -> None:
    """Also a copy that has become full by its growth."""
    assert not keeps_verdict(POOL, with_copy(state=CopyState.AWAY), 0.0)
    assert not keeps_verdict(POOL, with_copy(is_full=True), 0.0)
    assert not keeps_verdict(POOL, replace(POOL, hosts=(replace(HOST, live=False),)), 0.0)
    assert not keeps_verdict(POOL, replace(POOL, disks=(*DISKS, replace(DISKS[0], uuid="new"))), 0.0)
