"""Networks in a cluster that has only libvirt hosts: defaults, MTUs, provider networks, and what reaches the plan."""

from __future__ import annotations

import json
import re
from dataclasses import replace
from functools import partial

import pytest
import trio

from ringstead.commands.cloud.client import Controller
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.errors import ServiceError
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.lifecycle.actions.server_build import network_of
from scheduler.networks.operations import keeper
from scheduler.networks.operations.overlays import VNI_FIRST, free_vni
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet, SubnetChange
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord, PortRecord, Protection, RuleRecord
from scheduler.requests import networks, ports
from scheduler.requests.hosts import DisableHost
from scheduler.requests.pools import SetPool
from scheduler.requests.projects import SetNetworkQuota
from scheduler.requests.qos_policies import CreateQosPolicy
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_front_ends import ringstead
from tests.scheduler.served import served_cloud
from tests.support.model_hosts import model_cloud, model_hosts

NETWORKS, SUBNETS, PORTS = (f"/network/v2.0/{kind}" for kind in ("networks", "subnets", "ports"))


@pytest.fixture
def hosts():
    with model_hosts(2) as made:
        yield made


@pytest.fixture
async def api(hosts, tmp_path):
    async with served_api(tmp_path, make_cloud=partial(model_cloud, hosts)) as served:
        yield served


@pytest.fixture
def cloud_of(hosts, tmp_path):
    """For tests that change the hosts first."""
    return partial(model_cloud, hosts, tmp_path)


async def create(cloud, name="lan", subnet=None, **wanted):
    request = networks.CreateNetwork(name, "demo", NewNetwork(**wanted), subnet and NewSubnet(subnet))
    made = await cloud.ask(request)
    await cloud.idle()
    await keeper.apply_for(cloud.controller.tools)
    return made.record


async def post(client, path, **fields):
    noun = path.rpartition("/")[2].removesuffix("s")
    answer = await client.post(path, json={noun: fields})
    assert answer.status_code == 201, answer.text
    return answer.json()[noun]


@pytest.mark.medium
async def test_a_port_on_a_network_without_a_subnet_has_no_address(api):
    """As in Neutron, it gets none when a subnet is added, but it can ask for one."""
    neutron = await api.user()
    network = await post(neutron, NETWORKS, name="lan")
    port = await post(neutron, PORTS, network_id=network["id"])
    assert (port["fixed_ips"], len(port["mac_address"])) == ([], 17)
    subnet = await post(neutron, SUBNETS, network_id=network["id"], cidr="10.0.0.0/24", ip_version=4)
    path = f"{PORTS}/{port['id']}"
    assert (await neutron.get(path)).json()["port"]["fixed_ips"] == []
    changed = await neutron.put(path, json={"port": {"fixed_ips": [{"subnet_id": subnet["id"]}]}})
    assert [each["subnet_id"] for each in changed.json()["port"]["fixed_ips"]] == [subnet["id"]]
    assert (await neutron.delete(path)).status_code == 204
    assert (await neutron.delete(f"{NETWORKS}/{network['id']}")).status_code == 204


@pytest.mark.medium
async def test_members_get_overlays_with_security_groups_and_the_same_addresses(api, hosts):
    """Each has its own VNI, IPv4 and IPv6. Deleting one takes it from the hosts."""
    neutron, made = await api.user(), []
    for fields in ({}, {"provider:network_type": "vxlan", "mtu": 1400}):
        network = await post(neutron, NETWORKS, name="lan", **fields)
        for version, cidr in ((4, "10.0.0.0/24"), (6, "fd00::/64")):
            await post(neutron, SUBNETS, network_id=network["id"], cidr=cidr, ip_version=version)
        made.append((network, await post(neutron, PORTS, network_id=network["id"])))
    await keeper.apply_for(api.cloud.controller.tools)
    one, other = (hosts[1].plan.networks[network["id"]] for network, _ in made)
    assert [each["mtu"] for each, _ in made] == [one.mtu, other.mtu] == [1450, 1400]
    assert VNI_FIRST <= one.vni != other.vni
    assert one.ports[0].addresses == other.ports[0].addresses
    assert (len(one.ports[0].addresses), one.ports[0].filtered, one.ports[0].anti_spoofing) == (2, True, True)
    await neutron.delete(f"{PORTS}/{made[0][1]['id']}")
    await neutron.delete(f"{NETWORKS}/{one.id}")
    await keeper.apply_for(api.cloud.controller.tools)
    assert list(hosts[1].plan.networks) == [other.id]


