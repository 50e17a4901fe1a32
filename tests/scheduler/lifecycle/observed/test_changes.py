"""What others do to servers: the records follow within two polls. After a power failure servers return in their order."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio

from scheduler.drivers.hypervisor import PowerAction, PowerState
from scheduler.lifecycle.observed import repair
from scheduler.lifecycle.observed.refresh import Refresher
from scheduler.lifecycle.observed.watch import REBOOT_S, Watcher
from scheduler.lifecycle.servers.server_operations import power, set_server
from scheduler.lifecycle.servers.snapshot_operations import revert_server, snapshot_server
from scheduler.lifecycle.volumes.volume_operations import attach_volume, create_volume, detach_volume
from scheduler.records.types import HostRecord, ServerState, TaskRecord, TaskState
from scheduler.tasks.executor import Executor, ExecutorSettings
from tests.scheduler.lifecycle.invariants import check_settled
from tests.scheduler.lifecycle.observed.test_reconcile import in_mock_time, vm_of
from tests.scheduler.lifecycle.world import GIB, World


class Controller:
    """A controller that looks at the pools when it is told to."""

    def __init__(self, world: World) -> None:
        self.tools, chooser = world.tools()
        self._refresher = Refresher(self.tools.database, self.tools.claims, self.tools.pools, chooser)
        self._watcher = Watcher(self.tools)
        self.executor = Executor(self.tools, "one", ExecutorSettings())

    async def poll(self, times: int = 2) -> None:
        """Some looks, two seconds apart."""
        for _ in range(times):
            await self._refresher.poll()
            await self._watcher.poll()
            await trio.sleep(2)


async def running(world: World, *names: str) -> Controller:
    """Servers that run, and a controller that has seen them."""
    controller = Controller(world)
    await controller.poll(1)
    for name in names:
        world.create(name)
    await controller.executor.run_until_idle()
    await controller.poll()
    return controller


def switch_off(world: World, name: str) -> None:
    """The guest shuts down, or its host loses power."""
    pool, uuid = vm_of(world, name)
    world.pools[pool].vms[uuid] = replace(world.pools[pool].vms[uuid], power=PowerState.HALTED, host="")


@pytest.mark.parametrize(("restart", "state"), [("after-failure", ServerState.STOPPED), ("always", ServerState.ACTIVE)])
def test_a_guest_that_shuts_down(restart: str, state: ServerState) -> None:
    """It is shown as stopped, and stays so unless it is to run always."""

    async def work() -> None:
        world = World()
        controller = await running(world, "web")
        world.ask(lambda transaction: set_server(transaction, "web", "demo", restart, None))
        await controller.poll()
        switch_off(world, "web")
        await controller.poll()
        assert world.server("web").state is ServerState.STOPPED
        await controller.executor.run_until_idle()
        assert world.server("web").state is state
        check_settled(world)

    in_mock_time(work)


def test_a_server_that_another_tool_moved() -> None:
    """It is shown on its new host, and claims its room there."""

    async def work() -> None:
        world = World()
        controller = await running(world, "web")
        pool, uuid = vm_of(world, "web")
        vm = world.pools[pool].vms[uuid]
        other = next(host for host in world.pools[pool].hosts if host != vm.host)
        world.pools[pool].vms[uuid] = replace(vm, host=other)
        await controller.poll()
        assert world.server("web").host_id == other
        assert await repair.compare(controller.tools, pause_s=0.1) == []
        check_settled(world)

    in_mock_time(work)


def test_a_server_that_another_tool_moved_to_another_pool() -> None:
    """Its volume and its snapshot are with it: the volume claims its room there, and both can be used."""

    async def work() -> None:
        world = World()
        controller = await running(world, "web")
        world.ask(lambda transaction: create_volume(transaction, "data", "demo", GIB, near="web"))
        await controller.executor.run_until_idle()
        world.ask(lambda transaction: attach_volume(transaction, "data", "demo", "web"))
        await controller.executor.run_until_idle()
        world.ask(lambda transaction: snapshot_server(transaction, "web", "demo", "kept"))
        await controller.executor.run_until_idle()
        await controller.poll()
        pool, _ = vm_of(world, "web")
        source, target = world.pools[pool], next(each for name, each in world.pools.items() if name != pool)
        for disk in source.disks.values():
            target.disks[disk.uuid] = replace(disk, sr=f"{target.uuid}-shared")
        for vm in source.vms.values():
            target.vms[vm.uuid] = replace(vm, host=vm.host and next(iter(target.hosts)))
        source.disks.clear()
        source.vms.clear()
        await controller.poll(4)
        assert world.volume("data").pool_id == world.server("web").pool_id == target.uuid
        assert await repair.compare(controller.tools, pause_s=0.1) == []
        world.ask(lambda transaction: detach_volume(transaction, "data", "demo"))
        await controller.executor.run_until_idle()
        world.ask(lambda transaction: revert_server(transaction, "web", "demo", "kept"))
        await controller.executor.run_until_idle()
        assert {task.state for task in world.records(TaskRecord)} == {TaskState.DONE}
        check_settled(world)

    in_mock_time(work)


def test_a_disk_that_another_tool_moved_to_another_hosts_own_storage() -> None:
    """Its server, which is off, starts on that host."""

    async def work() -> None:
        world = World()
        controller = await running(world, "web")
        world.ask(lambda transaction: power(transaction, "web", "demo", PowerAction.CUT))
        await controller.executor.run_until_idle()
        pool = world.pools[world.server("web").pool_id]
        other = next(host for host in pool.hosts if host != world.server("web").host_id)
        [disk] = pool.disks.values()
        pool.disks[disk.uuid] = replace(disk, sr=f"{other}-local")
        await controller.poll()
        assert world.server("web").host_id == other
        assert await repair.compare(controller.tools, pause_s=0.1) == []
        world.ask(lambda transaction: power(transaction, "web", "demo", PowerAction.START))
        await controller.executor.run_until_idle()
        assert next(iter(pool.vms.values())).host == other
        check_settled(world)

    in_mock_time(work)


def test_after_a_power_failure_servers_return_in_order() -> None:
    """Those that ran, the lowest number first; not those that are not to, nor one that was off."""

    async def work() -> None:
        world = World(hosts=1, zones=1)
        controller = await running(world, "db", "web", "old", "off")
        orders = {"web": ("after-failure", 2), "db": ("after-failure", 1), "old": ("never", 0)}
        for name, (restart, order) in orders.items():
            world.ask(
                lambda transaction, name=name, restart=restart, order=order: set_server(
                    transaction, name, "demo", restart, order
                )
            )
        switch_off(world, "off")
        await controller.poll()
        host = world.pools["p1"].hosts["p1h1"]
        world.pools["p1"].hosts["p1h1"] = replace(host, booted_s=1000.0)
        await controller.poll(1)
        [record] = world.records(HostRecord)
        assert record.booted_s == 1000.0
        for name in ("web", "db", "old"):
            switch_off(world, name)
        world.pools["p1"].hosts["p1h1"] = replace(host, booted_s=2000.0)
        controller = Controller(world)  # it lost power as well
        await controller.poll()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(controller.executor.run)
            await controller.poll(5)
            nursery.cancel_scope.cancel()
        states = {name: world.server(name).state.value for name in ("db", "web", "old", "off")}
        assert states == {"db": "active", "web": "active", "old": "stopped", "off": "stopped"}
        ended = {task.subject: task.finished_s for task in world.records(TaskRecord) if task.kind == "restart"}
        assert list(ended) == sorted(ended, key=ended.__getitem__)
        assert ended[world.server("db").id] <= ended[world.server("web").id]
        await controller.poll(int(REBOOT_S))
        assert world.records(HostRecord)[0].booted_s == 2000.0
        switch_off(world, "web")
        await controller.poll()
        assert world.server("web").state is ServerState.STOPPED
        check_settled(world)

    in_mock_time(work)
