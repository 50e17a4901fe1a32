"""Admin states, bulk creation, subnet pools and other ordinary requests of Neutron's clients, judged by the hosts' plan."""

from __future__ import annotations

from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.drivers.network_plan import SERVICE_MAC, Route, Translation, autoconfigured
from scheduler.errors import ServiceError
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.operations import keeper
from scheduler.networks.operations.subnet_pools import lowest_free
from scheduler.networks.ports import NewNic
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_network import Neutron
from tests.ringstead.api.test_routers import api, connect, edge, hosts, message, planned  # noqa: F401 (fixtures)
from tests.scheduler.networks.test_pools import find

pytestmark = pytest.mark.slow
# ruff: noqa: F811 (the imported fixtures are arguments)


def addresses(port):
    return sorted(each["ip_address"] for each in port["fixed_ips"])


async def test_what_is_down_is_down_in_the_plan(api, hosts):
    """A port, all ports of a router or of a network; hosts of an earlier release would drop their IP packets too."""
    neutron, router, network, _ = await edge(api)
    port = await neutron.create("port", network_id=network)

    def down():
        found = [p for each in hosts[0].plan.networks.values() for p in each.ports if not p.up]
        assert all(each.filtered and not each.group_ids for each in found)
        return sorted(each.owner_id or "port" for each in found)

    for noun, key, expected in (
        ("port", port["id"], ["port"]),
        ("router", router, [router, router]),
        ("network", network, [router, "port"]),
    ):
        assert not (await neutron.update(noun, key, admin_state_up=False))["admin_state_up"]
        assert down() == sorted(expected)
        await neutron.update(noun, key, admin_state_up=True)
        assert down() == []
    root = Neutron(await api.user("ops", "root", admin=True))
    plain = {"provider:network_type": "flat", "provider:physical_network": "br0", "port_security_enabled": False}
    assert "plain bridge" in message(await root.create("network", 400, admin_state_up=False, **plain))


async def test_advice_needs_no_command_of_the_operator(api):
    """A member has only the API, and cannot run `ringstead`."""
    neutron = Neutron(await api.user())
    network, subnet = await neutron.lan()
    port = {"network_id": network, "fixed_ips": [{"ip_address": "10.1.0.9"}]}
    await neutron.create("port", **port)
    for refusal, advice in (
        (await neutron.create("port", 404, network_id="unknown"), "create the network first"),
        (await neutron.create("port", 409, **port), "choose another address"),
        (await neutron.send("DELETE", f"subnets/{subnet}", 409), "remove"),
    ):
        assert "`ringstead" not in str(refusal)
        assert advice in str(refusal)


async def test_bulk_requests_make_all_or_nothing(api):
    """In the order of the request, and only for projects of the caller's."""
    neutron = Neutron(await api.user())
    network, _ = await neutron.lan()
    a, b = [(await neutron.create("security_group"))["id"] for _ in range(2)]
    rules = [{"security_group_id": key, "direction": "ingress", "protocol": n} for n, key in ((4, a), (112, b), (6, a))]
    subnets = [{"network_id": network, "cidr": f"10.{number}.0.0/24"} for number in (3, 2)]
    ports = [{"network_id": network, "fixed_ips": [{"ip_address": f"10.1.0.{number}"}]} for number in (9, 8)]
    for plural, good, bad, status in (
        ("networks", [{}, {}], {"name": "a=b"}, 400),
        ("networks", [{}, {}], {"project_id": "other"}, 403),
        ("subnets", subnets, subnets[0], 400),
        ("ports", ports, ports[0], 409),
        ("security_groups", [{"name": "same"}] * 2, {"description": "two\nlines"}, 400),
        ("security_group_rules", rules, rules[1], 409),
    ):
        path, described = plural.replace("_", "-"), [{**each, "description": str(n)} for n, each in enumerate(good)]
        before = await neutron.send("GET", path)
        await neutron.send("POST", path, status, {plural: [*good, bad]})
        assert await neutron.send("GET", path) == before
        made = (await neutron.send("POST", path, 201, {plural: described}))[plural]
        assert [each["description"] for each in made] == [each["description"] for each in described]
    await neutron.send("POST", "ports", 400, {"ports": []})


