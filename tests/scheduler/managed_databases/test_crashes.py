"""The controller dies after every change that it makes to a record, the pool, the guest or the store."""

import pytest
import trio

from scheduler.answers.databases import NewUser
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.network.networks import PortRecord, RuleRecord
from scheduler.records.types import ServerRecord, TaskRecord, VolumeRecord
from scheduler.requests import databases as requests
from tests.support.databases import GIB, database_cloud

pytestmark = pytest.mark.slow


class Killer:
    def __init__(self, cloud):
        self.cloud, self.seen, self.change_count = cloud, set(), -1
        self.sqlite = cloud.world.engine.raw_connection().driver_connection

    def state(self):
        cloud, records = self.cloud, self.cloud.world.records
        return repr(
            (
                [(r.id, r.state, r.stage, r.has_data, r.applied_generation) for r in records(DatabaseRecord)],
                [(task.id, task.stage, task.state) for task in records(TaskRecord)],
                [len(records(kind)) for kind in (PortRecord, RuleRecord, ServerRecord, VolumeRecord)],
                [(vm.power, vm.memory_bytes) for vm in cloud.pool.vms.values() if not vm.unfinished],
                [
                    ((g.config or {}).get("digest"), [*g.jobs], g.data and [*g.data.users])
                    for g in cloud.guests.values()
                ],
                [each.description for each in cloud.repositories.buckets.values()],
                cloud.repositories.keys,
            )
        )

    async def step(self, verb, *_):
        before, self.change_count = self.change_count, self.sqlite.total_changes
        if (verb == "guest" or before != self.change_count) and (state := self.state()) not in self.seen:
            self.seen.add(state)
            self.cloud.scope.cancel()
        await trio.lowlevel.checkpoint()

    async def carry_out(self, request):
        """Returns how often the controller has died."""
        cloud, count = self.cloud, 0
        key = (await cloud.ask(request)).record.id
        cloud.scope.cancel()
        with trio.fail_after(200):
            while any(
                r.id == key and r.generation != r.applied_generation for r in cloud.world.records(DatabaseRecord)
            ):
                if cloud.scope.cancel_called:
                    count += 1
                    await cloud.start(step=self.step)
                await trio.sleep(0.5)
        cloud.scope.cancel()
        await cloud.start()
        return count


async def test_create_resize_restore_and_delete_finish_by_themselves(autojump_clock, monkeypatch):
    """Nothing is made twice, and nothing is left."""
    monkeypatch.setattr("scheduler.leases.attempts.HOLD_AFTER", 1000)  # so many deaths would hold the instance
    async with database_cloud() as cloud:
        killer, users = Killer(cloud), (NewUser("ann", "secret"),)
        assert await killer.carry_out(requests.CreateDatabase("shop", "demo", "small", GIB, "app", users=users)) > 10
        guest = cloud.guest(await cloud.show("shop"))
        guest.commit("row")
        assert await killer.carry_out(requests.ResizeDatabase("shop", "demo", "medium", 2 * GIB)) > 5
        assert await killer.carry_out(requests.CreateDatabase("copy", "demo", source="shop")) > 10
        for name in ("shop", "copy"):
            details = await cloud.show(name)
            record, guest = details.record, cloud.guest(details)
            assert (details.is_healthy, record.fault, record.flavor, record.size_bytes) == (True, "", "medium", 2 * GIB)
            assert (guest.values, [*guest.data.users], guest.creation_count) == (["row"], ["ann"], 1)
        guest.commit("last")
        for name in ("shop", "copy"):
            assert await killer.carry_out(requests.DeleteDatabase(name, "demo")) > 5
        assert (cloud.pool.vms, cloud.pool.disks, cloud.repositories.keys) == ({}, {}, {})
        assert cloud.guest(await cloud.create("again", source="copy")).values == ["row", "last"]
