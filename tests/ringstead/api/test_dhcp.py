"""Subnets with DHCP in a cluster of libvirt hosts: service addresses, routes, IPv6 modes, and what reaches the plan."""

from __future__ import annotations

import json
from dataclasses import replace
from functools import partial

import pytest
from sqlalchemy import event

from scheduler.drivers.network_plan import Route, autoconfigured
from scheduler.errors import ServiceError
from scheduler.first_boot import keys
from scheduler.first_boot.servers import FirstBoot, put_first_boot, record_first_boot, record_pending
from scheduler.lifecycle.backups import description
from scheduler.networks import ports
from scheduler.networks.guest_services import store_settings
from scheduler.networks.layout import read_ports
from scheduler.networks.operations import keeper
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet, SubnetChange
from scheduler.networks.plan import guests
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.compute.guest_services import GuestServicesRecord
from scheduler.records.network.networks import AddressRecord, Protection, SubnetRecord
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests import networks
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_overlays import NETWORKS, PORTS, SUBNETS, post
from tests.scheduler.served import served_cloud
from tests.support.model_hosts import model_cloud, model_hosts

KEY = keys.generate("zoe")[0].line
ROUTE = {"destination": "192.168.0.0/16", "nexthop": "10.0.0.9"}


@pytest.fixture
def hosts():
    with model_hosts(1) as made:
        yield made


@pytest.fixture
async def api(hosts, tmp_path):
    async with served_api(tmp_path, make_cloud=partial(model_cloud, hosts)) as served:
        yield served


@pytest.fixture
async def cloud(hosts, tmp_path):
    async with model_cloud(hosts, tmp_path) as made:
        yield made


def transact(cloud, work):
    return cloud.controller.tools.database.transact(work)


async def plan_of(cloud, hosts):
    await keeper.apply_for(cloud.controller.tools)
    return hosts[0].plan


async def create(cloud, name="lan", subnet=None, **wanted):
    made = await cloud.ask(
        networks.CreateNetwork(name, "demo", NewNetwork(**wanted), subnet or NewSubnet("10.0.0.0/24"))
    )
    await cloud.idle()
    return made


async def add_server(cloud, key, name, created_s=0.0, project="demo", **first_boot):
    """Only its records, with a port on `lan`."""

    def add(connection):
        server = ServerRecord(key, name, project, ServerState.STOPPED, 1, 1, 1, f"{key}-disk", "small", created_s)
        store.add(connection, server)
        record_first_boot(connection, server, FirstBoot(**first_boot))
        ports.add_nics(connection, lambda: f"{key}-port", server, [ports.NewNic("lan")], [])

    await transact(cloud, add)


@pytest.mark.medium
async def test_a_subnet_takes_a_service_address_while_it_has_dhcp(api, hosts):
    """The address makes way for a new gateway, goes to no port, and does not keep the subnet from being deleted."""
    neutron = await api.user()
    network = await post(neutron, NETWORKS, name="lan")
    subnet = await post(neutron, SUBNETS, network_id=network["id"], cidr="10.0.0.0/24", host_routes=[ROUTE])
    assert (subnet["enable_dhcp"], subnet["host_routes"]) == (True, [ROUTE])

    async def planned(**change):
        answer = await neutron.put(f"{SUBNETS}/{subnet['id']}", json={"subnet": change})
        assert answer.status_code == 200, answer.text
        return (await plan_of(api.cloud, hosts)).networks[network["id"]].subnets[0]

    first = await planned(name="same")
    assert (first.service_address, first.routes) == ("10.0.0.2", (Route("192.168.0.0/16", "10.0.0.9"),))
    assert (await planned(gateway_ip="10.0.0.2")).service_address == "10.0.0.1"
    wanted = {"network_id": network["id"], "fixed_ips": [{"ip_address": "10.0.0.1"}]}
    assert (await neutron.post(PORTS, json={"port": wanted})).status_code == 409
    assert await planned(enable_dhcp=False, host_routes=[]) == replace(
        first, gateway="10.0.0.2", service_address="", routes=()
    )
    port = await post(neutron, PORTS, **wanted)
    assert (await planned(enable_dhcp=True)).service_address == "10.0.0.3"
    assert (await neutron.delete(f"{SUBNETS}/{subnet['id']}")).status_code == 409
    await neutron.delete(f"{PORTS}/{port['id']}")
    assert (await neutron.delete(f"{SUBNETS}/{subnet['id']}")).status_code == 204
    await post(neutron, SUBNETS, network_id=network["id"], cidr="10.0.0.0/24")
    assert (await neutron.delete(f"{NETWORKS}/{network['id']}")).status_code == 204
    assert await transact(api.cloud, lambda c: store.count_of(c, AddressRecord)) == 0