async def test_each_address_of_a_port_can_have_a_floating_ip(api, hosts):
    """Addresses come from several allocation pools, and a router keeps the subnet that a floating IP leads to."""
    neutron, router, network, first = await edge(api)
    pools = [{"start": f"10.2.0.{number}", "end": f"10.2.0.{number}"} for number in (20, 10)]
    wanted = {"network_id": network, "cidr": "10.2.0.0/24", "enable_dhcp": False}
    assert (await neutron.create("subnet", 409, **wanted, allocation_pools=pools * 2))[
        "type"
    ] == "OverlappingAllocationPools"
    subnet = await neutron.create("subnet", **wanted, allocation_pools=pools)
    assert subnet["allocation_pools"] == pools
    await connect(neutron, router, subnet_id=subnet["id"])
    there = {"subnet_id": subnet["id"]}
    port = await neutron.create("port", network_id=network, fixed_ips=[there, there, {"ip_address": "10.1.0.7"}])
    assert addresses(port) == ["10.1.0.7", "10.2.0.10", "10.2.0.20"]
    assert (await neutron.create("port", 409, network_id=network, fixed_ips=[there]))[
        "type"
    ] == "IpAddressGenerationFailure"
    target = {"floating_network_id": api.public, "port_id": port["id"]}
    made = [await neutron.create("floatingip", **target, fixed_ip_address=each) for each in addresses(port)[1:]]
    await neutron.create("floatingip", 409, **target, fixed_ip_address="10.2.0.20")
    assert [each["fixed_ip_address"] for each in made] == addresses(port)[1:]
    assert set(planned(hosts).translations) == {
        Translation(f["floating_ip_address"], f["fixed_ip_address"]) for f in made
    }
    await connect(neutron, router, "remove", 409, subnet_id=subnet["id"])
    await connect(neutron, router, "remove", subnet_id=first)
    two = {"network_id": api.public, "external_fixed_ips": [{"ip_address": f"203.0.113.{each}"} for each in (8, 9)]}
    assert "at most one IPv4" in message(await neutron.update("router", router, 400, external_gateway_info=two))


async def test_a_port_has_the_mac_and_the_device_that_are_chosen(api):
    """Its MAC gives it an address in each SLAAC subnet. Only the network's owner chooses one, and none twice."""
    neutron, mac = Neutron(await api.user()), "fa:16:3e:00:00:01"
    network, _ = await neutron.lan()
    for cidr, mode in (("fd01::/64", "slaac"), ("fd02::/64", "dhcpv6-stateful"), ("fd03::/64", "slaac")):
        await neutron.create("subnet", network_id=network, cidr=cidr, ipv6_address_mode=mode)
    port = await neutron.create(
        "port", network_id=network, mac_address=mac.upper(), device_id="box", device_owner="vip"
    )
    assert addresses(port) == ["10.1.0.3", autoconfigured("fd01::", mac), "fd02::3", autoconfigured("fd03::", mac)]
    assert await neutron.send("GET", "ports?device_id=box&device_owner=vip") == {"ports": [port]}
    assert (await neutron.update("port", port["id"], device_id=""))["device_id"] == ""
    for status, fields in (
        (409, {"mac_address": mac}),
        (409, {"mac_address": SERVICE_MAC}),
        (400, {"mac_address": "ff:ff:ff:ff:ff:ff"}),
        (400, {"device_owner": "network:router_interface"}),
    ):
        await neutron.create("port", status, network_id=network, **fields)
    await Neutron(await api.user("ops", "root", admin=True)).update("network", network, shared=True)
    await Neutron(await api.user("other", "bob")).create(
        "port", 403, network_id=network, mac_address="02:00:00:00:00:09"
    )


