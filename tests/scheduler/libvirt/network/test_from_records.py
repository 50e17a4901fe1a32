"""From requests to packets: the controller sends its plan to real network agents."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from scheduler.networks.operations import keeper
from scheduler.networks.operations.security_groups import NewRule
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.network.networks import PortRecord, Protection
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.ports import CreatePort
from scheduler.requests.routers import CreateFloatingIp, CreateRouter, DetachFloatingIp, ShowRouter
from scheduler.requests.security_groups import AddRule, CreateSecurityGroup, RemoveRule
from tests.support.model_hosts import ModelHost, model_cloud, model_hosts
from tests.support.network_hosts import SILENCE_S, NetworkHosts, needs_network_hosts
from tests.support.waiting import TIMEOUT_S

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
    await cloud.controller.tools.pools.poll("hosts", fresh=True)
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


async def test_a_floating_address_works_when_its_request_returns(real, tmp_path):
    """Through a router that the hosts have agreed on, on a plain bridge, and within the server's security group."""
    with model_hosts(0) as models:
        models += [ModelHost(each.name, each.address, network_agent=each.agent) for each in real.hosts]
        async with model_cloud(models, tmp_path) as cloud:
            public = NewNetwork("br0", protection=Protection.NONE, external=True)
            await cloud.ask(CreateNetwork("public", "admin", public, NewSubnet("203.0.113.0/24", dhcp_asked=False)))
            subnet = NewSubnet("10.0.0.0/24", dhcp_asked=False)
            await cloud.ask(CreateNetwork("lan", "red", subnet=subnet, usual_on_libvirt=True))
            await cloud.ask(CreateSecurityGroup("web", "red"))
            await cloud.ask(AddRule("web", "red", NewRule(ports=(80, 80))))
            server = await add_guest(cloud, real[1], models[1], "red", "shop")
            server.serve("tcp", 80, 81)
            world = await trio.to_thread.run_sync(real.outsider, "world", "203.0.113.1/24")
            await cloud.ask(CreateRouter("edge", "red", "public", "", "", ("lan",)))
            with trio.fail_after(
                TIMEOUT_S
            ):  # on a slow machine, the hosts agree after the request has given up waiting
                while (await cloud.ask(ShowRouter("edge"))).problem:
                    await trio.sleep(0.1)
            address = (await cloud.ask(CreateFloatingIp("", "red", "public", port=server.port.id))).name

            async def answer(number, **more):
                return await trio.to_thread.run_sync(partial(world.ask, "tcp", address, number, **more))

            assert (await answer(80)).endswith("sees 203.0.113.1")
            assert await answer(81, timeout_s=SILENCE_S) == ""
            await cloud.ask(DetachFloatingIp(address, "red"))
            assert await answer(80, timeout_s=SILENCE_S) == ""
