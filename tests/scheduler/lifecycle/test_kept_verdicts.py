"""A large ring is not judged again for growth alone."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st

from scheduler.drivers.hypervisor import AttachedDisk, DiskFacts, HostFacts, PoolInventory, PowerState, SrFacts, VmFacts
from scheduler.drivers.replication import RING, CopyFacts, CopyState, Replication
from scheduler.pools.safety.growth import KEEP_S, LARGE_DISK_COUNT, keeps_verdict
from scheduler.pools.safety.pool import PoolDisks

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


def test_hosts_may_disagree_about_the_sum_of_the_disks() -> None:
    """Each report would otherwise void the verdict. A storage's problem does."""
    ring = SrFacts("ring", "ring", RING, True, 9, 0, 5, frozenset())
    before = replace(POOL, srs=(ring,))
    assert keeps_verdict(before, replace(POOL, srs=(replace(ring, virtual_bytes=6),)), 0.0)
    assert not keeps_verdict(before, replace(POOL, srs=(replace(ring, problems=("away",)),)), 0.0)


def test_any_other_change_is_judged_at_once() -> None:
    """Also a copy that has become full by its growth."""
    assert not keeps_verdict(POOL, with_copy(state=CopyState.AWAY), 0.0)
    assert not keeps_verdict(POOL, with_copy(is_full=True), 0.0)
    assert not keeps_verdict(POOL, replace(POOL, hosts=(replace(HOST, live=False),)), 0.0)
    assert not keeps_verdict(POOL, replace(POOL, disks=(*DISKS, replace(DISKS[0], uuid="new"))), 0.0)


HOSTS = [(HOST, replace(HOST, uuid="other", name="other", live=live)) for live in (True, True, True, False)]
SRS = tuple(
    SrFacts(name, name, kind, kind == RING, 9, 0, 0, frozenset({"host"}))
    for name, kind in (("ring", RING), ("store", "dir"))
)


def disk_choices(name: str) -> st.SearchStrategy:
    copies = (COPY, replace(COPY, used_bytes=5), replace(COPY, state=CopyState.AWAY))
    disks = [DiskFacts(name, "ring", name, 9, disk_id=name, replication=Replication(name, (each,))) for each in copies]
    return st.sampled_from([(), *((each,) for each in disks)])


VMS = [
    (
        VmFacts(
            "vm", "vm", PowerState.RUNNING, host, 1, 1, "web", disks=tuple(AttachedDisk(n, n, True, n) for n in names)
        ),
    )
    for host in ("host", "other")
    for names in ("a", "ab")
]
INVENTORIES = st.builds(
    lambda hosts, a, b, vms: replace(POOL, hosts=hosts, srs=SRS, disks=(*a, *b), vms=vms),
    st.sampled_from(HOSTS),
    disk_choices("a"),
    disk_choices("b"),
    st.sampled_from([(), *VMS]),
)


@given(st.lists(INVENTORIES, min_size=2, max_size=6))
def test_verdicts_that_are_taken_over_equal_new_ones(inventories) -> None:
    def verdicts(pool):
        return pool.of_disk("a"), pool.of_disk("b"), pool.of_server("web")

    kept = None
    for inventory in inventories:
        kept = PoolDisks(inventory, "", kept)
        assert verdicts(kept) == verdicts(PoolDisks(inventory))