async def test_subnets_come_from_pools(api):
    """Without overlap, within each project's quota, and from another project's pool only if that is shared."""
    alice, root = Neutron(await api.user()), Neutron(await api.user("ops", "root", admin=True))
    wanted = {"prefixes": ["10.8.1.0/24", "10.8.0.0/24"], "default_prefixlen": 26, "default_quota": 256}
    await alice.create("subnetpool", 403, **wanted, shared=True)
    private = await root.create("subnetpool", **wanted)
    pool = await root.create("subnetpool", **wanted, shared=True, is_default=True)
    assert (pool["prefixes"], await alice.send("GET", "subnetpools")) == (["10.8.0.0/23"], {"subnetpools": [pool]})

    async def draw(status=201, **fields):
        made = await alice.create("subnet", status, network_id=(await alice.create("network"))["id"], **fields)
        return made.get("cidr") or made["type"]

    ours = {"subnetpool_id": pool["id"]}
    assert await draw(404, subnetpool_id=private["id"], cidr="10.8.0.0/26") == "SubnetPoolNotFound"
    assert [await draw(**ours), await draw(**ours, prefixlen=25)] == ["10.8.0.0/26", "10.8.0.128/25"]
    await draw(409, **ours, cidr="10.8.0.0/27")
    await draw(400, **ours, cidr="10.9.0.0/27")
    assert await draw(use_default_subnetpool=True, ip_version=4) == "10.8.0.64/26"
    assert await draw(409, **ours) == "OverQuota"
    await alice.update("subnetpool", pool["id"], 403, default_quota=999)
    assert "only grow" in message(await root.update("subnetpool", pool["id"], 400, prefixes=["10.8.0.0/24"]))
    await root.send("DELETE", f"subnetpools/{pool['id']}", 409)


@given(st.lists(st.tuples(st.integers(0, 255), st.integers(25, 30)), max_size=8), st.integers(23, 30))
def test_a_pool_gives_its_lowest_free_block(blocks, length):
    """As trying every block in turn would."""
    prefixes = [ip_network("10.0.0.0/25"), ip_network("10.0.0.192/26")]
    taken = [ip_network((f"10.0.0.{last}", bits), strict=False) for last, bits in blocks]
    every = (block for each in prefixes if each.prefixlen <= length for block in each.subnets(new_prefix=length))
    assert lowest_free(prefixes, taken, length) == next((b for b in every if not any(map(b.overlaps, taken))), None)


async def test_gateway_and_routes_change_as_in_neutron(api, hosts):
    """A gateway can move while no port has it, and a route to a router's own subnet changes nothing."""
    neutron, router, network, subnet = await edge(api)
    await neutron.create("port", network_id=network)
    await neutron.update("router", router, routes=[{"destination": "10.1.0.0/24", "nexthop": "10.1.0.9"}])
    assert "10.1.0.0/24" not in {each.destination for each in planned(hosts).routes}
    assert (await neutron.update("subnet", subnet, 409, gateway_ip="10.1.0.254"))["type"] == "GatewayIpInUse"
    await neutron.update("router", router, routes=[])
    await connect(neutron, router, "remove", subnet_id=subnet)
    await neutron.update("subnet", subnet, 409, gateway_ip="10.1.0.3")
    await neutron.update("subnet", subnet, host_routes=[{"destination": "10.5.0.0/24", "nexthop": "10.4.0.1"}])
    await neutron.update("subnet", subnet, gateway_ip="10.1.0.254")
    [served] = hosts[0].plan.networks[network].subnets
    assert (served.gateway, served.routes) == ("10.1.0.254", (Route("10.5.0.0/24", "10.4.0.1"),))


