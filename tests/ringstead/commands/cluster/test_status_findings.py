"""The first line of `ringstead status` when nodes wait for approval or services hang."""

from __future__ import annotations

from proxy.monitoring.health.availability import DeviceState
from proxy.monitoring.health.verdict import HealthVerdict, Level, judge
from ring.ring import Ring
from ringstead.health.findings import of_held_tasks, of_pending, of_pools_down
from ringstead.node.pending import pending_changes
from ringstead.node.planning import first_ring, plan_change
from ringstead.node.record import NewDisk, Place, Record
from ringstead.processes.findings import of_silent, with_findings
from ringstead.processes.liveness import SilentService

DISK = NewDisk("sdb", 100.0)


def nodes(count: int) -> Record:
    """A record of nodes with one disk each."""
    record = Record(3)
    for number in range(1, count + 1):
        record = record.with_node(Place(f"192.0.2.{number}", 6200, 1, number), [DISK])
    return record


def verdict_on(ring: Ring, down: int = -1) -> HealthVerdict:
    """With all devices up but one."""
    return judge([ring], {device.id: DeviceState() for device in ring.disks if device.id != down})


def first_line(record: Record, ring: Ring) -> tuple[Level, str]:
    """The verdict with what waits for approval."""
    pending, verdict = pending_changes(record, ring), verdict_on(ring)
    verdict, _ = with_findings(verdict, [of_pending(pending, verdict)] if pending else [])
    return verdict.level, str(verdict)


def test_joined_nodes_that_would_add_copies_count_as_missing_copies() -> None:
    """So `--strict` fails until the operator approves, and no longer."""
    ring, record = first_ring(nodes(1), 6, 1), nodes(3)
    assert first_line(nodes(1), ring) == (Level.WELL, "all data has 1 copy")
    assert first_line(record, ring) == (
        Level.FEWER_COPIES,
        "1 of 3 copies: n2 (192.0.2.2) and n3 (192.0.2.3) hold no data yet; run `ringstead node apply`",
    )
    change = plan_change(record.members, 3, [ring])
    assert change is not None
    assert pending_changes(change.approved(record), ring) is None


def test_a_new_disk_in_a_cluster_with_all_copies_needs_attention_only() -> None:
    """No copy is missing."""
    record = nodes(3)
    assert first_line(record.with_disks(record.members[0], [DISK]), first_ring(record, 6, 1)) == (
        Level.ATTENTION,
        "all data has 3 copies, but sdb-3 of n1 holds no data yet; run `ringstead node apply`",
    )


def test_a_silent_proxy_comes_first_and_hides_nothing() -> None:
    """What the devices' verdict said becomes the second line, and lesser findings follow."""
    before = verdict_on(first_ring(nodes(3), 6, 1), down=2)
    daemons = of_silent(SilentService("daemons", 7), is_proxy=False)
    proxy = of_silent(SilentService("proxy-2", 8, "n2 (192.0.2.2)"), is_proxy=True)
    verdict, others = with_findings(before, [daemons, proxy])
    assert (verdict.level, others) == (Level.FAILING, [daemons])
    assert str(verdict).startswith("some requests hang: proxy-2 (process 8) on n2 (192.0.2.2) does not answer; run")
    assert verdict.detail == f"{before}; {before.detail}"
    assert with_findings(before, [daemons]) == (before, [daemons])


def test_held_tasks_name_the_commands_that_end_them() -> None:
    """They need the operator although all data is well."""
    verdict, _ = with_findings(verdict_on(first_ring(nodes(3), 6, 1)), [of_held_tasks(2)])
    assert verdict.level == Level.ATTENTION
    assert str(verdict).startswith(
        "all data has 3 copies, but 2 tasks are held, because they may have run already, or killed controllers; see"
    )


def test_pools_that_are_down_are_named() -> None:
    """One pool with its reason, several by name."""
    assert str(of_pools_down({"east": "pool east: cannot connect"})) == (
        "pool east does not answer (cannot connect); check its master and the network to it, and see `ringstead pool list`"
    )
    assert of_pools_down({"west": "?", "east": "?"}).text == "pools east and west do not answer"