@pytest.mark.medium
async def test_the_network_api_refuses_what_hosts_or_rights_do_not_allow(api):
    """And an unused network's MTU can change within the same limits."""
    neutron = await api.user()
    vxlan = {"provider:network_type": "vxlan"}
    for fields, status, says in (
        ({"mtu": 100}, 400, "outside 576..9000"),
        ({"mtu": 1500}, 409, "at most 1450 bytes"),
        (vxlan | {"provider:segmentation_id": 5}, 403, "only administrators"),
        (vxlan | {"provider:physical_network": "eth0"}, 400, "not for vxlan"),
        ({"shared": True}, 403, "only administrators"),
        ({"provider:network_type": "vlan"}, 400, "no VLANs for projects"),
    ):
        answer = await neutron.post(NETWORKS, json={"network": fields})
        assert (answer.status_code, says in answer.text) == (status, True), answer.text
    network = await post(neutron, NETWORKS, mtu=1200)
    path, six = f"{NETWORKS}/{network['id']}", {"network_id": network["id"], "cidr": "fd00::/64", "ip_version": 6}
    assert "at least 1280" in (await neutron.post(SUBNETS, json={"subnet": six})).text
    assert (await neutron.put(path, json={"network": {"mtu": 1300}})).json()["network"]["mtu"] == 1300
    await post(neutron, SUBNETS, **six)
    for mtu, says in ((1279, "at least 1280"), (1451, "at most 1450"), (0, "outside")):
        assert says in (await neutron.put(path, json={"network": {"mtu": mtu}})).text
    await api.cloud.ask(SetNetworkQuota(network["project_id"], {"networks": 1}))
    assert "quota" in (await neutron.post(NETWORKS, json={"network": {}})).text


@pytest.mark.medium
@pytest.mark.parametrize(("address", "underlay", "mtu"), [("192.0.2.2", 1400, 1350), ("2001:db8::2", 1500, 1430)])
async def test_the_mtu_fits_the_smallest_host(hosts, cloud_of, address, underlay, mtu):
    """A network with a larger one excludes that host, and says why."""
    hosts[1].address, hosts[1].status = address, replace(hosts[1].status, underlay_mtu=underlay)
    async with cloud_of() as cloud:
        assert (await create(cloud)).mtu == mtu
        await create(cloud, "large", mtu=1450)
        [obstacle] = (await cloud.ask(networks.ShowNetwork("large"))).obstacles
    assert obstacle.startswith(f"host h2 carries at most {mtu} bytes")


@pytest.mark.medium
async def test_provider_networks_are_in_the_plan_with_their_device(hosts, cloud_of):
    """A host without VLAN devices or a network agent is excluded, except from a plain bridge without protection."""
    hosts[0].status, hosts[0].bridges = replace(hosts[0].status, makes_vlans=True), ("br0", "br1", SWITCHED)
    hosts.append(replace(hosts[1], name="h3", address="192.0.2.3", bridges=("br0", "br1"), calls=[]))
    async with cloud_of() as cloud:
        made = [
            await create(cloud, "guarded", pool_network="br0", protection=Protection.SECURITY_GROUPS),
            await create(cloud, "plain", pool_network="br1", protection=Protection.NONE),
            await create(cloud, "tagged", vlan=7),
        ]
        obstacles = [(await cloud.ask(networks.ShowNetwork(each.name))).obstacles for each in made]
    parts = [hosts[1].plan.networks[each.id] for each in made]
    assert [(each.device, each.vlan, each.mtu) for each in parts] == [
        ("br0", 0, 1500),
        ("br1", 0, 1500),
        ("eth0", 7, 1500),
    ]
    assert [[reason[:28] for reason in each] for each in obstacles] == [
        ["host h3 runs no network agen"],
        ["host h2 has no interface on "],
        ["host h2 has a kernel without", "host h3 runs no network agen"],
    ]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("feature", "update", "used", "unused"),
    [
        ("admin_state_up", networks.UpdateNetwork, {"up": False}, {"up": True}),
        ("admin_state_up", ports.UpdatePort, {"up": False}, {"up": True}),
        ("bandwidth", networks.UpdateNetwork, {"qos_policy": "slow"}, {"qos_policy": ""}),
        ("bandwidth", ports.UpdatePort, {"qos_policy": "slow"}, {"qos_policy": ""}),
        (
            "DHCP",
            networks.UpdateSubnet,
            {"change": SubnetChange(dhcp_asked=True, dhcp_required=True)},
            {"change": SubnetChange(dhcp_asked=False)},
        ),
    ],
)
async def test_a_vlan_on_a_plain_bridge_refuses_what_needs_an_agent(hosts, cloud_of, feature, update, used, unused):
    """No agent sees its frames there. Whichever of the mapping and the feature comes second is refused."""
    hosts[0].status = replace(hosts[0].status, makes_vlans=True)
    async with cloud_of() as cloud:
        network = await create(cloud, "tagged", "10.7.0.0/24", vlan=7, protection=Protection.NONE)
        await cloud.ask(ports.CreatePort("tagged", "demo", "tagged"))
        await cloud.ask(CreateQosPolicy("slow", "demo"))
        mapping = SetPool(next(iter(cloud.controller.tools.pools.links)), {network.pool_network: "br0"})
        await cloud.ask(mapping)
        with pytest.raises(ServiceError, match=feature):
            await cloud.ask(update("tagged", "demo", **used))
        await cloud.ask(replace(mapping, networks={network.pool_network: ""}))
        await cloud.ask(update("tagged", "demo", **used))
        with pytest.raises(ServiceError, match=feature):
            await cloud.ask(mapping)
        await cloud.ask(update("tagged", "demo", **unused))
        await cloud.ask(mapping)


