"""Routers on libvirt hosts through the Network API, the `openstack` client and `ringstead`, judged by the hosts' plan."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace
from functools import partial

import pytest
import trio

from ringstead.cli import cli
from ringstead.commands.cloud.client import Controller
from ringstead.services.controller.control_api import control_operations
from scheduler.drivers.network_plan import Route, Router, Translation
from scheduler.errors import ServiceError
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.operations import keeper, port_forwarding
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import WantedAddress, release_addresses
from scheduler.records import store
from scheduler.records.network.networks import FloatingIpRecord, PortRecord
from scheduler.records.types import PoolRecord
from scheduler.requests import networks, ports, servers
from scheduler.requests.routers import AddRouterSubnet, CreateRouter, DeleteRouter, ShowRouter, UpdateRouter
from scheduler.service.network import routers
from tests.ringstead.api.identity.openstack import openstack
from tests.ringstead.api.support import PASSWORD, served_api
from tests.ringstead.api.test_network import Neutron
from tests.scheduler.served import served_cloud
from tests.support.command_line import call
from tests.support.model_hosts import model_cloud, model_hosts

pytestmark = pytest.mark.slow

GATEWAY = "external_gateway_info"


@pytest.fixture
def hosts():
    """The first one runs all routers."""
    with model_hosts(2) as made:
        first, apply = made[0], made[0]._apply
        first._apply = lambda change: replace(apply(change), active=tuple(first.plan.routers))
        yield made


async def add_external(cloud, name, *cidrs):
    made = await cloud.ask(networks.CreateNetwork(name, "admin", NewNetwork(external=True)))
    for number, cidr in enumerate(cidrs):
        await cloud.ask(networks.CreateSubnet(f"{name}{number}", "admin", name, NewSubnet(cidr)))
    return made.record.id


@pytest.fixture
async def api(hosts, tmp_path):
    """With the external network `public`, whose id is `api.public`."""
    async with served_api(tmp_path, make_cloud=partial(model_cloud, hosts)) as served:
        served.public = await add_external(served.cloud, "public", "203.0.113.0/24", "2001:db8::/64")
        yield served


def planned(hosts) -> Router:
    """The only router, which all hosts know."""
    assert hosts[0].plan == hosts[1].plan
    [router] = hosts[0].plan.routers.values()
    return router


async def connect(neutron, router, verb="add", status=200, **interface):
    return await neutron.send("PUT", f"routers/{router}/{verb}_router_interface", status, interface)


async def edge(api):
    """A member's requests, and the ids of a router, its network and its subnet 10.1.0.0/24."""
    neutron = Neutron(await api.user())
    network, subnet = await neutron.lan()
    router = (await neutron.create("router", name="edge", **{GATEWAY: {"network_id": api.public}}))["id"]
    await connect(neutron, router, subnet_id=subnet)
    return neutron, router, network, subnet


def message(error) -> str:
    return error.get("NeutronError", error)["message"]


