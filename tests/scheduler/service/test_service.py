"""The cloud service: whoever asks, `may` decides first; and each failure has its kind."""

from __future__ import annotations

import dataclasses
import importlib
import pkgutil
import typing
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
from sqlalchemy import select
from trio.testing import MockClock

import scheduler.requests
from scheduler.answers.pools import NetworkDetails
from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.servers.import_operations import NewImport
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.placement.claim import Quota
from scheduler.records.types import ServerRecord
from scheduler.requests import pools, servers, tasks, volumes
from scheduler.requests.base import InProject, Request, Resource
from scheduler.service.service import Caller, CloudService, handlers, handles
from scheduler.sql.metadata import METADATA
from tests.scheduler.lifecycle.world import GIB, World

ADMIN = Caller("root", admin=True)
ANN, BOB = Caller("ann", "demo"), Caller("bob", "other")


def requests_in(kind: type[Request[Any]]) -> list[type[Request[Any]]]:
    """Everything that the service can be asked for."""
    return [
        found for each in kind.__subclasses__() for found in ([each] if each is not InProject else requests_in(each))
    ]


MODULES = [
    importlib.import_module(f"scheduler.requests.{each.name}")
    for each in pkgutil.iter_modules(scheduler.requests.__path__)
]
HANDLERS = handlers()
REQUESTS = sorted(requests_in(Request), key=lambda kind: kind.__name__)
SAMPLES: dict[Any, Any] = {
    NewServer: NewServer("web", "demo", "small", "debian"),
    NewImport: NewImport("web", "demo"),
    PowerAction: PowerAction.START,
    str: "web",
    int: 1,
    float: 1.0,
}


def sample(kind: type[Request[Any]]) -> Request[Any]:
    """A request with a value in each field that needs one."""
    types = typing.get_type_hints(kind)
    needed = [field for field in dataclasses.fields(kind) if field.default is dataclasses.MISSING]
    return kind(**{field.name: SAMPLES.get(types[field.name], {}) for field in needed})


def test_every_request_has_one_handler_and_its_own_name() -> None:
    """The handler is annotated with its request's class, and a second one is refused."""
    assert len({kind.__name__ for kind in REQUESTS}) == len(REQUESTS)
    for kind in REQUESTS:
        assert next(iter(typing.get_type_hints(HANDLERS[kind]).values())) is kind
        with pytest.raises(AssertionError, match="has two handlers"):
            handles(kind)(HANDLERS[kind])


class Untouched:
    """Fails whoever uses it."""

    def __getattr__(self, name: str) -> Any:
        raise AssertionError(f"{name} was used before `may` had allowed it")


@pytest.mark.parametrize("kind", REQUESTS)
async def test_every_operation_asks_first(kind: type[Request[Any]]) -> None:
    """Before it touches anything; and a refusal is `forbidden`."""
    asked: list[tuple[Caller, str, Resource]] = []
    nothing: Any = Untouched()
    cloud = CloudService(nothing, nothing, nothing, nothing, lambda *question: bool(asked.append(question)))
    with pytest.raises(ServiceError) as refused:
        await cloud.ask(ANN, sample(kind))
    assert refused.value.kind is ErrorKind.FORBIDDEN
    assert asked == [(ANN, kind.action, sample(kind).resource)]


def test_operations_are_told_apart_by_their_actions() -> None:
    """Each has one of its own, that names the kind of resource, and stands in a module of the service."""
    actions = [kind.action for kind in REQUESTS]
    assert len(set(actions)) == len(actions) >= 48
    assert all(action.count(".") == 1 for action in actions)
    assert {kind.__module__ for kind in REQUESTS} <= {module.__name__ for module in MODULES}


def run(world: World, work: Callable[[Any], Awaitable[None]], may: Any = lambda *question: True) -> None:
    """`work` with the service over a controller that runs."""

    async def main() -> None:
        controller = world.controller()
        async with trio.open_nursery() as nursery:
            await nursery.start(controller.run)
            await work(world.service(controller, may))
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


