"""What the plans of ring changes say about fragments, with given measurements in the place of a running cluster."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from proxy.monitoring.health.availability import DeviceState
from proxy.monitoring.health.bodies import Census, Held
from ring.layouts import Layout
from ring.ring import Ring
from ringstead.cli import cli
from ringstead.commands.node import changes
from ringstead.commands.now import Now
from ringstead.node.approval import Survey
from ringstead.node.planning import first_ring
from ringstead.node.record import NewDisk, Place, Record
from ringstead.one_machine.layout import DataDirectory, open_directory
from ringstead.rings.move_rules import Conditions
from tests.support.command_line import call

STATES = dict.fromkeys(range(6), DeviceState())
CENSUS = Census(held={(number, Layout(2, 1)): Held(1, 10**9) for number in STATES})
HELD = dict.fromkeys(STATES, 10**9)


@pytest.mark.medium
def test_the_plans_of_a_topology_file_count_the_fragments_of_a_drained_disk(tmp_path: Path, monkeypatch) -> None:
    """The other disk of its zone gets them, and holds about twice as much then."""
    directory = DataDirectory(tmp_path / "data")
    open_directory(directory, {"port": 7355, "zones": 3, "devices_per_zone": 2})
    now = Now((Ring.load(directory.ring_file),), STATES, HELD, CENSUS)
    conditions = Conditions(STATES, fragments=CENSUS.fragment_bytes)
    monkeypatch.setattr("ringstead.commands.ring.plan_commands.cluster_now", lambda *_: now)
    monkeypatch.setattr("ringstead.commands.move_conditions.conditions_of", lambda *_, **__: conditions)
    monkeypatch.setattr("ringstead.commands.cluster.rebalance.held_bytes", lambda _: HELD)
    ring, plan = (
        ["ring", "--file", str(directory.path / "ring.toml")],
        ["rebalance", "plan", "--data", str(directory.path)],
    )
    call(cli, plan)  # makes the builder's files
    assert call(cli, [*ring, "drain", "d0"]).code == 0
    planned, said = json.loads(call(cli, [*plan, "--json"]).out), call(cli, plan).out
    assert 0.9e9 < planned["bytes"] == planned["fragment_bytes"] == planned["into"]["1"] < 1.1e9
    assert "of fragments move" in said
    assert "Then z1d2 is the fullest" in said
    assert "of the stored fragments would move too" in call(cli, [*ring, "plan"]).out


def test_the_plan_of_nodes_shows_the_balancing(tmp_path: Path, capsys) -> None:
    """No partition moves, but fragments do."""
    record = Record(3).with_node(Place("192.0.2.1", 6200, 1, 1), [NewDisk("sd", size) for size in (2, 2, 1, 1, 1, 1)])
    ring = first_ring(record, 6, 1).changed(balanced_groups=False)
    found = Survey(record, (ring,), {}, {}, census=CENSUS, states=STATES, has_format_4=True)
    node = SimpleNamespace(directory=DataDirectory(tmp_path))
    plan = changes._describe(node, found, found.change_to(record.members, balance_groups=True), None)
    changes._print(plan)
    assert 0 < plan["bytes"] == plan["fragment_bytes"]
    assert round(sum(disk["bytes_after"] for disk in plan["disks"])) == sum(HELD.values())
    assert "balances the placement groups" in capsys.readouterr().out