async def test_a_router_reaches_the_hosts_without_a_server(api, hosts):
    """With IPv6, two subnets of one network, unfiltered ports and a floating address. Deleting it leaves nothing."""
    neutron, router, network, _ = await edge(api)
    for cidr, version in (("10.2.0.0/24", 4), ("fd00::/64", 6)):
        subnet = await neutron.create("subnet", network_id=network, cidr=cidr, ip_version=version)
        await connect(neutron, router, subnet_id=subnet["id"])
    port = await neutron.create("port", network_id=network, fixed_ips=[{"ip_address": "10.1.0.50"}])
    floating = await neutron.create("floatingip", floating_network_id=api.public, port_id=port["id"])
    found = planned(hosts)
    assert [each.addresses for each in found.inside] == [("10.1.0.1/24",), ("10.2.0.1/24",), ("fd00::1/64",)]
    assert found.routes == (Route("0.0.0.0/0", "203.0.113.1"), Route("::/0", "2001:db8::1"))
    assert found.translations == (Translation(floating["floating_ip_address"], "10.1.0.50"),)
    own = [p for each in hosts[0].plan.networks.values() for p in each.ports if p.owner_id == router]
    assert [(each.filtered, each.anti_spoofing) for each in own] == [(False, False)] * 4
    shown = (await neutron.send("GET", f"routers/{router}"))["router"]
    assert (shown["status"], shown["ha"], floating["status"]) == ("ACTIVE", True, "ACTIVE")
    listed = (await neutron.send("GET", f"ports?device_id={router}"))["ports"]
    assert {each["status"] for each in listed} == {"ACTIVE"}
    assert await api.cloud.ask(servers.ListServers()) == ()
    assert "detach it first" in message(await neutron.send("DELETE", f"routers/{router}", 409))
    await neutron.send("DELETE", f"ports/{port['id']}", 204)
    assert (await neutron.send("DELETE", f"routers/{router}", 409))["NeutronError"]["type"] == "RouterInUse"
    await api.cloud.ask(DeleteRouter(router, "demo"))
    assert (hosts[0].plan.routers, await api.cloud.ask(ports.ListPorts())) == ({}, ())


async def test_a_problem_on_its_host_is_shown_in_full_only_to_administrators(api, hosts):
    """The change that meets it is refused but recorded. Its floating addresses are down."""
    neutron, router, network, _ = await edge(api)
    port = await neutron.create("port", network_id=network)
    hosts[0].status = replace(hosts[0].status, problems={network: "no device br0"})
    await neutron.create("floatingip", 503, floating_network_id=api.public, port_id=port["id"])
    shown = (await neutron.send("GET", f"routers/{router}"))["router"]
    assert (shown["status"], "br0" in shown["ringstead:problem"]) == ("ERROR", False)
    assert [each["status"] for each in (await neutron.send("GET", "floatingips"))["floatingips"]] == ["DOWN"]
    assert (await api.cloud.ask(ShowRouter(router))).problem == "host h1: no device br0"
    hosts[0].status = replace(hosts[0].status, problems={})
    del hosts[0]._apply
    await keeper.apply_for(api.cloud.controller.tools)
    assert (await api.cloud.ask(ShowRouter(router))).problem == routers.NOT_RUNNING


async def test_the_gateway_changes_and_only_administrators_switch_source_nat_off(api, hosts):
    """The switch holds for one external network. A floating address keeps the router on its network and on IPv4."""
    neutron, router, network, _ = await edge(api)
    admin, other = (
        Neutron(await api.user("admin", "root", admin=True)),
        await add_external(api.cloud, "b", "192.0.2.0/24"),
    )

    def gateway(network_id, *addresses, **more):
        fixed = {"external_fixed_ips": [{"ip_address": each} for each in addresses]} if addresses else {}
        return {GATEWAY: {"network_id": network_id, **fixed, **more}}

    await neutron.update("router", router, 403, **gateway(api.public, enable_snat=False))
    await admin.update("router", router, **gateway(api.public, enable_snat=False))
    await neutron.update("router", router, **gateway(api.public, "203.0.113.77", enable_snat=False))
    assert (planned(hosts).snat, planned(hosts).outside.addresses) == (False, ("203.0.113.77/24",))
    port = await neutron.create("port", network_id=network)
    floating = await neutron.create("floatingip", floating_network_id=api.public, port_id=port["id"])
    for refused in (gateway(other), gateway(api.public, "2001:db8::9"), {GATEWAY: None}):
        assert "detach it first" in message(await neutron.update("router", router, 409, **refused))
    await neutron.update("floatingip", floating["id"], port_id=None)
    await neutron.update("router", router, 403, **gateway(other, enable_snat=False))
    await neutron.update("router", router, **gateway(other))
    assert (planned(hosts).snat, planned(hosts).outside.network_id) == (True, other)
    assert (await neutron.update("router", router, **{GATEWAY: None}))[GATEWAY] is None
    assert (planned(hosts).outside, planned(hosts).routes) == (None, ())


