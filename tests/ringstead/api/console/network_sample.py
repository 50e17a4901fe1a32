"""A project with networks, a router, a load balancer and servers, on libvirt hosts that are models."""

from __future__ import annotations

import queue
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from scheduler.drivers.fabric import BalancerStatus
from scheduler.drivers.hypervisor import PowerState
from scheduler.networks.balancers.wanted import MonitorSettings, NewListener, NewMember, NewMonitor, NewPool, Vip
from scheduler.networks.operations import keeper
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.network.networks import PortRecord
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests import balancers, networks, ports, routers
from tests.ringstead.api.support import PASSWORD, ServedApi, served_api
from tests.support.model_hosts import ModelHosts, model_cloud, model_hosts
from tests.support.waiting import TIMEOUT_S


@dataclass
class Sample:
    """The first host runs all routers and load balancers. Members at the addresses in `down` fail their checks."""

    api: ServedApi
    hosts: ModelHosts
    down: set[str] = field(default_factory=set)

    async def ask(self, request: Any) -> Any:
        """As an administrator."""
        return await self.api.cloud.ask(request)

    async def tell_hosts(self) -> None:
        """And hear what they report."""
        await self.api.cloud.controller.refresher.poll(fresh=True)
        await keeper.apply_for(self.api.cloud.controller.tools)

    async def add_network(self, name: str, cidr: str) -> None:
        """An overlay of the project `demo`, with a subnet of the same name."""
        await self.ask(networks.CreateProjectNetwork(name, "demo", NewSubnet(cidr)))

    async def add_server(self, name: str, *on: str, shown: str | None = None, stopped: bool = False, **port) -> None:
        """With a port on each of these networks. Its id is its name."""
        made = [await self.ask(ports.CreatePort(name, "demo", network, **port)) for network in on]
        state = ServerState.STOPPED if stopped else ServerState.ACTIVE
        server = ServerRecord(name, name, "demo", state, 512, 1, 0, "", "", 0.0, pool_id="hosts", host_id="h1")

        def record(connection):
            store.add(connection, replace(server, display_name=shown))
            for position, each in enumerate(made):
                store.change(connection, PortRecord, each.id, server_id=name, position=position)

        self.hosts[0].add_guest(name, PowerState.HALTED if stopped else PowerState.RUNNING)
        await self.api.cloud.controller.tools.database.transact(record)

    async def add_site(self) -> None:
        """The router `edge` between `public` and `lan`, and the servers web-1 and web-2 on `lan`."""
        await self.ask(networks.CreateNetwork("public", "ops", NewNetwork(external=True), NewSubnet("203.0.113.0/24")))
        await self.add_network("lan", "10.0.0.0/24")
        await self.ask(routers.CreateRouter("edge", "demo", "public", "", "", ("lan",)))
        for name in ("web-1", "web-2"):
            await self.add_server(name, "lan")
        await self.tell_hosts()

    async def add_shop(self) -> None:
        """Also a load balancer with one member down, a bastion with a floating address, and databases."""
        await self.add_site()
        await self.add_network("data", "10.0.1.0/24")
        await self.ask(routers.AddRouterSubnet("edge", "demo", "data"))
        for name, on in {"web-3": "lan", "bastion": "lan", "db-1": "data", "db-2": "data"}.items():
            await self.add_server(name, on)
        await self.add_server("reports", "data", stopped=True)
        await self.tell_hosts()
        members = tuple(NewMember(server=f"web-{number}") for number in (1, 2, 3))
        listener = NewListener(80, "HTTP", NewPool("", members, NewMonitor("", MonitorSettings(path="/health"))))
        shop = await self.ask(balancers.CreateBalancer("shop", "demo", Vip("lan"), (listener,)))
        self.down.add("10.0.0.5")  # web-3
        await self.ask(routers.CreateFloatingIp("", "demo", "public", port=shop.port_id))
        await self.ask(routers.CreateFloatingIp("", "demo", "public", port="bastion"))


@asynccontextmanager
async def served_sample(folder: Path) -> AsyncIterator[Sample]:
    """Still empty."""
    with model_hosts(2) as hosts:
        first, apply, down = hosts[0], hosts[0]._apply, set()

        def running_all(change):
            status, plan = apply(change), first.plan
            checked = {
                key: BalancerStatus({one.id: one.address not in down for pool in each.pools for one in pool.members})
                for key, each in plan.balancers.items()
            }
            return replace(status, active=(*plan.routers, *plan.balancers), balancers=checked)

        first._apply = running_all
        async with served_api(folder, make_cloud=partial(model_cloud, hosts)) as api:
            yield Sample(api, hosts, down)


@contextmanager
def sample_for_browser(
    folder: Path, fill: Callable[[Any], Awaitable], served=served_sample
) -> Iterator[SimpleNamespace]:
    """What a `Tab` needs of a cluster. It is served in a thread, because Playwright has an event loop of its own."""
    started, ended = queue.Queue(), threading.Event()

    async def serve() -> None:
        async with served(folder) as sample:
            await sample.api.backend.identity.add_user("demo", "ada", password=PASSWORD, admin=True)
            await fill(sample)
            started.put(sample.api.url)
            await trio.to_thread.run_sync(ended.wait)

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    try:
        yield SimpleNamespace(
            api_url=started.get(timeout=TIMEOUT_S), credentials={"ST_USER": "demo:ada", "ST_KEY": PASSWORD}
        )
    finally:
        ended.set()
        thread.join()
