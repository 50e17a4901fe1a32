"""The watcher looks only at what has changed, and at all that belongs to it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import DiskFacts, HostFacts, PoolInventory, PowerState, VmFacts
from scheduler.lifecycle.observed.attention import Comparison, narrowed
from scheduler.lifecycle.observed.recorded import Records
from scheduler.records.types import ServerRecord, ServerState, VolumeRecord, VolumeState

NAMES = ("a", "b", "c")
HOSTS = tuple(HostFacts(f"host-{name}", name, name, 1, 1, 0, 1, enabled=True, live=True) for name in NAMES)
SERVERS = tuple(
    ServerRecord(name, name, "demo", ServerState.ACTIVE, 1, 1, 1, f"root-{name}", "tiny", 0.0, host_id=f"host-{name}")
    for name in NAMES
)
VOLUMES = tuple(
    VolumeRecord(f"data-{name}", name, "demo", VolumeState.IN_USE, size_bytes=1, created_s=0.0, server_id=name)
    for name in NAMES
)
VMS = tuple(VmFacts(name, name, PowerState.RUNNING, f"host-{name}", 1, 1, server_id=name) for name in NAMES)
DISKS = (
    *(DiskFacts(f"root-{name}", "sr", name, 1, f"root-{name}", server_id=name) for name in NAMES),
    *(DiskFacts(f"data-{name}", "sr", name, 1, f"data-{name}") for name in NAMES),
)
POOL = PoolInventory("pool", "pool", "", HOSTS, (), (), DISKS, VMS)
RECORDS = Records(SERVERS, VOLUMES, (), (), frozenset())
BEFORE = Comparison(RECORDS, {"pool": POOL})


def looked_at(records: Records = RECORDS, pool: PoolInventory = POOL, *, left_open: str = "") -> str:
    """The names of the servers that are compared. Each comes with its VM, its volume and both disks."""
    part = narrowed(Comparison(records, {"pool": pool}), BEFORE, {left_open})
    names = [each.name for each in part.records.servers]
    assert [each.name for each in part.records.volumes] == names
    assert {each.name for each in part.pools["pool"].vms} <= set(names)
    assert [each.name for each in part.pools["pool"].disks] == names * 2
    return "".join(names)


def test_nothing_is_compared_while_nothing_changes() -> None:
    """Except what the last poll has left open."""
    assert looked_at() == ""
    assert looked_at(left_open="data-b") == "b"


@pytest.mark.parametrize(
    ("records", "pool"),
    [
        (replace(RECORDS, servers=(replace(SERVERS[0], state=ServerState.STOPPED), *SERVERS[1:])), POOL),
        (replace(RECORDS, volumes=(replace(VOLUMES[0], sr_id="other"), *VOLUMES[1:])), POOL),
        (replace(RECORDS, busy=frozenset({"data-a"})), POOL),
        (RECORDS, replace(POOL, vms=VMS[1:])),
        (RECORDS, replace(POOL, disks=(replace(DISKS[0], sr="other"), *DISKS[1:]))),
        (RECORDS, replace(POOL, disks=(*DISKS[:3], replace(DISKS[3], sr="other"), *DISKS[4:]))),
    ],
)
def test_a_change_brings_up_its_server(records: Records, pool: PoolInventory) -> None:
    """Whether it is in a record, a task, a VM or a disk."""
    assert looked_at(records, pool) == "a"


@pytest.mark.parametrize("change", [{"live": False}, {"fenced": True}, {"booted_s": 5.0}])
def test_a_change_of_a_host_brings_up_all(change: dict) -> None:
    """Servers of other hosts may wait for its servers."""
    assert looked_at(pool=replace(POOL, hosts=(replace(HOSTS[0], **change), *HOSTS[1:]))) == "abc"
