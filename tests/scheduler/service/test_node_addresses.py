"""Nodes' addresses are not given out, and the operator chooses which of their ports guests reach."""

from dataclasses import replace
from functools import partial

import pytest
import trio

from scheduler.drivers.notes import MemoryNotes
from scheduler.errors import ServiceError
from scheduler.lifecycle.health.cloud import cloud_health
from scheduler.lifecycle.health.facts import read_facts
from scheduler.lifecycle.servers.default_flavors import add_to_new_cloud
from scheduler.networks import nodes
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records.network.networks import Protection
from scheduler.records.schema import open_database, sqlite_url
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.ports import SetNodePorts, ShowNodePorts
from scheduler.requests.routers import CreateFloatingIp, CreateRouter, DeleteFloatingIp
from tests.support.model_hosts import model_cloud, model_hosts

SETTLE_S = 30
"""On the mock clock: long enough for every host to be polled."""
PUBLIC = NewNetwork("br0", protection=Protection.NONE, external=True)


@pytest.fixture
def hosts():
    with model_hosts(2) as made:
        made.pool = partial(made.pool, MemoryNotes())  # they survive a controller, as in the database
        yield made


async def concerns(cloud, kind):
    facts = await read_facts(cloud.controller.tools, cloud.controller.servers)
    return [each.text for each in cloud_health(facts, (), {}).concerns if each.kind == kind]


@pytest.mark.medium
async def test_a_hosts_addresses_are_not_given_out(hosts, tmp_path, autojump_clock):
    """Also while it is silent. An overlay may use them, and a later conflict is reported until it ends."""
    hosts[0].status = replace(hosts[0].status, addresses=("192.0.2.3",))
    async with model_cloud(hosts, tmp_path) as cloud:
        await trio.sleep(SETTLE_S)
        await cloud.ask(CreateNetwork("public", "admin", PUBLIC, NewSubnet("192.0.2.0/24", dhcp_asked=False)))
        assert (await cloud.ask(CreateFloatingIp("", "red", "public"))).name == "192.0.2.4"
        await cloud.ask(CreateNetwork("lan", "red", subnet=NewSubnet("192.0.2.0/24"), usual_on_libvirt=True))
        await cloud.ask(CreateRouter("edge", "red", "", "", "", ("lan",)))
        hosts[1].status = replace(hosts[1].status, addresses=("192.0.2.4",))
        await trio.sleep(SETTLE_S)
        assert await concerns(cloud, "address-conflict") == [
            "192.0.2.4 belongs to h2, but a floating IP of project red also has it on network public"
        ]
        await cloud.ask(DeleteFloatingIp("192.0.2.4", "red"))
        assert await concerns(cloud, "address-conflict") == []
    hosts[0].is_silent = True
    async with model_cloud(hosts, tmp_path) as cloud:
        await trio.sleep(SETTLE_S)
        for address in ("192.0.2.2", "192.0.2.3", "192.0.2.4"):
            with pytest.raises(ServiceError, match="cluster's own machines"):
                await cloud.ask(CreateFloatingIp(address, "red", "public"))


@pytest.mark.medium
async def test_an_existing_cloud_opts_in(hosts, tmp_path, autojump_clock):
    """Bad ports change nothing. A host that drops the filter is reported, and gets it after its upgrade."""
    async with model_cloud(hosts, tmp_path) as cloud:
        await cloud.controller.add_default_flavors()
        await trio.sleep(SETTLE_S)
        for text in ("0", "9-8", "65536", "53/icmp", ""):
            with pytest.raises(ServiceError, match="is not a port"):
                await cloud.ask(SetNodePorts(True, (text,)))
        assert not (await cloud.ask(ShowNodePorts())).policy.restricted
        assert hosts[0].plan.cluster.node_filter is None
        await cloud.ask(SetNodePorts(True, ("53/udp", "22")))
        hosts[1].status = replace(hosts[1].status, has_node_filter=None)
        await cloud.ask(SetNodePorts(revoke_ports=("22/tcp",)))
        wanted = hosts[0].plan.cluster.node_filter
        assert (wanted.addresses, *map(str, wanted.open_ports)) == (("192.0.2.1", "192.0.2.2"), "53/udp")
        assert await concerns(cloud, "node-ports") == ["routers on host h2 let guests reach all ports of the nodes"]
        with pytest.raises(ServiceError, match="upgrade these hosts first: h2"):
            await cloud.ask(SetNodePorts(True))
        hosts[1].status = replace(hosts[1].status, has_node_filter=False)
        await trio.sleep(SETTLE_S)
        assert hosts[1].plan.cluster.node_filter == wanted


@pytest.mark.medium
def test_a_new_cloud_is_restricted(tmp_path):
    """It needs no command."""
    engine = open_database(sqlite_url(tmp_path / "controller.db"))
    with engine.begin() as connection:
        add_to_new_cloud(connection)
        assert nodes.read_policy(connection).restricted
    engine.dispose()