async def test_static_routes_need_a_next_hop_on_the_routers_subnets(api, hosts):
    """They are added and removed without a race, and keep their subnet on the router."""
    neutron, router, _, subnet = await edge(api)

    async def change(verb, destination, hop, status=200):
        body = {"router": {"routes": [{"destination": destination, "nexthop": hop}]}}
        return await neutron.send("PUT", f"routers/{router}/{verb}_extraroutes", status, body)

    for destination in ("172.16.0.0/24", "172.16.0.0/24", "0.0.0.0/0"):
        await change("add", destination, "10.1.0.9")
    assert set(planned(hosts).routes) == {
        Route("172.16.0.0/24", "10.1.0.9"),
        Route("0.0.0.0/0", "10.1.0.9"),
        Route("::/0", "2001:db8::1"),
    }
    for destination, hop, why in (
        ("172.17.0.0/24", "10.9.0.9", "another machine on a subnet"),
        ("172.17.0.0/24", "10.1.0.1", "another machine on a subnet"),
        ("172.17.0.0/24", "10.1.0.255", "not a host address"),
        ("172.16.0.0/24", "10.1.0.8", "keep one"),
        ("fd77::/64", "10.1.0.9", "different IP versions"),
        ("203.0.113.0/24", "10.1.0.9", "collides"),
        ("203.0.113.64/26", "10.1.0.9", "collides"),
        ("172.17.0.0/24; flush ruleset", "10.1.0.9", "not a CIDR"),
    ):
        assert why in message(await change("add", destination, hop, 400))
    assert "remove the route first" in message(await connect(neutron, router, "remove", 409, subnet_id=subnet))
    left = (await change("remove", "0.0.0.0/0", "10.1.0.9"))["router"]["routes"]
    assert left == [{"destination": "172.16.0.0/24", "nexthop": "10.1.0.9"}]
    await neutron.update("router", router, routes=None)
    await connect(neutron, router, "remove", subnet_id=subnet)
    assert planned(hosts).inside == ()


async def test_a_second_router_joins_a_subnet_by_a_port(api, hosts):
    """Only on the project's own network. Floating addresses still go through the gateway."""
    neutron, first, network, subnet = await edge(api)
    second = (await neutron.create("router", name="edge", **{GATEWAY: {"network_id": api.public}}))["id"]
    port, spare, client = [await neutron.create("port", network_id=network) for _ in range(3)]
    assert "has a router already" in message(await connect(neutron, second, status=409, subnet_id=subnet))
    assert (await connect(neutron, second, port_id=port["id"]))["subnet_id"] == subnet
    assert hosts[0].plan.routers[second].inside[0].mac == port["mac_address"]
    assert "on subnet" in message(await connect(neutron, second, status=400, port_id=spare["id"]))
    assert "detach it first" in message(await connect(neutron, first, status=409, port_id=port["id"]))
    floating = await neutron.create("floatingip", floating_network_id=api.public, port_id=client["id"])
    assert floating["router_id"] == first
    assert "belongs to a router" in message(await neutron.update("floatingip", floating["id"], 400, port_id=port["id"]))
    assert "needs this route" in message(await connect(neutron, first, "remove", 409, subnet_id=subnet))
    shared = networks.CreateNetwork("shared", "admin", NewNetwork(shared=True), NewSubnet("10.7.0.0/24"))
    foreign = await neutron.create("port", network_id=(await api.cloud.ask(shared)).record.id)
    assert "another project's" in message(await connect(neutron, second, status=400, port_id=foreign["id"]))
    _, overlapping = await neutron.lan("203.0.113.0/25")
    assert "overlaps" in message(await connect(neutron, second, status=400, subnet_id=overlapping))
    for name, reason in {"public0": "make it the router's external gateway", "shared": "another project's"}.items():
        [visible] = (await neutron.send("GET", f"subnets?name={name}", 200))["subnets"]
        assert reason in message(await connect(neutron, second, status=400, subnet_id=visible["id"]))
    assert "from the router instead" in message(await neutron.send("DELETE", f"ports/{port['id']}", 409))
    await connect(neutron, second, "remove", port_id=port["id"])
    await neutron.send("GET", f"ports/{port['id']}", 404)


