"""From requests to packets: the controller sends its plan to real network agents."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from scheduler.lifecycle.networking import keeper
from scheduler.lifecycle.networking.security_groups import NewRule
from scheduler.lifecycle.networking.subnets import NewSubnet
from scheduler.records import store
from scheduler.records.networks import PortRecord
from scheduler.service.networks import CreateNetwork
from scheduler.service.ports import CreatePort
from scheduler.service.security_groups import AddRule, CreateSecurityGroup, RemoveRule
from tests.support.model_hosts import ModelHost, model_cloud, model_hosts
from tests.support.network_hosts import SILENCE_S, NetworkHosts, needs_network_hosts

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_network_hosts]


@pytest.fixture
def real():
    with NetworkHosts(2) as made:
        yield made


async def add_guest(cloud, host, model, project, name):
    """On the project's network `lan`, in its group `web`."""
    port = await cloud.ask(CreatePort("", project, "lan", security_groups=("web",)))
    await cloud.controller.read(lambda connection: store.change(connection, PortRecord, port.id, server_id=name))
    model.add_guest(name)
    await cloud.controller.tools.pools.look("hosts", fresh=True)
    await keeper.apply_for(cloud.controller.tools, [name])
    network = next(filter(None, (call.change.changed.networks.get(port.network_id) for call in model.changes[::-1])))
    return await trio.to_thread.run_sync(host.guest, network, port.id)


async def test_a_rule_is_in_force_when_its_request_returns(real, tmp_path):
    """Two projects have the same addresses on their overlays, and a rule of one opens nothing for the other."""
    with model_hosts(0) as models:
        models += [ModelHost(each.name, each.address, network_agent=each.agent) for each in real.hosts]
        async with model_cloud(models, tmp_path) as cloud:
            clients, addresses = {}, set()
            for project in ("red", "blue"):
                made = await cloud.ask(
                    CreateNetwork(
                        "lan", project, subnet=NewSubnet("10.0.0.0/24", dhcp_asked=False), usual_on_libvirt=True
                    )
                )
                assert made.record.mtu == 1450
                await cloud.ask(CreateSecurityGroup("web", project))
                clients[project] = await add_guest(cloud, real[0], models[0], project, f"{project}-client")
                server = await add_guest(cloud, real[1], models[1], project, f"{project}-server")
                server.name = project
                server.serve("tcp", 80)
                addresses |= {*server.port.addresses}
            [address] = addresses

            async def answer(project, **more):
                return await trio.to_thread.run_sync(partial(clients[project].ask, "tcp", address, 80, **more))

            assert await answer("red", timeout_s=SILENCE_S) == ""
            rule = await cloud.ask(AddRule("web", "red", NewRule(ports=(80, 80))))
            assert (await answer("red")).startswith("red sees")
            assert await answer("blue", timeout_s=SILENCE_S) == ""
            await cloud.ask(RemoveRule("web", "red", rule.record.id))
            assert await answer("red", timeout_s=SILENCE_S) == ""
        statuses = [await trio.to_thread.run_sync(each.status) for each in real.hosts]
    assert {(each.serial, each.digest) for each in statuses} == {
        (models[0].changes[-1].serial, models[0].changes[-1].digest)
    }
