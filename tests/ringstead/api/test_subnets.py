"""Subnets as hosters assign them and as Terraform writes them, and what administrators do on projects' networks."""

from __future__ import annotations

import json

import pytest

from scheduler.drivers.network_plan import Route
from scheduler.first_boot.documents import openstack_files
from scheduler.first_boot.guest import Guest
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks import router_config
from scheduler.networks.layout import read_layout
from scheduler.networks.ports import NewNic, network_of
from scheduler.networks.trace import routing
from scheduler.service.network import routers
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_network import Neutron
from tests.ringstead.api.test_routers import (  # noqa: F401 (fixtures)
    GATEWAY,
    add_external,
    api,
    connect,
    edge,
    hosts,
    message,
    planned,
)
from tests.scheduler.networks.test_pools import find

pytestmark = pytest.mark.slow
# ruff: noqa: F811 (the imported fixtures are arguments)

HOSTED = {"cidr": "198.51.100.8/29", "gateway_ip": "192.0.2.254"}


def pools(*pairs):
    return [{"start": f"10.9.0.{start}", "end": f"10.9.0.{end}"} for start, end in pairs]


async def administrator(api):
    return Neutron(await api.user("ops", "root", admin=True))


async def new_subnet(neutron, status=201, **fields):
    network = await neutron.create("network")
    return await neutron.create("subnet", status, network_id=network["id"], **{"cidr": "10.9.0.0/24"} | fields)


async def test_a_guest_learns_the_way_to_a_gateway_outside(api, hosts):
    """Its network data has the route to the gateway before the default route. No router can take that address."""
    neutron = Neutron(await api.user())
    subnet = await new_subnet(neutron, **HOSTED)
    assert subnet["gateway_ip"] == "192.0.2.254"
    assert subnet["allocation_pools"] == [{"start": "198.51.100.9", "end": "198.51.100.14"}]
    await neutron.create("port", network_id=subnet["network_id"])
    [port] = (await api.cloud.controller.read(read_layout)).all_ports()
    files = openstack_files(Guest("id", "web", interfaces=(port.guest_interface(),)))
    assert json.loads(files["openstack/latest/network_data.json"])["networks"][0]["routes"] == [
        {"network": "192.0.2.254", "netmask": "255.255.255.255", "gateway": "0.0.0.0"},
        {"network": "0.0.0.0", "netmask": "0.0.0.0", "gateway": "192.0.2.254"},
    ]
    router = await neutron.create("router")
    assert "is outside subnet" in message(await connect(neutron, router["id"], status=400, subnet_id=subnet["id"]))
    for gateway in ("198.51.100.8", "198.51.100.15", "0.0.0.0", "127.0.0.1", "224.0.0.1", "fe80::1"):
        await new_subnet(neutron, 400, **HOSTED | {"gateway_ip": gateway})
    assert (await new_subnet(neutron, cidr="2001:db8:1::/64", gateway_ip="fe80::1"))["gateway_ip"] == "fe80::1"


async def test_no_port_gets_the_gateway_of_a_neighbouring_subnet(api):
    """It would receive that subnet's traffic."""
    neutron = Neutron(await api.user())
    first = await new_subnet(neutron, enable_dhcp=False)
    on = {"network_id": first["network_id"]}
    await neutron.create("subnet", **on, cidr="10.8.0.0/24", gateway_ip="10.9.0.2")
    await neutron.create("port", 409, **on, fixed_ips=[{"ip_address": "10.9.0.2"}])
    port = await neutron.create("port", **on, fixed_ips=[{"subnet_id": first["id"]}])
    assert port["fixed_ips"][0]["ip_address"] == "10.9.0.3"


async def test_an_outer_gateway_waits_for_the_end_of_the_upgrade(api, monkeypatch):
    """Hosts of release 0.3 would set no route to it."""
    monkeypatch.setattr("scheduler.lifecycle.controller.is_upgraded", lambda _: False)
    neutron = Neutron(await api.user())
    subnet = await new_subnet(neutron, cidr="10.9.0.0/24")
    assert "upgrade finish" in message(await neutron.create("subnet", 400, network_id=subnet["network_id"], **HOSTED))
    assert "upgrade finish" in message(await neutron.update("subnet", subnet["id"], 400, gateway_ip="192.0.2.254"))