def of_own_project(caller: Caller, action: str, resource: Resource) -> bool:
    """Admins may do everything, others what they like in their project, and they may see what belongs to none."""
    looks = action.endswith((".list", ".show")) and resource.kind in ("image", "flavor", "zone")
    return caller.admin or resource.project == caller.project or looks


def test_what_is_refused_changes_nothing() -> None:
    """Whatever is asked by somebody who may only look: records, claims and pools stay as they are."""
    world = World()

    def state() -> Any:
        with world.engine.begin() as connection:
            rows = {table.name: connection.execute(select(table)).all() for table in METADATA.sorted_tables}
        return rows, list(world.claims.all()), {name: dict(pool.vms) for name, pool in world.pools.items()}

    async def work(cloud: CloudService) -> None:
        await cloud.ask(ADMIN, servers.CreateServer(NewServer("web", "demo", "small", "debian")))
        await trio.sleep(30)
        before = state()
        for kind in REQUESTS:
            with pytest.raises(ServiceError, match="bob may not") as refused:
                await cloud.ask(BOB, sample(kind))
            assert refused.value.kind is ErrorKind.FORBIDDEN
        await trio.sleep(30)
        assert state() == before

    run(world, work, lambda caller, action, resource: caller.admin)


def test_callers_see_their_own() -> None:
    """Lists, and what is asked for by name or id, show nothing of another project. Hosts and foreign VMs are nobody's."""

    async def work(cloud: CloudService) -> None:
        number = str(uuid.UUID(int=1))
        for caller, server_id in ((ANN, number), (BOB, "")):
            wanted = NewServer("web", caller.project, "small", "debian", id=server_id)
            await cloud.ask(caller, servers.CreateServer(wanted))
            await cloud.ask(caller, volumes.CreateVolume("data", caller.project, GIB))
        assert len(await cloud.ask(ADMIN, servers.ListServers())) == 2
        for caller in (ANN, BOB):
            [server] = await cloud.ask(caller, servers.ListServers(caller.project))
            [volume] = await cloud.ask(caller, volumes.ListVolumes(caller.project))
            assert server.record.project == volume.record.project == caller.project
            assert {task.project for task in await cloud.ask(caller, tasks.ListTasks(True, caller.project))} == {
                caller.project
            }
        for request, kind in (
            (servers.ListServers(), ErrorKind.FORBIDDEN),
            (servers.ShowServer(number), ErrorKind.FORBIDDEN),
            (servers.AdoptServer("taken", "other", "web"), ErrorKind.FORBIDDEN),
            (volumes.AdoptVolume("taken", "other", "data"), ErrorKind.FORBIDDEN),
            (servers.MigrateServer("web", "other", "p1h1"), ErrorKind.FORBIDDEN),
            (servers.ShowServer(number, "demo"), ErrorKind.FORBIDDEN),
            (servers.ShowServer(number, "other"), ErrorKind.NOT_FOUND),
            (tasks.WaitForTask(1, project="other"), ErrorKind.NOT_FOUND),
            (volumes.AttachVolume("data", "other", number), ErrorKind.NOT_FOUND),
            (servers.CreateServer(NewServer("mine", "other", "small", "debian", id=number)), ErrorKind.CONFLICT),
        ):
            with pytest.raises(ServiceError) as refused:
                await cloud.ask(BOB, request)
            assert refused.value.kind is kind

    run(World(), work, of_own_project)


