"""Servers that move to another pool: on the network of the same name there, or not at all."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from scheduler.drivers.hypervisor import NetworkFacts
from scheduler.lifecycle.servers.server_operations import migrate_server
from scheduler.records import store
from scheduler.records.types import PoolRecord, TaskState
from tests.scheduler.lifecycle.observed.test_reconcile import in_mock_time
from tests.scheduler.lifecycle.world import World, work_until_closed


def a_world(there: str, names: Mapping[str, str]) -> World:
    """Pool p1 has a network DMZ, p2 one of this name with the same bridge, and says that it calls networks so."""
    world = World(hosts=1)
    world.pools["p1"].networks["dmz1"] = NetworkFacts("dmz1", "DMZ", "xapi7", frozenset({"p1h1"}))
    world.pools["p2"].networks["dmz2"] = NetworkFacts("dmz2", there, "xapi7", frozenset({"p2h1"}))
    with world.engine.begin() as connection:
        store.change(connection, PoolRecord, "p2", networks=dict(names))
    return world


@pytest.mark.parametrize(
    ("there", "names", "moves"),
    [
        ("DMZ", {}, True),
        ("Backup", {}, False),
        ("Outside", {"DMZ": "Outside"}, True),
        ("Outside", {"LAN": "DMZ"}, False),
    ],
)
def test_a_server_moves_with_its_network(there: str, names: Mapping[str, str], moves: bool) -> None:
    """A bridge of the same name proves nothing; the refusal names the network, and the server stays."""

    async def work() -> None:
        world = a_world(there, names)
        hands = await world.hands()
        _, task = world.create("web", zone="r1z1", network="DMZ")
        assert (await work_until_closed(hands, world, task)).state is TaskState.DONE
        _, task = world.ask(lambda transaction: migrate_server(transaction, "web", "demo", [], "r1z2"))
        task = await work_until_closed(hands, world, task)
        [vm] = [vm for pool in world.pools.values() for vm in pool.vms.values()]
        assert vm.networks == (("dmz2",) if moves else ("dmz1",))
        assert task.state is (TaskState.DONE if moves else TaskState.FAILED)
        assert moves or "'DMZ'" in task.error

    in_mock_time(work)


@pytest.mark.parametrize(("names", "moves"), [({}, False), ({"DMZ": "dmz2"}, True)])
def test_two_networks_of_one_name(names: Mapping[str, str], moves: bool) -> None:
    """None is guessed: the refusal names both, and an operator says which is meant."""

    async def work() -> None:
        world = a_world("DMZ", names)
        world.pools["p2"].networks["other"] = NetworkFacts("other", "DMZ", "xapi8", frozenset({"p2h1"}))
        hands = await world.hands()
        _, task = world.create("web", zone="r1z1", network="DMZ")
        assert (await work_until_closed(hands, world, task)).state is TaskState.DONE
        _, task = world.ask(lambda transaction: migrate_server(transaction, "web", "demo", [], "r1z2"))
        task = await work_until_closed(hands, world, task)
        [vm] = [vm for pool in world.pools.values() for vm in pool.vms.values()]
        assert vm.networks == (("dmz2",) if moves else ("dmz1",))
        assert moves or "(dmz2, other)" in task.error

    in_mock_time(work)


def test_a_server_is_made_on_a_network_of_another_name() -> None:
    """One name stands for the networks of all pools, whatever each calls its own."""

    async def work() -> None:
        world = a_world("Outside", {"DMZ": "Outside"})
        hands = await world.hands()
        _, task = world.create("web", zone="r1z2", network="DMZ")
        assert (await work_until_closed(hands, world, task)).state is TaskState.DONE
        assert [vm.networks for vm in world.pools["p2"].vms.values()] == [("dmz2",)]

    in_mock_time(work)
