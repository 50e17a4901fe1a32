"""What pools hold, as room for servers and disks."""

from __future__ import annotations

import pytest

from scheduler.drivers.hypervisor import DiskFacts, PoolInventory, SrFacts
from scheduler.lifecycle.pools import PoolLink, srs_of
from scheduler.placement.resources import Sr
from scheduler.records.types import PoolRecord, SrRecord
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from scheduler.testing.pool_memory import MemoryPool

GIB = 1 << 30


def sr_with(*disks: DiskFacts, kind: str = "nfs", ratio: float = 1.0) -> Sr:
    """An SR of 1000 GiB with these disks, as placement sees it."""
    facts = SrFacts("sr", "storage", kind, True, 1000 * GIB, 10 * GIB, 0, frozenset({"h"}))
    inventory = PoolInventory("p", "p", "", (), (facts,), (), disks, ())
    record = PoolRecord("p", "p", "", "", "off", 1, 1, 0.0)
    link = PoolLink(record, MemoryHypervisor(MemoryPool("p")), inventory, "")
    [found] = srs_of(link, {"sr": SrRecord("sr", "p", 70000, "storage", "sr")}, ratio)
    return found


def test_snapshots_count_with_what_they_take() -> None:
    """Five backups of a disk of 400 GiB are some bytes; a disk that is written to counts with its size."""
    snapshots = [
        DiskFacts(f"s{number}", "sr", "", 400 * GIB, used_bytes=GIB, frozen=True, copy_of="d") for number in range(5)
    ]
    theirs = DiskFacts("t", "sr", "", 100 * GIB, used_bytes=GIB)
    ours = DiskFacts("d", "sr", "", 400 * GIB, disk_id="d", used_bytes=GIB)
    assert sr_with(*snapshots, theirs, ours).limit_bytes == (1000 - 5 - 100) * GIB


@pytest.mark.parametrize(("kind", "limit"), [("nfs", 2500), ("lvm", 1000)])
def test_thin_storage_is_given_out_more_than_once(kind: str, limit: int) -> None:
    """As often as the ratio says; storage that reserves all bytes at once only once."""
    assert sr_with(kind=kind, ratio=2.5).limit_bytes == limit * GIB