async def test_bad_networks_are_refused_with_the_reason(cloud_of):
    """The pseudo-bridge of all overlays cannot be named, and is nobody's first network."""
    async with cloud_of() as cloud:
        await create(cloud, vni=5)
        for wanted, says in (
            ({"pool_network": SWITCHED, "protection": Protection.NONE}, "no pool has a network"),
            ({"overlay": True, "vlan": 7}, "only one kind"),
            ({"vni": 5}, "has VNI 5 already"),
            ({"vni": 1 << 24}, "outside"),
            ({"vlan": 7, "device": "eth0"}, "without VLAN devices"),
            ({"vlan": 7, "device": ".."}, "not the name of an interface"),
            ({"pool_network": "br0", "protection": Protection.NONE, "mtu": 1400}, "cannot set the MTU"),
        ):
            with pytest.raises(ServiceError, match=says):
                await create(cloud, "bad", **wanted)
        inventory = cloud.controller.tools.pools.seen("hosts")
        assert [each.name for each in inventory.networks if each.uuid == network_of(inventory, "", "h1")] == ["br0"]


@pytest.mark.medium
async def test_security_groups_are_the_usual_protection_only_here(cloud_of, tmp_path):
    """An XCP-ng cluster keeps its defaults, and has no overlays."""
    request = networks.CreateNetwork("lan", "demo", usual_on_libvirt=True)
    async with cloud_of() as cloud:
        record = (await cloud.ask(request)).record
    assert (record.kind, record.protection) == ("overlay", Protection.SECURITY_GROUPS)
    (tmp_path / "xen").mkdir()
    async with served_cloud(tmp_path / "xen") as cloud:
        record = (await cloud.ask(replace(request, wanted=NewNetwork(vlan=7)))).record
        assert (record.kind, record.protection, record.mtu) == ("vlan", Protection.ANTI_SPOOFING, 0)
        for wanted, says in (
            ({"overlay": True}, "needs libvirt hosts"),
            ({"vlan": 8, "mtu": 1400}, "cannot set the MTU"),
        ):
            with pytest.raises(ServiceError, match=says):
                await create(cloud, "other", **wanted)