def test_each_failure_has_its_kind() -> None:
    """What is not there, in the way, too much, nowhere to be put, being worked on, nonsense or away can be told apart."""
    world = World()
    world.claims.set_quota("poor", Quota(servers=0))

    def new(name: str, project: str = "demo", **more: Any) -> servers.CreateServer:
        return servers.CreateServer(NewServer(name, project, "small", "debian", **more))

    async def work(cloud: CloudService) -> None:
        await cloud.ask(ADMIN, new("web"))
        await trio.sleep(30)
        await cloud.ask(ADMIN, volumes.CreateVolume("data", "demo", GIB))
        await trio.sleep(30)
        for request, kind in (
            (servers.DeleteServer("none", "demo"), ErrorKind.NOT_FOUND),
            (new("web"), ErrorKind.CONFLICT),
            (servers.SwitchServer("web", "demo", PowerAction.START), ErrorKind.CONFLICT),
            (new("more", "poor"), ErrorKind.QUOTA),
            (new("gpu", required_traits=("gpu",)), ErrorKind.CAPACITY),
            (volumes.ExtendVolume("data", "demo", 500 * GIB), ErrorKind.CAPACITY),
            (new("web/1"), ErrorKind.INVALID),
            (pools.AddPool("p3", "memory", "root", "root"), ErrorKind.INVALID),
        ):
            with pytest.raises(ServiceError) as failed:
                await cloud.ask(ADMIN, request)
            assert failed.value.kind is kind, request
        await cloud.ask(ADMIN, servers.SnapshotServer("web", "demo", "first"))
        with pytest.raises(ServiceError, match="server web is busy") as failed:
            await cloud.ask(ADMIN, servers.SnapshotServer("web", "demo", "second"))
        assert failed.value.kind is ErrorKind.BUSY
        assert [server.name for server in world.records(ServerRecord)] == ["web"]

    run(world, work)


def test_what_changes_something_names_its_project() -> None:
    """A request that leaves it out would reach into every project; it cannot be made."""
    with pytest.raises(ServiceError, match=r"server\.delete needs a project"):
        servers.DeleteServer("web", "")


def test_networks_by_the_names_that_servers_can_ask_for() -> None:
    """Each with the pools and zones that have it, also where a pool calls it otherwise."""

    world = World()

    async def work(cloud: CloudService) -> None:
        await cloud.ask(ADMIN, pools.SetPool("p2", {"DMZ": "lan"}))
        assert await cloud.ask(ADMIN, pools.ListPoolNetworks()) == (
            NetworkDetails("DMZ", ("p2",), ("r1z2",)),
            NetworkDetails("lan", ("p1", "p2"), ("r1z1", "r1z2")),
        )
        [uuid_there] = world.pools["p2"].networks
        await cloud.ask(ADMIN, pools.SetPool("p2", {"DMZ": uuid_there}))
        assert (await cloud.ask(ADMIN, pools.ListPoolNetworks()))[0] == NetworkDetails("DMZ", ("p2",), ("r1z2",))

    run(world, work)


def test_a_server_whose_vm_another_tool_removed() -> None:
    """The list says so within seconds, and no longer once the VM is back."""
    world = World()

    async def work(cloud: CloudService) -> None:
        async def shown() -> list[str]:
            await trio.sleep(10)
            return [server.silence for server in await cloud.ask(ADMIN, servers.ListServers())]

        await cloud.ask(ADMIN, servers.CreateServer(NewServer("web", "demo", "small", "debian")))
        assert await shown() == [""]
        vms = world.pools[world.server("web").pool_id].vms
        key, vm = vms.popitem()
        assert await shown() == ["VM missing"]
        vms[key] = vm
        assert await shown() == [""]

    run(world, work)


def test_a_server_behind_a_silent_host() -> None:
    """The list says that its host is dead, or its pool down, instead of only that it runs."""
    world = World()

    async def work(cloud: CloudService) -> None:
        async def silence() -> str:
            await trio.sleep(10)
            [server] = await cloud.ask(ADMIN, servers.ListServers())
            assert server == (await cloud.ask(ADMIN, servers.ShowServer("web", "demo")))[0]
            return server.silence

        await cloud.ask(ADMIN, servers.CreateServer(NewServer("web", "demo", "small", "debian")))
        assert await silence() == ""
        server = world.server("web")
        pool = world.pools[server.pool_id]
        pool.kill_host(server.host_id)
        assert await silence() == "dead"
        pool.reachable = False
        assert await silence() == "pool down"

    run(world, work)
