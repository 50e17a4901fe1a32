"""The Network API over HTTP, judged by what the simulated pools hold."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from scheduler.errors import ServiceError
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.requests import networks, servers
from tests.ringstead.api.support import ServedApi, served_api
from tests.scheduler.networks.test_pools import find, open_ports

pytestmark = pytest.mark.slow


@dataclass
class Neutron:
    """One user's requests."""

    client: httpx.AsyncClient

    async def send(self, method: str, path: str, status: int = 200, body: object = None) -> Any:
        """The answer, which has that status."""
        answer = await self.client.request(method, f"/network/v2.0/{path}", json=body)
        assert answer.status_code == status, answer.text
        return answer.content and answer.json()

    async def create(self, noun: str, status: int = 201, **fields: object) -> Any:
        """The new item, or the error."""
        [found] = (await self.send("POST", f"{noun.replace('_', '-')}s", status, {noun: fields})).values()
        return found

    async def update(self, noun: str, item_id: str, status: int = 200, **fields: object) -> Any:
        """The changed item, or the error."""
        [found] = (await self.send("PUT", f"{noun.replace('_', '-')}s/{item_id}", status, {noun: fields})).values()
        return found

    async def lan(self, cidr: str = "10.1.0.0/24") -> tuple[str, str]:
        """The IDs of a new network and its subnet, both without a name."""
        network = (await self.create("network"))["id"]
        return network, (await self.create("subnet", network_id=network, cidr=cidr))["id"]


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[ServedApi]:
    """With three VLANs for projects."""
    async with served_api(tmp_path) as served:
        served.cloud.controller.self_service = SelfService(range(100, 103), router_image="debian")
        yield served


@pytest.fixture
async def alice(api: ServedApi) -> Neutron:
    """A member of `demo`."""
    return Neutron(await api.user())


async def test_networks_get_vlans_of_their_own(api: ServedApi, alice: Neutron) -> None:
    """Also when asked for at once; only administrators choose wires or open a network to others."""
    async with trio.open_nursery() as nursery:
        for name in "abc":
            nursery.start_soon(partial(alice.create, "network", name=name))
    assert {int(row["tag"]) for row in api.cloud.sim.rows("VLAN", 1)} == {100, 101, 102}
    assert "all VLANs" in (await alice.create("network", 409))["message"]
    for fields in ({"shared": True}, {"router:external": True}, {"provider:segmentation_id": 7}, {"project_id": "x"}):
        await alice.create("network", 403, **fields)

    bob, root = Neutron(await api.user("other", "bob")), Neutron(await api.user("ops", "root", admin=True))
    network = (await alice.send("GET", "networks?name=a"))["networks"][0]["id"]
    await alice.create("subnet", network_id=network, cidr="10.1.0.0/24")
    assert (await bob.update("network", network, 404))["type"] == "NetworkNotFound"
    await bob.create("port", 404, network_id=network)
    await alice.update("network", network, 403, shared=True)
    await alice.update("network", network, name="b")
    assert len((await alice.send("GET", "networks?name=b"))["networks"]) == 2
    await root.update("network", network, shared=True)
    await bob.create("port", network_id=network)
    await bob.create("subnet", 403, network_id=network, cidr="10.2.0.0/24")
    await bob.send("PUT", f"networks/{network}/tags/mine", 403)
    await root.update("network", network, 409, shared=False)


async def test_a_port_outlives_its_servers(api: ServedApi, alice: Neutron) -> None:
    """It brings its MAC, address and rules to one server at a time, and hosts follow a change of its groups."""
    cloud, (network, _) = api.cloud, await alice.lan()
    group = (await alice.create("security_group", name="web"))["id"]
    await alice.create(
        "security_group_rule",
        security_group_id=group,
        direction="ingress",
        protocol=6,
        port_range_min=80,
        port_range_max=80,
    )
    port = await alice.create("port", network_id=network)
    [default] = (await alice.send("GET", "security-groups?name=default"))["security_groups"]
    assert port["security_groups"] == [default["id"]]

    nic = NewNic("", port=port["id"])
    await cloud.create("web", cards=[nic])
    assert ([vif["MAC"] for vif in find(cloud, "web")[2]], open_ports(cloud)) == ([port["mac_address"]], set())
    await alice.update("port", port["id"], security_groups=[group])
    assert open_ports(cloud) == {80}
    with pytest.raises(ServiceError, match="detach it first"):
        await cloud.create("second", cards=[nic])
    await alice.send("DELETE", f"ports/{port['id']}", 409)
    await alice.update("port", port["id"], 409, fixed_ips=[{"ip_address": "10.1.0.9"}])

    await cloud.do(servers.DeleteServer("web", "demo"))
    freed = await alice.update("port", port["id"], security_groups=[default["id"]])
    assert freed == port | {name: freed[name] for name in ("updated_at", "revision_number")}
    await alice.update("port", port["id"], fixed_ips=[{"ip_address": "10.1.0.9"}])
    await cloud.create("second", cards=[nic])
    assert b"10.1.0.9" in cloud.disk("second config drive")