@pytest.mark.medium
async def test_a_damaged_record_is_left_out_alone_and_reported(hosts, cloud_of):
    """The other ports, rules and networks stay in the plan."""
    async with cloud_of() as cloud:
        lan = await create(cloud, subnet="10.0.0.0/24", protection=Protection.SECURITY_GROUPS)
        broken = await create(cloud, "broken")
        good, bad = [await cloud.ask(ports.CreatePort("", "demo", "lan")) for _ in range(2)]

        def damage(connection):
            rule = store.all_of(connection, RuleRecord)[0]
            store.add(connection, replace(rule, id="damaged", remote_cidr="0/0; flush ruleset"))
            store.change(connection, PortRecord, bad.id, mac="no MAC")
            store.change(connection, NetworkRecord, broken.id, mtu=1)
            return store.count_of(connection, RuleRecord) - 1

        rule_count = await cloud.controller.read(damage)
        await keeper.apply_for(cloud.controller.tools)
        problems = {each.record.name: each.problems for each in await cloud.ask(networks.ListNetworks())}
    plan = hosts[0].plan
    assert [(key, [port.id for port in each.ports]) for key, each in plan.networks.items()] == [(lan.id, [good.id])]
    assert len(plan.groups[good.group_ids[0]].rules) == rule_count
    assert problems["lan"] == (f"port {bad.id} is not in effect: 'no MAC' is not a MAC address",)
    assert "MTU 1 is outside" in problems["broken"][0]


@pytest.mark.medium
async def test_commands_create_overlays_and_show_the_hosts_problems(hosts, cloud_of, memory_path, monkeypatch):
    """A protection that is named stays, also if it is the default elsewhere."""
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "controller")
    async with cloud_of() as cloud, trio.open_nursery() as nursery:
        await nursery.start(serve_control, memory_path / "controller", control_operations(cloud.service))
        lan = json.loads(await ringstead("network create lan --overlay --subnet 10.0.0.0/24 --json"))["network"]
        await ringstead("network create small --mtu 1300 --protection anti-spoofing")
        await ringstead("network create office --pool-network br0 --protection none --shared")
        hosts[1].status = replace(hosts[1].status, problems={lan["id"]: "nft failed"})
        await keeper.apply_for(cloud.controller.tools)
        listed, shown = await ringstead("network list"), await ringstead("network show lan")
        nursery.cancel_scope.cancel()
    for row in (
        "lan .* security-groups .* overlay +1450",
        "small .* anti-spoofing .* overlay +1300",
        "office .* none .* flat",
    ):
        assert re.search(row, listed), listed
    assert "Problem with network lan: host h2: nft failed" in listed
    assert re.search(rf"(?s)overlay, VNI {lan['vni']}.*MTU +1450.*problem +host h2: nft failed", shown), shown


@pytest.mark.medium
async def test_lists_of_networks_and_subnets_fit_80_columns(hosts, cloud_of, memory_path, monkeypatch):
    """With IPv6, several name servers and a host's problem. Nothing is cut, and a pipe and `--json` get all."""
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "controller")
    cidrs, owner = ("192.168.100.0/24", "2001:db8:1234:5678::/64"), "--project engineering"
    async with cloud_of() as cloud, trio.open_nursery() as nursery:
        await nursery.start(serve_control, memory_path / "controller", control_operations(cloud.service))
        dns = "--dns 192.0.2.53 --dns 192.0.2.54"
        made = await ringstead(
            f"network create production --shared --external --subnet {cidrs[0]} {dns} {owner} --json"
        )
        await ringstead(f"subnet create production6 {cidrs[1]} --network production {owner}")
        hosts[1].status = replace(hosts[1].status, problems={json.loads(made)["network"]["id"]: "nft failed " * 9})
        await keeper.apply_for(cloud.controller.tools)
        assert ", ".join(cidrs) in await ringstead("network list")
        assert {"GATEWAY", "DHCP", "DNS", "USED", "FREE"} <= set((await ringstead("subnet list")).split())
        monkeypatch.setattr("ringstead.commands.output.terminal_width", lambda: 80)
        for noun, key in (("network", "mtu"), ("subnet", "service_address")):
            listed = await ringstead(f"{noun} list")
            assert max(map(len, listed.splitlines())) <= 80, listed
            assert {"production", "engineering", *cidrs} <= set(listed.split())
            assert all(each[key] for each in json.loads(await ringstead(f"{noun} list --json")))
        nursery.cancel_scope.cancel()


def test_a_vni_that_is_taken_is_passed_over():
    """The same id otherwise gives the same one."""
    first = free_vni("id", ())
    assert free_vni("id", {first, first + 1}) == first + 2 != free_vni("other", ())


@pytest.mark.medium
async def test_a_disabled_host_is_told_to_hand_its_routers_over(hosts, cloud_of):
    """All hosts get this in the plan."""
    async with cloud_of() as cloud:
        await cloud.ask(DisableHost("h2"))
        await create(cloud)
    assert [[each.draining for each in host.plan.cluster.hosts] for host in hosts] == [[False, True]] * 2