@pytest.mark.medium
async def test_a_subnet_may_have_no_pools_and_a_port_no_address(api):
    """Heat empties both lists; named addresses still work, and other changes leave the pools empty."""
    neutron = await api.user()
    lan = {"network_id": (await post(neutron, NETWORKS))["id"]}
    path = f"{SUBNETS}/{(await post(neutron, SUBNETS, **lan, cidr='10.0.0.0/24'))['id']}"
    for change in ({"allocation_pools": []}, {"gateway_ip": "10.0.0.9"}):
        assert (await neutron.put(path, json={"subnet": change})).json()["subnet"]["allocation_pools"] == []
    assert (await neutron.post(PORTS, json={"port": lan})).status_code == 409
    assert (await post(neutron, PORTS, **lan, fixed_ips=[]))["fixed_ips"] == []
    for _ in range(2):
        port = await post(neutron, PORTS, **lan, fixed_ips=[{"ip_address": "10.0.0.50"}])
        answer = await neutron.put(f"{PORTS}/{port['id']}", json={"port": {"fixed_ips": []}})
        assert answer.json()["port"]["fixed_ips"] == []
    await neutron.put(path, json={"subnet": {"allocation_pools": [{"start": "10.0.0.70", "end": "10.0.0.79"}]}})
    assert (await post(neutron, PORTS, **lan))["fixed_ips"][0]["ip_address"] == "10.0.0.71"


@pytest.mark.medium
async def test_bad_routes_and_modes_are_refused(api):
    """Each with its reason, and no subnet is left."""
    neutron = await api.user()
    network = await post(neutron, NETWORKS, name="lan")
    many = [{**ROUTE, "destination": f"172.16.{number}.0/24"} for number in range(21)]
    for fields, words in (
        ({"host_routes": [{**ROUTE, "nexthop": "fd00::1"}]}, "not for IPv4"),
        ({"host_routes": [{**ROUTE, "destination": "fd00::/8"}]}, "not for IPv4"),
        ({"host_routes": [{**ROUTE, "destination": "1.0.0.0/8\ndhcp-script=x"}]}, "not a CIDR"),
        ({"host_routes": [ROUTE, ROUTE]}, "two routes"),
        ({"host_routes": many}, "at most 20"),
        ({"ipv6_ra_mode": "slaac"}, "no IPv6 mode"),
        ({"cidr": "fd00::/64", "ipv6_ra_mode": "magic"}, "'magic' is not"),
        ({"cidr": "fd00::/64", "ipv6_ra_mode": "slaac", "ipv6_address_mode": "dhcpv6-stateful"}, "must be the same"),
        ({"cidr": "fd00::/64", "ipv6_ra_mode": "slaac", "enable_dhcp": False}, "needs DHCP"),
        ({"cidr": "fd00::/80", "ipv6_address_mode": "slaac"}, "needs a /64"),
        ({"cidr": "fd00::/48"}, "at most a /64"),
    ):
        answer = await neutron.post(
            SUBNETS, json={"subnet": {"network_id": network["id"], "cidr": "10.0.0.0/24", **fields}}
        )
        assert (answer.status_code, words in answer.text) == (409 if "at most a /64" in words else 400, True), (
            answer.text
        )
    assert (await neutron.get(SUBNETS)).json()["subnets"] == []


@pytest.mark.medium
async def test_slaac_ports_have_the_address_of_their_mac_and_the_router_advertises(api, hosts):
    """No other address can be chosen, but the router takes the gateway's."""
    neutron = await api.user()
    network = await post(neutron, NETWORKS, name="lan")
    modes = {"ipv6_address_mode": "slaac", "ipv6_ra_mode": "slaac"}
    subnet = await post(neutron, SUBNETS, network_id=network["id"], cidr="fd00::/64", **modes)
    assert modes.items() <= subnet.items()
    for fields in ({}, {"fixed_ips": [{"subnet_id": subnet["id"]}]}):
        port = await post(neutron, PORTS, network_id=network["id"], **fields)
        assert port["fixed_ips"][0]["ip_address"] == autoconfigured("fd00::/64", port["mac_address"])
    chosen = {"network_id": network["id"], "fixed_ips": [{"ip_address": "fd00::9"}]}
    assert "SLAAC" in (await neutron.post(PORTS, json={"port": chosen})).text
    router = await post(neutron, "/network/v2.0/routers", name="edge")
    path = f"/network/v2.0/routers/{router['id']}/add_router_interface"
    assert (await neutron.put(path, json={"subnet_id": subnet["id"]})).status_code == 200
    plan = await plan_of(api.cloud, hosts)
    [planned] = plan.networks[network["id"]].subnets
    assert (planned.slaac, plan.routers[router["id"]].inside[0].advertised) == (True, (planned,))


