"""Which nodes get a controller, and when failover is automatic."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from ringstead.node.controllers.assignment import FILE_NAME, Assignment, Peer
from ringstead.node.controllers.choice import WITH_HOSTS, ControllerEntry, Controllers
from ringstead.node.planning import first_ring
from ringstead.node.record import NewDisk, Place, Record
from ringstead.node.settings import settings_of
from ringstead.node.state import Node

PINNED, RUNS, FREE = ControllerEntry(runs=True, pinned=True), ControllerEntry(runs=True), ControllerEntry()


def cluster(*zones: int) -> Record:
    record = Record(3)
    for number, zone in enumerate(zones, 1):
        record = record.with_node(Place(f"192.0.2.{number}", 6200, 1, zone), [NewDisk("a", 1), NewDisk("b", 1)])
    return record


def stored(*entries: ControllerEntry, policy: str = "automatic") -> Controllers:
    return Controllers.loads(Controllers(policy, dict(enumerate(entries, 1))).dumps())


@pytest.mark.parametrize(
    ("zones", "entries", "chosen"),
    [
        ((1, 2, 3), (PINNED, FREE, FREE), {1, 2, 3}),
        ((1, 2, 3, 4), (PINNED, FREE, RUNS, RUNS), {1, 3, 4}),
        ((1, 1, 2, 3), (PINNED, RUNS, RUNS, FREE), {1, 3, 4}),
        ((1, 1, 1, 1), (PINNED, FREE, FREE, FREE), {1, 2, 3}),
        ((1, 2, 3, 3), (PINNED, ControllerEntry(willing=False), FREE, FREE), {1, 3, 4}),
        ((1, 2, 3), (PINNED, FREE), {1, 2}),
        ((1, 1, 1, 1), (PINNED,) * 4, {1, 2, 3, 4}),
    ],
)
def test_three_controllers_are_spread_over_zones(zones, entries, chosen) -> None:
    """They move only for a new zone; node.toml is respected, and a node without an entry is never chosen."""
    assert {one.number for one in stored(*entries).chosen(cluster(*zones).members)} == chosen


def test_another_node_follows_one_that_leaves() -> None:
    """The entry of a former member counts for nothing."""
    members = cluster(1, 2, 3, 1).without(1).members
    assert {one.number for one in stored(PINNED, RUNS, RUNS, FREE).chosen(members)} == {2, 3, 4}


def test_only_new_clusters_with_hosts_get_standbys_unasked() -> None:
    """And none does beside PostgreSQL, where a standby would start with an empty database."""
    members = cluster(1, 2).members
    assert stored(PINNED, FREE, policy=WITH_HOSTS).is_managed(members, has_hosts=True)
    assert not stored(PINNED, FREE, policy=WITH_HOSTS).is_managed(members, has_hosts=False)
    assert not stored(PINNED, FREE, policy="").is_managed(members, has_hosts=True)
    assert not stored(replace(PINNED, obstacle="uses PostgreSQL"), FREE).is_managed(members, has_hosts=True)


@pytest.mark.parametrize(
    ("zones", "policy", "configured", "mode"),
    [
        ((1,), WITH_HOSTS, "", "manual"),
        ((1, 2), "automatic", "", "manual"),
        ((1, 2, 3), WITH_HOSTS, "", "automatic"),
        ((1, 2, 3), WITH_HOSTS, "manual", "manual"),
        ((1, 2, 3), "automatic", "manual", "automatic"),
        ((1, 2, 3), "manual", "automatic", "manual"),
    ],
)
def test_failover_is_automatic_from_three_nodes_on(zones, policy, configured, mode) -> None:
    """node.toml overrides the default, and the command overrides node.toml."""
    assert Controllers(policy).failover(first_ring(cluster(*zones), 4, 1), configured) == mode


def test_settings_that_differ_between_controllers_are_named() -> None:
    """Nodes without a controller do not count."""
    entries = (replace(PINNED, settings={"a": "1", "b": "2"}), replace(RUNS, settings={"a": "1"}), FREE)
    assert stored(*entries).differing_settings(cluster(1, 2, 3).members) == ["b"]


def test_a_node_follows_its_last_assignment(tmp_path: Path) -> None:
    """Unless its node.toml rules a standby out, or the file is damaged. Release 0.3 can still read that node.toml."""

    def node(**document: object) -> Node:
        settings = settings_of(tmp_path / "node.toml", {"state_dir": str(tmp_path), **document})
        return Node(settings, cluster(1).members[0], Assignment.read(tmp_path))

    Assignment(True, "automatic", (Peer("n2", "192.0.2.2", 6200),)).write(tmp_path)
    assert (node().runs_controller, node().controller().failover) == (True, "automatic")
    assert "standby_controller" not in node().settings.render()
    assert not node(standby_controller=False).runs_controller
    assert not node(controller={"failover": "off"}).runs_controller
    (tmp_path / FILE_NAME).write_text("{")
    assert not node().runs_controller