async def test_ports_of_a_floating_address_are_forwarded(api, hosts, monkeypatch):
    """No two share a port, the address is not attached meanwhile, and they go with their port."""
    neutron, _, network, _ = await edge(api)
    a, b = [await neutron.create("port", network_id=network, fixed_ips=[{"ip_address": f"10.1.0.{n}"}]) for n in (8, 9)]
    floating = await neutron.create("floatingip", floating_network_id=api.public)
    path, address = f"floatingips/{floating['id']}/port_forwardings", floating["floating_ip_address"]

    async def forward(status=201, **fields):
        body = {"port_forwarding": {"internal_port_id": a["id"], "protocol": "tcp", **fields}}
        return await neutron.send("POST", path, status, body)

    ssh = (await forward(external_port=2222, internal_port=22))["port_forwarding"]
    await forward(
        external_port_range="2220:2229", internal_port_range="20:29", protocol="udp", internal_port_id=b["id"]
    )
    await neutron.send("PUT", f"{path}/{ssh['id']}", body={"port_forwarding": {"external_port_range": "2200:2222"}})
    assert planned(hosts).translations == (
        Translation(address, "10.1.0.8", "tcp", 2200, 22, 23, to_one_port=True),
        Translation(address, "10.1.0.9", "udp", 2220, 20, 10),
    )
    monkeypatch.setattr(port_forwarding, "FORWARDED_PORTS_MAX", 40)
    bare = await neutron.create("port", network_id=(await neutron.create("network"))["id"])
    for status, fields, why in (
        (409, {"external_port": 2210}, "forwarded already"),
        (409, {"external_port_range": "1:8"}, "at most 40 ports"),
        (400, {"external_port_range": "9:8"}, "its lowest"),
        (400, {"external_port_range": "a"}, "like 8000:8010"),
        (400, {"external_port": 1, "protocol": "sctp"}, "tcp or udp"),
        (400, {"external_port": 1, "internal_port": None, "internal_port_range": "1:2"}, "as long as"),
        (400, {"external_port": 1, "internal_ip_address": "10.1.0.9"}, "does not have"),
        (400, {"external_port": 1, "internal_port_id": bare["id"]}, "no IPv4 address"),
    ):
        assert why in message(await forward(status, **{"internal_port": 1, **fields}))
    assert "remove them first" in message(await neutron.update("floatingip", floating["id"], 409, port_id=a["id"]))
    await neutron.update("port", a["id"], 409, fixed_ips=[{"ip_address": "10.1.0.77"}])
    await Neutron(await api.user("other", "bob")).send("GET", path, 404)
    await neutron.send("DELETE", f"ports/{b['id']}", 204)
    assert [each["id"] for each in (await neutron.send("GET", path))["port_forwardings"]] == [ssh["id"]]
    await neutron.send("DELETE", f"{path}/{ssh['id']}", 204)
    assert planned(hosts).translations == ()
    assert (await neutron.send("GET", f"floatingips/{floating['id']}"))["floatingip"]["router_id"] is None


async def test_one_project_cannot_take_all_forwarded_ports_of_a_shared_router(api):
    """It gets a share, and the next project can still forward."""
    shared = networks.CreateNetwork("shared", "admin", NewNetwork(shared=True), NewSubnet("10.7.0.0/24"))
    network = (await api.cloud.ask(shared)).record.id
    await api.cloud.ask(CreateRouter("edge", "admin", "public", "", "", ("shared",)))
    for project in ("greedy", "modest"):
        neutron = Neutron(await api.user(project))
        port = await neutron.create("port", network_id=network)
        floating = await neutron.create("floatingip", floating_network_id=api.public)
        for span, status in (("1:16384", 409), ("1:1024", 201), ("2000:2000", 409)):
            wanted = {"internal_port_id": port["id"], "external_port_range": span, "internal_port_range": span}
            path = f"floatingips/{floating['id']}/port_forwardings"
            answer = await neutron.send("POST", path, status, {"port_forwarding": wanted})
        assert "at most 1024 ports" in message(answer)