@pytest.mark.medium
async def test_dhcp_is_the_default_only_on_overlays(cloud):
    """A provider network has it on request, and a plain bridge never."""
    assert (await create(cloud)).subnets[0].service_address == "10.0.0.2"
    assert (await create(cloud, "wire", pool_network="br0")).subnets[0].service_address == ""
    required = SubnetChange(dhcp_asked=True, dhcp_required=True)
    await cloud.ask(networks.UpdateSubnet("wire", "demo", change=required))
    assert (await cloud.ask(networks.ShowNetwork("wire"))).subnets[0].service_address == "10.0.0.2"
    await cloud.ask(networks.DeleteNetwork("wire", "demo"))
    await create(cloud, "plain", pool_network="br0", protection=Protection.NONE)
    with pytest.raises(ServiceError, match="plain bridge"):
        await cloud.ask(networks.UpdateSubnet("plain", "demo", change=required))


@pytest.mark.medium
async def test_a_stored_wish_takes_no_address(cloud, tmp_path):
    """Not for a subnet of release 0.2 when it is changed, and not on XCP-ng."""
    [old] = (await create(cloud, "wire", pool_network="br0")).subnets
    await transact(cloud, lambda c: store.change(c, SubnetRecord, old.record.id, dhcp_asked=True))
    await cloud.ask(networks.UpdateSubnet("wire", "demo", change=SubnetChange(dns=("10.0.0.53",))))
    assert (await cloud.ask(networks.ShowNetwork("wire"))).subnets[0].used_count == 0
    (tmp_path / "xen").mkdir()
    async with served_cloud(tmp_path / "xen") as xen:
        [subnet] = (await create(xen, subnet=NewSubnet("10.0.0.0/24", dhcp_asked=True), vlan=100)).subnets
        assert (subnet.record.dhcp_asked, subnet.used_count) == (True, 0)


@pytest.mark.medium
async def test_the_metadata_address_goes_to_no_port(api):
    """Neither by allocation nor by request."""
    await transact(api.cloud, lambda c: store_settings(c, GuestServicesRecord(metadata_address="10.0.0.3")))
    neutron = await api.user()
    network = await post(neutron, NETWORKS, name="lan")
    await post(neutron, SUBNETS, network_id=network["id"], cidr="10.0.0.0/24")
    assert (await post(neutron, PORTS, network_id=network["id"]))["fixed_ips"][0]["ip_address"] == "10.0.0.4"
    wanted = {"network_id": network["id"], "fixed_ips": [{"ip_address": "10.0.0.3"}]}
    assert "metadata service" in (await neutron.post(PORTS, json={"port": wanted})).text


async def test_the_older_server_keeps_a_name_and_no_server_gets_a_foreign_one(cloud, hosts):
    """Only the first label counts."""
    network = (await create(cloud)).record
    await add_server(cloud, "a", "Web 1", 2.0)
    await add_server(cloud, "b", "other", 1.0, hostname="web-1.example.org")
    await add_server(cloud, "c", "wpad")
    plan = await plan_of(cloud, hosts)
    assert {port.owner_id: port.hostname for port in plan.networks[network.id].ports} == {
        "a": "",
        "b": "web-1",
        "c": "",
    }
    assert (plan.networks[network.id].domain, plan.metadata) == ("cloud.internal", {})


async def test_a_name_that_two_projects_use_on_a_shared_network_leads_nowhere(cloud, hosts):
    """One project's connections to its own server would otherwise reach the other's."""
    network = (await create(cloud, shared=True)).record
    await add_server(cloud, "a", "db", 1.0, "other")
    await add_server(cloud, "b", "db", 2.0)
    await add_server(cloud, "c", "web", 3.0)
    planned = (await plan_of(cloud, hosts)).networks[network.id].ports
    assert {port.owner_id: port.hostname for port in planned} == {"a": "", "b": "", "c": "web"}


