"""What goes along when a server moves to another pool, and what people are told."""

from __future__ import annotations

from typing import Any

import pytest

from scheduler.lifecycle.servers.server_operations import migrate_server
from scheduler.lifecycle.servers.snapshot_operations import revert_server, snapshot_server
from scheduler.records.types import SnapshotRecord, TaskState
from scheduler.testing.hypervisor_memory import MemoryHypervisor
from tests.scheduler.lifecycle.observed.test_reconcile import in_mock_time
from tests.scheduler.lifecycle.world import World, work_until_closed


def test_snapshots_move_with_their_server(monkeypatch: pytest.MonkeyPatch) -> None:
    """The server goes back to one in its new pool; what the pool says about the move is in the task."""
    migrate = MemoryHypervisor.migrate

    async def telling(*args: Any, **more: Any) -> tuple[str, ...]:
        return (*await migrate(*args, **more), "the next backup is a full one")

    monkeypatch.setattr(MemoryHypervisor, "migrate", telling)

    async def work() -> None:
        world = World(hosts=1)
        hands = await world.hands()
        _, task = world.create("web", zone="r1z1")
        await work_until_closed(hands, world, task)
        _, task, _ = world.ask(lambda transaction: snapshot_server(transaction, "web", "demo", "before"))
        assert (await work_until_closed(hands, world, task)).state is TaskState.DONE
        _, task = world.ask(lambda transaction: migrate_server(transaction, "web", "demo", [], "r1z2"))
        task = await work_until_closed(hands, world, task)
        assert task.state is TaskState.DONE
        assert task.data["notices"] == ["the next backup is a full one"]
        assert [snapshot.pool_id for snapshot in world.records(SnapshotRecord)] == ["p2"]
        assert world.pools["p1"].vms == {}
        assert world.pools["p1"].disks == {}
        _, task = world.ask(lambda transaction: revert_server(transaction, "web", "demo", "before"))
        assert (await work_until_closed(hands, world, task)).state is TaskState.DONE

    in_mock_time(work)