async def test_a_router_gets_its_nics_in_any_order(api: ServedApi, alice: Neutron) -> None:
    """It starts with none, takes subnets at once and a gateway later, and keeps what a floating IP needs."""
    wanted = NewNetwork(vlan=9, external=True)
    await api.cloud.do(networks.CreateNetwork("public", "ops", wanted, NewSubnet("203.0.113.0/24")))
    public = (await alice.send("GET", "networks?router:external=True"))["networks"][0]["id"]
    (network, subnet), (_, second) = await alice.lan(), await alice.lan("10.2.0.0/24")
    router, port = (
        (await alice.create("router", name="r"))["id"],
        (await alice.create("port", network_id=network))["id"],
    )
    async with trio.open_nursery() as nursery:
        for each in (subnet, second):
            nursery.start_soon(alice.send, "PUT", f"routers/{router}/add_router_interface", 200, {"subnet_id": each})
    assert len(find(api.cloud, "r")[2]) == 2
    await alice.create("floatingip", 404, floating_network_id=public, port_id=port)
    assert await alice.send("GET", "floatingips") == {"floatingips": []}

    await alice.update("router", router, name="edge", external_gateway_info={"network_id": public})
    floating = await alice.create("floatingip", floating_network_id=public, port_id=port)
    assert (floating["fixed_ip_address"], floating["status"]) == ("10.1.0.2", "DOWN")  # no agent runs here
    assert sorted(find(api.cloud, "edge")[2][-1]["ipv4_allowed"]) == ["203.0.113.2", "203.0.113.3"]
    await alice.update("router", router, 409, external_gateway_info={})
    await alice.send("PUT", f"routers/{router}/remove_router_interface", 409, {"subnet_id": subnet})

    assert (await alice.update("floatingip", floating["id"], description="kept"))["port_id"] == port
    assert (await alice.update("floatingip", floating["id"]))["port_id"] is None  # as Cluster API detaches it
    await alice.send("DELETE", f"floatingips/{floating['id']}", 204)
    assert (await alice.update("router", router, external_gateway_info=None))["external_gateway_info"] is None
    await alice.send("DELETE", f"routers/{router}", 409)
    for each in (subnet, second):
        await alice.send("PUT", f"routers/{router}/remove_router_interface", 200, {"subnet_id": each})
    await alice.send("DELETE", f"routers/{router}", 204)
    assert (api.cloud.rows("VM", "edge"), await alice.send("GET", "ports?fields=id")) == ([], {"ports": [{"id": port}]})


async def test_what_hosts_cannot_do_is_refused(alice: Neutron) -> None:
    """By name, and with nothing created."""
    network, _ = await alice.lan()
    rule = {"security_group_id": (await alice.create("security_group", name="web"))["id"], "direction": "ingress"}
    subnet = {"network_id": network, "cidr": "10.9.0.0/24"}
    kinds = ("networks", "subnets", "ports", "routers", "security-groups")
    before = [await alice.send("GET", kind) for kind in kinds]
    for noun, fields, status, says in (
        ("network", {"provider:network_type": "vxlan"}, 400, "vlan, flat"),
        ("network", {"admin_state_up": False}, 400, "admin_state_up"),
        ("network", {"description": "two\nlines"}, 400, "one line"),
        ("subnet", subnet | {"host_routes": [{}]}, 400, "host_routes"),
        ("subnet", subnet | {"cidr": "fd00::/64"}, 409, "IPv6"),
        ("port", {"network_id": network, "allowed_address_pairs": [{}]}, 400, "allowed_address_pairs"),
        ("port", {"network_id": network, "port_security_enabled": False}, 409, "all ports"),
        ("router", {"ha": True}, 400, "no libvirt hosts"),
        ("router", {"external_gateway_info": {"enable_snat": False}}, 400, "is a VM"),
        ("security_group", {"name": "x", "stateful": True}, 400, "stateful"),
        ("security_group_rule", rule | {"ethertype": "IPv6"}, 400, "IPv6"),
        ("security_group_rule", rule | {"direction": "egress"}, 400, "no connection state"),
        ("security_group_rule", rule | {"protocol": "icmp", "port_range_min": 0}, 400, "ICMP types"),
    ):
        assert says in (await alice.create(noun, status, **fields))["message"]
    twice = await alice.send("POST", "security-group-rules", 409, {"security_group_rules": [rule, rule]})
    assert twice["NeutronError"]["type"] == "SecurityGroupRuleExists"
    assert [await alice.send("GET", kind) for kind in kinds] == before