async def test_groups_as_cluster_api_makes_and_deletes_them(api, hosts):
    """Long names, numeric protocols and groups that refer to each other; then a tagged port in them."""
    neutron = Neutron(await api.user())
    network, subnet = await neutron.lan()
    a, b = [await neutron.create("security_group", name="k8s/" + "x" * 251) for _ in range(2)]
    assert (await neutron.send("GET", f"security-groups?name={a['name']}&fields=name"))["security_groups"] == [
        {"name": "k8s/" + "x" * 251}
    ] * 2
    for own, remote, protocol in ((a, b, "4"), (b, a, "112")):
        rule = {"security_group_id": own["id"], "remote_group_id": remote["id"], "protocol": protocol}
        assert rule.items() <= (await neutron.create("security_group_rule", direction="ingress", **rule)).items()
    wanted = {
        "description": "node",
        "binding:vnic_type": "normal",
        "port_security_enabled": True,
        "admin_state_up": True,
    }
    port = await neutron.create(
        "port", network_id=network, fixed_ips=[{"subnet_id": subnet}], security_groups=[a["id"]], **wanted
    )
    assert await neutron.send("PUT", f"ports/{port['id']}/tags", 200, {"tags": ["k8s"]}) == {"tags": ["k8s"]}
    assert await neutron.send("POST", f"ports/{port['id']}/tags", 201, {"tags": ["a"]}) == {"tags": ["a", "k8s"]}
    await neutron.send("DELETE", f"ports/{port['id']}/tags/a", 204)
    assert (await neutron.send("DELETE", f"security-groups/{a['id']}", 409))["NeutronError"][
        "type"
    ] == "SecurityGroupInUse"
    assert (
        len((await neutron.send("GET", f"security-group-rules?remote_group_id={a['id']}"))["security_group_rules"]) == 1
    )
    await neutron.send("DELETE", f"security-groups/{b['id']}", 204)
    await keeper.apply_for(api.cloud.controller.tools)
    assert {rule.direction for rule in hosts[0].plan.groups[a["id"]].rules} == {"egress"}


async def test_a_change_can_depend_on_the_revision(api):
    """A stale one changes nothing."""
    neutron = Neutron(await api.user())
    network = await neutron.create("network", name="old")
    url, condition = (
        f"/network/v2.0/networks/{network['id']}",
        {"If-Match": f"revision_number={network['revision_number']}"},
    )
    for name, status in (("new", 200), ("lost", 412)):
        assert (
            await neutron.client.put(url, json={"network": {"name": name}}, headers=condition)
        ).status_code == status
    assert (await neutron.client.delete(url, headers=condition)).status_code == 412
    [shown] = (await neutron.send("GET", f"networks?name=new&changed_since={network['created_at']}"))["networks"]
    assert shown["revision_number"] > network["revision_number"]
    assert await neutron.send("GET", "networks?changed_since=2999-01-01T00:00:00") == {"networks": []}


async def test_xcp_ng_takes_only_what_it_can_enforce(tmp_path):
    """A port that is down or has two filtered addresses joins no server. A router VM takes a port, and can be down."""
    async with served_api(tmp_path) as served:
        cloud, neutron = served.cloud, Neutron(await served.user())
        cloud.controller.self_service = SelfService(range(100, 103), router_image="debian")
        network, subnet = await neutron.lan()
        for fields, says in (
            ({"admin_state_up": False}, "admin_state_up"),
            ({"fixed_ips": [{"subnet_id": subnet}] * 2}, "several addresses"),
            ({"device_id": "box"}, "used by device"),
        ):
            port = await neutron.create("port", network_id=network, **fields)
            with pytest.raises(ServiceError, match=says):
                await cloud.create("web", cards=[NewNic("", port=port["id"])])
        port, router = await neutron.create("port", network_id=network), await neutron.create("router", name="r")
        await connect(neutron, router["id"], port_id=port["id"])
        assert [vif["MAC"] for vif in find(cloud, "r")[2]] == [port["mac_address"]]
        assert "admin_state_up" in message(await neutron.update("port", port["id"], 409, admin_state_up=False))
        before = dict(find(cloud, "r")[1]["xenstore_data"])
        await neutron.update("router", router["id"], admin_state_up=False)
        assert find(cloud, "r")[1]["xenstore_data"] != before
        await connect(neutron, router["id"], "remove", port_id=port["id"])
        await neutron.send("GET", f"ports/{port['id']}", 404)
