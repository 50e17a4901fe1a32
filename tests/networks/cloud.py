"""A controller whose hosts have real network agents, and whose servers are namespaces."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from unittest.mock import patch

import trio

from ringstead.api.core.rights import may
from scheduler.libvirt.calls.networks import ApplyPlan, Identity
from scheduler.libvirt.wire import Agent
from scheduler.networks.operations import keeper
from scheduler.networks.operations.fabric import fabric_status
from scheduler.networks.ports import WantedAddress
from scheduler.records import store
from scheduler.records.network.networks import PortRecord
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.ports import CreatePort, TraceConnection
from scheduler.service.service import Caller
from tests.scheduler.served import ServedCloud
from tests.support.model_hosts import ModelHost, ModelHosts, model_cloud
from tests.support.network_hosts import LEASE_KEY, Guest, NetworkHosts
from tests.support.waiting import TIMEOUT_S


class PacketCloud:
    """Only the compute agents are models."""

    def __init__(self, hosts: NetworkHosts, models: ModelHosts, served: ServedCloud) -> None:
        self.hosts, self.models, self.served = hosts, models, served
        self.tools = served.controller.tools
        self.ask = served.ask

    async def add_server(self, name: str, project: str, network: str, host: int, *addresses: str, **port) -> Guest:
        """It runs, with one port of the same name."""
        wanted = tuple(WantedAddress(address=each) for each in addresses)
        record = await self.ask(CreatePort(name, project, network, wanted, **port))
        model = self.models[host]
        server = ServerRecord(
            name, name, project, ServerState.ACTIVE, 1, 1, 0, "", "", 0.0, pool_id="hosts", host_id=model.name
        )

        def record_server(connection):
            store.add(connection, server)
            store.change(connection, PortRecord, record.id, server_id=name)

        model.add_guest(name)
        await self.tools.database.transact(record_server)
        await keeper.apply_for(self.tools)
        plug = partial(self.hosts[host].guest, model.plan.networks[record.network_id], record.id)
        guest = await trio.to_thread.run_sync(plug)
        guest.name = name
        return guest

    async def settle(self) -> None:
        """Until every host has the plan, and every router and load balancer runs."""
        with trio.fail_after(TIMEOUT_S):
            while True:
                await keeper.apply_for(self.tools)
                status, plan = fabric_status(self.tools.pools), self.models[0].plan
                all_run = {*plan.routers, *plan.balancers} <= status.active.keys()
                if all_run and not status.problems and all(model.plan == plan for model in self.models):
                    return
                await trio.sleep(0.1)

    async def trace(self, server: str, project: str, target: str, protocol: str = "", *, admin: bool = False):
        """As a member of the project, or as an administrator."""
        request = TraceConnection(server, target, project, protocol)
        return await self.served.service.ask(Caller("someone", project, admin), request)


@asynccontextmanager
async def packet_cloud(hosts: NetworkHosts, folder: Path) -> AsyncIterator[PacketCloud]:
    """`hosts` have no plan yet."""
    models, real_call = ModelHosts(ModelHost(host.name, host.address) for host in hosts.hosts), Agent.call
    behind = {model.name: (model, host.agent) for model, host in zip(models, hosts.hosts, strict=True)}

    async def call(agent: Agent, call, *_):
        model, network_agent = behind[agent.name]
        if agent is not network_agent and not isinstance(call, ApplyPlan):
            return await model.answer(call)
        if isinstance(call, ApplyPlan):
            call = replace(call, identity=Identity(model.name, LEASE_KEY))
        answer = await real_call(network_agent, call)
        if isinstance(call, ApplyPlan) and call.change is not None and answer.accepted:
            model.plan = call.change.applied_to(type(model.plan)() if call.whole else model.plan)
        return answer

    with patch.object(Agent, "call", call):
        async with model_cloud(models, folder, may) as served:
            yield PacketCloud(hosts, models, served)