async def test_fields_that_release_0_2_lacked_are_refused_with_its_status(api: ServedApi, alice: Neutron) -> None:
    """For members and administrators, in a cluster without libvirt hosts."""
    wanted = NewNetwork(vlan=9, shared=True, external=True)
    await api.cloud.do(networks.CreateNetwork("public", "ops", wanted, NewSubnet("203.0.113.0/24")))
    public = (await alice.send("GET", "networks?name=public"))["networks"][0]["id"]
    root, (network, _) = Neutron(await api.user("ops", "root", admin=True)), await alice.lan()
    port, router = await alice.create("port", network_id=network), await alice.create("router")
    existing = {"network": network, "port": port["id"], "router": router["id"]}
    two = [{"ip_address": f"203.0.113.{each}"} for each in (8, 9)]
    for noun, fields in (
        ("network", {"mtu": 1400}),
        ("network", {"qos_policy_id": "gold"}),
        ("port", {"network_id": network, "qos_policy_id": "gold"}),
        ("port", {"network_id": network, "allowed_address_pairs": [{"ip_address": "10.1.0.77"}]}),
        ("router", {"ha": True}),
        ("router", {"routes": [{"destination": "10.5.0.0/24", "nexthop": "10.1.0.9"}]}),
        ("router", {"external_gateway_info": {"network_id": public, "enable_snat": False}}),
        ("router", {"external_gateway_info": {"network_id": public, "external_fixed_ips": two}}),
    ):
        for user in (alice, root):
            await user.create(noun, 400, project_id="demo", **fields)
            await user.update(noun, existing[noun], 400, **fields)
    await alice.create("network", 400, **{"provider:network_type": "vxlan", "provider:segmentation_id": 5})
    await alice.create("subnet", 400, network_id=network, cidr="fd00::/64", ipv6_ra_mode="slaac")
    await alice.create("port", 409, network_id=public, port_security_enabled=False)
    await alice.update("port", port["id"], 400, port_security_enabled=False)
    await alice.send("PUT", f"routers/{router['id']}/add_router_interface", 400, {"port_id": "none"})
    await alice.update("network", network, mtu=None)
    group = (await alice.create("security_group", name="web"))["id"]
    await alice.create("security_group_rule", security_group_id=group, direction="ingress", protocol=False)


async def test_quotas_hold_for_every_way_in(api: ServedApi, alice: Neutron) -> None:
    """A server's NIC counts like a port from the API."""
    root, (network, _) = Neutron(await api.user("ops", "root", admin=True)), await alice.lan()
    await root.update("quota", "demo", network=1, port=1, router=0)
    await alice.create("port", network_id=network)
    for noun in ("network", "router"):
        assert (await alice.create(noun, 409))["type"] == "OverQuota"
    with pytest.raises(ServiceError, match="quota of 1 ports"):
        await api.cloud.create("web", network=network)
    assert (await alice.send("GET", "quotas/demo/details"))["quota"]["port"] == {"limit": 1, "used": 1, "reserved": 0}
    await root.send("DELETE", "quotas/demo", 204)
    await alice.create("port", network_id=network)


async def test_a_filter_by_tag_finds_shared_networks_too(api: ServedApi, alice: Neutron) -> None:
    """But not another project's private ones."""
    root = Neutron(await api.user("ops", "root", admin=True))
    await alice.create("network", name="own", tags=["x"])
    for name, shared in (("shared", True), ("private", False)):
        await root.create("network", name=name, shared=shared, tags=["x"])
    found = (await alice.send("GET", "networks?tags=x"))["networks"]
    assert sorted(each["name"] for each in found) == ["own", "shared"]


async def test_lists_filter_sort_and_page(alice: Neutron) -> None:
    """Links lead through the matches in both directions."""
    network, subnet = await alice.lan()
    for name, tags in (("a", ["x", "y"]), ("b", ["x"]), ("c", [])):
        await alice.create("port", network_id=network, name=name, tags=tags)
    for query, expected in {
        "admin_state_up=True&device_id=": "cba",
        "name=a&name=c": "ca",
        "tags=x,y": "a",
        "tags-any=x,y": "ba",
        "not-tags=x,y": "cb",
        "not-tags-any=x,y": "c",
        f"fixed_ips=subnet_id={subnet}&fixed_ips=ip_address=10.1.0.3": "b",
    }.items():
        for relation, step in (("next", 1), ("previous", -1)):
            url = f"/network/v2.0/ports?limit=1&fields=name&sort_key=name&sort_dir=desc&page_reverse={step < 0}&{query}"
            found = []
            while url:
                page = (await alice.client.get(url)).json()
                found += page["ports"]
                url = next((link["href"] for link in page.get("ports_links", ()) if link["rel"] == relation), "")
            assert found == [{"name": name} for name in expected[::step]], query
    await alice.send("GET", "ports?nmae=a", 400)