async def test_a_router_gets_its_gateway_before_the_subnet(api, hosts, monkeypatch):
    """It takes an address once there is one, and routes through a gateway outside that no inner subnet may hide."""
    neutron, root = Neutron(await api.user()), await administrator(api)
    bare = {GATEWAY: {"network_id": await add_external(api.cloud, "bare")}}
    with monkeypatch.context() as patch:
        patch.setattr(routers, "is_upgraded", lambda _: False)
        assert "upgrade finish" in message(await neutron.create("router", 400, **bare))
    router = await neutron.create("router", **bare)
    assert router[GATEWAY] == bare[GATEWAY] | {"enable_snat": True, "external_fixed_ips": []}
    subnet = await root.create("subnet", **bare[GATEWAY], **HOSTED, enable_dhcp=False)
    router_plan, networks = planned(hosts), hosts[0].plan.networks
    assert (router_plan.outside.addresses, router_plan.routes) == (
        ("198.51.100.9/29",),
        (Route("0.0.0.0/0", "192.0.2.254"),),
    )
    assert (
        routing.next_hop(networks, router_plan.interfaces, router_plan.routes, "203.0.113.1").address == "192.0.2.254"
    )
    hiding = await new_subnet(neutron, cidr="192.0.2.0/24")
    assert subnet["gateway_ip"] in message(await connect(neutron, router["id"], status=400, subnet_id=hiding["id"]))


async def test_a_router_vm_gets_its_gateway_before_the_subnet(tmp_path):
    """Its NIC outside has no address until the network has a subnet."""
    async with served_api(tmp_path) as api:
        api.cloud.controller.self_service = SelfService(range(100, 103), router_image="debian")
        neutron, root = Neutron(await api.user()), await administrator(api)
        public = await root.create("network", **{"router:external": True})
        router = await neutron.create("router", name="edge", **{GATEWAY: {"network_id": public["id"]}})
        assert router[GATEWAY]["external_fixed_ips"] == []
        await connect(neutron, router["id"], subnet_id=(await neutron.lan())[1])
        await root.create("subnet", network_id=public["id"], **HOSTED)
        plan = router_config.plan_of(await api.cloud.controller.read(read_layout), router["id"])
        assert (plan.outside.address, plan.gateway) == ("198.51.100.9/29", "192.0.2.254")
        assert find(api.cloud, "edge")[2][0]["ipv4_allowed"] == ("198.51.100.9",)


@pytest.mark.parametrize("sent", [pools((50, 60), (10, 19), (20, 29)), pools((1, 254)), pools((1, 1), (9, 9)), []])
async def test_allocation_pools_read_back_as_they_were_sent(api, sent):
    """After a creation, an update and other changes. The gateway is still given to no port."""
    neutron = Neutron(await api.user())
    made, usual = await new_subnet(neutron, allocation_pools=sent), await new_subnet(neutron)
    assert (made["allocation_pools"], usual["allocation_pools"]) == (sent, pools((2, 254)))
    assert (await neutron.update("subnet", usual["id"], allocation_pools=sent))["allocation_pools"] == sent
    assert (await neutron.update("subnet", made["id"], gateway_ip="10.9.0.15"))["allocation_pools"] == sent
    await neutron.create("port", 409, network_id=usual["network_id"], fixed_ips=[{"ip_address": "10.9.0.1"}])


async def test_a_subnet_is_the_block_that_encloses_its_cidr(api):
    """As in Neutron. Half an allocation pool is refused."""
    neutron = Neutron(await api.user())
    assert (await new_subnet(neutron, cidr="10.9.0.77/24"))["cidr"] == "10.9.0.0/24"
    await new_subnet(neutron, 400, allocation_pools=[{"start": "", "end": "10.9.0.9"}])


async def test_an_administrator_makes_ports_on_any_network(api):
    """The port's project can give it to a server, but can't make another there."""
    neutron, root = Neutron(await api.user("red")), await administrator(api)
    private = (await new_subnet(neutron))["network_id"]
    assert (await root.create("port", network_id=private))["project_id"] == "ops"
    await Neutron(await api.user("blue")).create("port", 404, network_id=private)
    port = await root.create("port", network_id=api.public, project_id="red")
    joined = await api.cloud.controller.read(lambda c: network_of(c, NewNic("", port=port["id"]), "red"))
    assert joined.id == api.public
    await neutron.create("port", 400, network_id=api.public)


