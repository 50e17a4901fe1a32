"""What a member chooses for a port stays on the member's own network, and within limits."""

from __future__ import annotations

import pytest

from scheduler.errors import ServiceError
from scheduler.lifecycle.self_service import SelfService
from scheduler.networks.layout import read_layout
from scheduler.networks.ports import ADDRESSES_MAX, NewNic
from scheduler.records import store
from scheduler.records.network.networks import PortRecord
from scheduler.requests import backups, servers
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_network import Neutron
from tests.ringstead.api.test_routers import api, connect, edge, hosts, message  # noqa: F401 (fixtures)

pytestmark = pytest.mark.slow
# ruff: noqa: F811 (the imported fixtures are arguments)

MAC = "00:00:5e:00:53:01"


@pytest.fixture
async def xcp(tmp_path):
    async with served_api(tmp_path) as served:
        served.cloud.controller.self_service = SelfService(range(100, 103), router_image="debian")
        yield served


async def test_xcp_ng_gets_no_flow_for_a_mac_that_a_member_chose(xcp):
    """Such a flow holds on all VLANs: not as a server's NIC, not as a router's, and not as a member of a group."""
    cloud, neutron = xcp.cloud, Neutron(await xcp.user())
    network, _ = await neutron.lan()
    group = (await neutron.create("security_group"))["id"]
    ssh = {"direction": "ingress", "protocol": "tcp", "port_range_min": 22, "port_range_max": 22}
    await neutron.create("security_group_rule", security_group_id=group, remote_group_id=group, **ssh)
    member = {"network_id": network, "security_groups": [group]}
    port = await neutron.create("port", **member, mac_address=MAC)
    with pytest.raises(ServiceError, match="all VLANs"):
        await cloud.create("web", cards=[NewNic("", port=port["id"])])
    router = await neutron.create("router", name="r")
    assert "all VLANs" in message(await connect(neutron, router["id"], "add", 400, port_id=port["id"]))

    usual = await neutron.create("port", **member)
    root = Neutron(await xcp.user("ops", "root", admin=True))
    given = await root.create("port", **member, project_id="demo", mac_address="00:00:5e:00:53:02")
    await cloud.create("web", cards=[NewNic("", port=given["id"])])
    layout = await cloud.controller.read(read_layout)
    [nic] = [layout.nic(each) for each in layout.all_ports() if each.id == given["id"]]
    assert {flow.mac for flow in nic.flows} == {given["mac_address"], usual["mac_address"]}


async def test_a_restore_keeps_a_chosen_mac_and_address_only_on_the_own_network(xcp):
    """A backup knows its network by name, which a shared network can have too."""
    cloud, neutron, root = xcp.cloud, Neutron(await xcp.user()), Neutron(await xcp.user("ops", "root", admin=True))
    own = (await neutron.create("network", name="lan", port_security_enabled=False))["id"]
    await neutron.create("subnet", network_id=own, cidr="10.1.0.0/24")
    port = await neutron.create("port", network_id=own, mac_address=MAC, fixed_ips=[{"ip_address": "10.1.0.9"}])
    await cloud.create("web", cards=[NewNic("", port=port["id"])])
    await cloud.do(backups.CreateBackup("night", "demo", server="web"))
    await cloud.do(servers.DeleteServer("web", "demo"))
    await neutron.send("DELETE", f"ports/{port['id']}", 204)

    await cloud.do(backups.RestoreNewServer("night", "demo", "web"))
    [restored] = await cloud.controller.read(lambda c: store.all_of(c, PortRecord))
    assert (restored.mac, restored.member_mac) == (MAC, True)
    await cloud.do(servers.DeleteServer("web", "demo"))

    await neutron.send("DELETE", f"networks/{own}", 204)
    shared = (await root.create("network", name="lan", shared=True))["id"]
    offered = [{"start": "10.1.0.100", "end": "10.1.0.200"}]
    await root.create("subnet", network_id=shared, cidr="10.1.0.0/24", allocation_pools=offered)
    await cloud.do(backups.RestoreNewServer("night", "demo", "web"))
    [there] = (await neutron.send("GET", "ports"))["ports"]
    assert (there["mac_address"] == MAC, there["fixed_ips"][0]["ip_address"]) == (False, "10.1.0.100")


async def test_addresses_are_limited_for_each_port_and_each_request(api):
    """However many SLAAC subnets the network has."""
    neutron = Neutron(await api.user())
    network, subnet = await neutron.lan()
    blocks = [f"fd00:{number + 1}::/64" for number in range(ADDRESSES_MAX + 1)]
    slaac = [{"network_id": network, "cidr": each, "ipv6_address_mode": "slaac"} for each in blocks]
    await neutron.send("POST", "subnets", 201, {"subnets": slaac})
    assert len((await neutron.create("port", network_id=network))["fixed_ips"]) == ADDRESSES_MAX
    full = {"network_id": network, "fixed_ips": [{"subnet_id": subnet}] * ADDRESSES_MAX}
    assert "at most 500 addresses" in str(await neutron.send("POST", "ports", 400, {"ports": [full] * 32}))


async def test_a_floating_ip_moves_between_a_ports_addresses_only_when_asked(api, hosts):
    """An update that only repeats its port leaves it."""
    neutron, _, network, subnet = await edge(api)
    port = await neutron.create("port", network_id=network, fixed_ips=[{"subnet_id": subnet}] * 2)
    floating = await neutron.create("floatingip", floating_network_id=api.public, port_id=port["id"])
    [other] = {each["ip_address"] for each in port["fixed_ips"]} - {floating["fixed_ip_address"]}
    for fields in ({"fixed_ip_address": other}, {}):
        updated = await neutron.update("floatingip", floating["id"], port_id=port["id"], **fields)
        assert updated["fixed_ip_address"] == other