@pytest.mark.cluster
async def test_the_openstack_client(api, hosts, tmp_path):
    """Its commands for interfaces, routes and port forwarding."""
    await edge(api)
    login = {"AUTH_URL": f"{api.url}/identity/v3", "USERNAME": "alice", "PROJECT_NAME": "demo", "PASSWORD": PASSWORD}
    login |= {"USER_DOMAIN_NAME": "Default", "PROJECT_DOMAIN_NAME": "Default"}

    def work():
        with openstack(tmp_path, {f"OS_{key}": value for key, value in login.items()}) as run:
            run("network create dmz")
            run("subnet create dmz --network dmz --subnet-range 10.2.0.0/24")
            run("port create leg --network dmz")
            run("port create web --network dmz --fixed-ip ip-address=10.2.0.50")
            run("router add port edge leg")
            run("router add route edge --route destination=172.16.0.0/24,gateway=10.2.0.50")
            run("router set edge --external-gateway public --fixed-ip ip-address=203.0.113.77")
            assert run.json("router show edge")["routes"] == [{"destination": "172.16.0.0/24", "nexthop": "10.2.0.50"}]
            address = run.json("floating ip create public")["floating_ip_address"]
            forwarding = "floating ip port forwarding"
            ends = "--internal-protocol-port 80:81 --external-protocol-port 8080:8081 --internal-ip-address 10.2.0.50"
            made = run.json(f"{forwarding} create {address} --port web --protocol tcp {ends}")["id"]
            run(f"{forwarding} set {address} {made} --description shop --protocol udp")
            assert run.column(f"{forwarding} list {address}", "Description") == ["shop"]
            assert planned(hosts).translations == (Translation(address, "10.2.0.50", "udp", 8080, 80, 2),)
            run(f"{forwarding} delete {address} {made}")
            run("router remove route edge --route destination=172.16.0.0/24,gateway=10.2.0.50")
            run("router remove port edge leg")
            run("router unset edge --external-gateway")

    await trio.to_thread.run_sync(work)
    assert (planned(hosts).outside, len(planned(hosts).inside)) == (None, 1)


async def test_the_commands(api, hosts, monkeypatch):
    """They print the router's state and host, and refuse bad input in one line."""
    operations = control_operations(api.cloud.service)

    def ask(_, operation, arguments, _request):
        return json.loads(json.dumps(trio.from_thread.run(operations[operation], json.loads(json.dumps(arguments)))))

    async def run(line, code=0):
        answer = await trio.to_thread.run_sync(call, cli, shlex.split(line))
        assert answer.code == code, answer
        return answer.error if code else answer.out

    monkeypatch.setattr(Controller, "_ask", ask)
    monkeypatch.delenv("RINGSTEAD_PROJECT", raising=False)
    for name, number in (("lan", 1), ("dmz", 2)):
        await run(f"network create {name} --subnet 10.{number}.0.0/24")
        wanted = (WantedAddress(address=f"10.{number}.0.50"),)
        await api.cloud.ask(ports.CreatePort(f"{name}-port", "default", name, wanted))
    assert "needs an XCP-ng pool" in await run("router create edge --vm", 1)
    assert await run("router create r --external public --subnet lan --image x --wait") == "router r: active on h1\n"
    assert await run("router set r --name edge --no-snat") == "router edge: active on h1\n"
    await run("router add-port edge dmz-port")
    await run("router add-route edge 172.16.0.0/24 10.2.0.9")
    address = (await run("floating-ip create public")).strip()
    forwarded = await run(f"floating-ip forward {address} tcp 2222 --port lan-port --to 22")
    assert forwarded == f"{address} forwards tcp 2222 to 10.1.0.50:22 (port lan-port)\n"
    shown = [await run(line) for line in ("router show edge", "floating-ip list", f"floating-ip show {address}")]
    for part in ("source NAT   no", "172.16.0.0/24 via 10.2.0.9", "dmz: 10.2.0.50 in 10.2.0.0/24", "tcp 2222 to"):
        assert part in "".join(shown)
    assert "like 8000-8010" in await run(f"floating-ip forward {address} tcp ssh web", 2)
    assert "has no forwarding of udp 2222" in await run(f"floating-ip unforward {address} udp 2222", 1)
    assert "has no route" in await run("router remove-route edge 172.17.0.0/24", 1)
    await run(f"floating-ip unforward {address} tcp 2222")
    await run(f"floating-ip attach {address} --port lan-port")
    assert planned(hosts).translations == (Translation(address, "10.1.0.50"),)
    await run(f"floating-ip detach {address}")
    for line in ("remove-route edge 172.16.0.0/24", "remove-port edge dmz-port", "remove-subnet edge lan"):
        await run(f"router {line}")
    assert await run("router set edge --no-external") == "router edge: active\n"
    assert await run("router delete edge") == "router edge: deleted\n"