async def test_metadata_follows_the_records_and_user_data_is_read_once(cloud, hosts):
    """A rebuilt or rescued system gets its own. The network data is what DHCP would say."""
    settings = GuestServicesRecord(domain="lab.test", metadata_address="10.0.1.254", dns_forwarders=("10.0.1.53",))
    await transact(cloud, lambda c: store_settings(c, settings))
    await create(cloud, subnet=NewSubnet("10.0.0.0/24", routes=(("0.0.0.0/0", "10.0.0.9"),)))
    await add_server(cloud, "a", "web", public_keys=(KEY,), user_data=b"#!/bin/sh\n")

    async def served(name):
        return (await plan_of(cloud, hosts)).metadata["a"].documents[f"openstack/latest/{name}"]

    data = json.loads(await served("network_data.json"))
    assert (data["links"][0]["mtu"], data["services"]) == (1450, [{"type": "dns", "address": "10.0.0.2"}])
    routes = [(each["network"], each["gateway"]) for each in data["networks"][0]["routes"]]
    assert routes == [("0.0.0.0", "10.0.0.9"), ("10.0.1.254", "10.0.0.2")]
    assert (hosts[0].plan.cluster.metadata_address, hosts[0].plan.cluster.dns_forwarders) == (
        "10.0.1.254",
        ("10.0.1.53",),
    )

    statements = []
    event.listen(cloud.controller.tools.database.engine, "before_cursor_execute", lambda *a: statements.append(a[2]))
    await transact(cloud, lambda c: store.change(c, ServerRecord, "a", metadata={"role": "db"}))
    meta = json.loads(await served("meta_data.json"))
    assert (meta["uuid"], meta["meta"], meta["public_keys"]) == ("a", {"role": "db"}, {"key-0": KEY})
    tags, places = {"v1": "db", "left": "old"}, {"v1": ["pci", "0000:00:0d.0", ""]}
    await transact(cloud, lambda c: store.change(c, ServerRecord, "a", device_tags=tags, device_places=places))
    disk = {"type": "disk", "bus": "pci", "address": "0000:00:0d.0", "serial": "v1", "tags": ["db"]}
    assert (meta["devices"], json.loads(await served("meta_data.json"))["devices"]) == ([], [disk])
    assert await served("user_data") == b"#!/bin/sh\n"
    assert not any(each.startswith("SELECT first_boots.user_data") for each in statements)

    await transact(cloud, lambda c: put_first_boot(c, FirstBootRecord("a", "second", "web", user_data=b"#!/bin/zz\n")))
    await transact(cloud, lambda c: record_pending(c, FirstBootRecord("a", "third", "web", user_data=b"rescue")))
    assert await served("user_data") == b"#!/bin/zz\n"
    assert any(each.startswith("SELECT first_boots.user_data") for each in statements)
    await transact(cloud, lambda c: store.change(c, ServerRecord, "a", rescue_image="debian"))
    assert await served("user_data") == b"rescue"


async def test_too_much_user_data_does_not_stop_the_plan(cloud, hosts, monkeypatch):
    """The server with the most goes without metadata, and its network says so."""
    monkeypatch.setattr(guests, "METADATA_BYTES_MAX", 20_000)
    await transact(cloud, lambda c: store_settings(c, GuestServicesRecord(metadata_address="10.0.0.254")))
    await create(cloud)
    await add_server(cloud, "a", "large", user_data=b"#!/bin/sh\n" + b"#" * 18_000)
    await add_server(cloud, "b", "small")
    assert list((await plan_of(cloud, hosts)).metadata) == ["b"]
    assert "server a gets no metadata" in (await cloud.ask(networks.ShowNetwork("lan"))).problems[0]


async def test_many_servers_of_one_project_do_not_take_anothers_metadata(cloud, hosts, monkeypatch):
    """The project that has most loses some, although each of its servers has less than the other's."""
    monkeypatch.setattr(guests, "METADATA_BYTES_MAX", 30_000)
    await transact(cloud, lambda c: store_settings(c, GuestServicesRecord(metadata_address="10.0.0.254")))
    await create(cloud, shared=True)
    await add_server(cloud, "modest", "modest", user_data=b"#" * 8000)
    for key in "abcdef":
        await add_server(cloud, key, key, project="greedy", user_data=b"#" * 3000)
    served = (await plan_of(cloud, hosts)).metadata
    assert ("modest" in served, 1 < len(served) < 7) == (True, True)


async def test_a_restored_server_gets_its_old_addresses_on_a_network_with_slaac(cloud):
    """Its IPv6 address follows from its old MAC, and not from the one that a new port begins with."""
    await create(cloud)
    await cloud.ask(networks.CreateSubnet("six", "demo", "lan", NewSubnet("fd00::/64", ipv6_address_mode="slaac")))
    mac = "02:00:00:00:00:07"
    nic = description.SavedNic(mac, "lan", True, ["10.0.0.77", autoconfigured("fd00::/64", mac)])
    server = ServerRecord("a", "web", "demo", ServerState.BUILDING, 1, 1, 1, "a-disk", "small", 0.0)

    def restore(transaction):
        return description._add_port(transaction, server, nic, {}, same=True), read_ports(
            transaction.connection, server.id
        )

    notice, [port] = await cloud.controller.request(restore)
    assert (notice, port.record.mac, [each.address for each in port.fixed]) == ("", mac, nic.addresses)