async def test_small_answers_are_as_neutrons(api):
    """A member's list of agents is empty, and the name `default` is taken."""
    neutron = Neutron(await api.user())
    assert await neutron.send("GET", "agents", 200) == {"agents": []}
    group = await neutron.create("security_group", name="web")
    await neutron.update("security_group", group["id"], 409, name="default")


async def test_a_floating_ip_shows_its_port(api):
    """`port_details` has the port's own values, and is null without one."""
    neutron, _, network, _ = await edge(api)
    port = await neutron.create("port", network_id=network, name="front")
    floating = await neutron.create("floatingip", floating_network_id=api.public, port_id=port["id"])
    names = ("name", "network_id", "mac_address", "admin_state_up", "status", "device_id", "device_owner")
    assert floating["port_details"] == {name: port[name] for name in names}
    assert (await neutron.update("floatingip", floating["id"], port_id=None))["port_details"] is None


async def test_no_filter_lists_another_projects_resources(api):
    """Filters find records by an index, whoever owns them. Shared and external ones are listed for all."""
    neutron, router, network, subnet = await edge(api)
    port = await neutron.create("port", network_id=network)
    floating = await neutron.create("floatingip", floating_network_id=api.public, port_id=port["id"])
    group, other = port["security_groups"][0], Neutron(await api.user("blue"))
    await neutron.send("PUT", f"networks/{network}/tags", 200, {"tags": ["a", "b"]})
    for query in (
        "networks?tags=a,b",
        "networks?tags-any=c,b",
        f"ports?security_groups={group}",
        f"networks?id={network}",
        f"subnets?network_id={network}",
        f"ports?device_id={router}",
        f"ports?fixed_ips=subnet_id={subnet}",
        f"ports?project_id={port['project_id']}",
        f"routers?id={router}",
        f"floatingips?id={floating['id']}",
        f"security-groups?id={group}",
        f"security-group-rules?security_group_id={group}",
    ):
        assert all((await neutron.send("GET", query)).values()), query
        assert not any((await other.send("GET", query)).values()), query
    for query in ("networks?name=public", "networks?router:external=true", "subnets?name=public0", "subnets"):
        assert all((await other.send("GET", query)).values()), query


async def test_openstacksdk_finds_providers_and_the_tags_of_policies(api):
    """It takes a 404 on these paths for an answer, and goes on in silence."""
    root = await administrator(api)
    for kind, count in (("L3_ROUTER_NAT", 1), ("VPN", 0)):
        assert len((await root.send("GET", f"service-providers?service_type={kind}"))["service_providers"]) == count
    policy = (await root.send("POST", "qos/policies", 201, {"policy": {"name": "slow"}}))["policy"]["id"]
    await root.send("PUT", f"policies/{policy}/tags", 200, {"tags": ["a"]})
    assert (await root.send("GET", f"qos/policies/{policy}"))["policy"]["tags"] == ["a"]


async def test_a_gateway_outside_is_no_address_of_another_project(api, hosts):
    """Its holder would get the traffic of the subnet. A port of the network's own project may be the gateway."""
    root, alice = Neutron(await api.user("ops", "root", admin=True)), Neutron(await api.user())
    network = (await root.create("network", shared=True))["id"]
    await root.create("subnet", network_id=network, cidr="10.9.0.0/24")
    for who in (alice, root):
        await who.create("port", network_id=network)
    ports = {port["project_id"]: port for port in (await root.send("GET", "ports"))["ports"]}
    theirs, own = (ports[project]["fixed_ips"][0]["ip_address"] for project in ("demo", "ops"))
    second = {"network_id": network, "cidr": "10.9.1.0/24"}
    assert "in use" in message(await root.create("subnet", 409, **second, gateway_ip=theirs))
    subnet = await root.create("subnet", **second, gateway_ip=own)
    assert "in use" in message(await root.update("subnet", subnet["id"], 409, gateway_ip=theirs))