async def test_a_cluster_with_both_kinds_of_pool(hosts, tmp_path):
    """A router is a VM where that can work. Each kind says why it cannot join the other's network."""
    async with served_cloud(tmp_path) as cloud:
        record = PoolRecord("hosts", "hosts", "libvirt://cluster", "", "cluster-key", 0, 0, 0.0)
        await cloud.controller.request(lambda transaction: store.add(transaction.connection, record))
        cloud.controller.link(record, hosts.pool())
        await cloud.controller.refresher.poll()
        await cloud.ask(networks.CreateNetwork("lan", "demo", NewNetwork(overlay=True), NewSubnet("10.1.0.0/24")))

        async def is_on_hosts(name, **fields):
            work = await cloud.ask(CreateRouter(name, "demo", "", "small", "", **fields))
            await cloud.idle()
            return work.record.on_hosts

        assert await is_on_hosts("no-image")
        cloud.controller.self_service = SelfService(router_image="debian")
        assert await is_on_hosts("only-overlays")
        await cloud.do(networks.CreateNetwork("vlan", "demo", NewNetwork(vlan=7), NewSubnet("10.2.0.0/24")))
        assert not await is_on_hosts("usual")
        assert await is_on_hosts("named", subnets=("lan",))
        for request, why in (
            (AddRouterSubnet("usual", "demo", "lan"), "a router VM cannot reach.* is an overlay"),
            (AddRouterSubnet("named", "demo", "vlan"), "libvirt hosts cannot reach.*VLAN"),
            (UpdateRouter("usual", "demo", routes=(("0.0.0.0/0", "10.2.0.9"),)), "is a VM"),
        ):
            with pytest.raises(ServiceError, match=why):
                await cloud.ask(request)


@pytest.mark.parametrize("kind", [FloatingIpRecord, PortRecord])
async def test_a_forwarding_that_release_0_2_left_behind_stops_nothing(api, hosts, kind):
    """A controller of that release deletes a floating address or a port without knowing its forwardings."""
    neutron, router, network, _ = await edge(api)
    port = await neutron.create("port", network_id=network)
    floating = await neutron.create("floatingip", floating_network_id=api.public)
    wanted = {"internal_port_id": port["id"], "external_port": 22, "internal_port": 22}
    await neutron.send("POST", f"floatingips/{floating['id']}/port_forwardings", 201, {"port_forwarding": wanted})
    gone, tools = (port if kind is PortRecord else floating)["id"], api.cloud.controller.tools

    def delete(connection):
        release_addresses(connection, gone)
        store.remove(connection, kind, gone)

    await tools.database.transact(delete)
    await keeper.apply_for(tools)
    assert (planned(hosts).id, planned(hosts).translations) == (router, ())
    assert not any(each["port_forwardings"] for each in (await neutron.send("GET", "floatingips"))["floatingips"])
