"""Security groups, port security and QoS in a cluster that has only libvirt hosts, judged by the plan that hosts get."""

from __future__ import annotations

import re
import shlex
from dataclasses import replace
from functools import partial

import pytest
import trio
from sqlalchemy import event

from ringstead.cli import cli
from ringstead.processes.control import control_path, serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.drivers.network_plan import AddressPair, Bandwidth, Rule
from scheduler.errors import ServiceError
from scheduler.networks.operations import keeper
from scheduler.networks.operations.subnets import NewNetwork
from scheduler.records import store
from scheduler.records.network.networks import PortRecord, Protection
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests import networks
from scheduler.requests.security_groups import ChangeServerGroups
from tests.ringstead.api.identity.openstack import openstack
from tests.ringstead.api.support import PASSWORD, served_api
from tests.ringstead.api.test_ec2 import ec2_of
from tests.ringstead.api.test_network import Neutron
from tests.support.command_line import call
from tests.support.model_hosts import model_cloud, model_hosts

RULE = "security_group_rule"


@pytest.fixture
def hosts():
    with model_hosts(2) as made:
        yield made


@pytest.fixture
async def api(hosts, tmp_path):
    async with served_api(tmp_path, make_cloud=partial(model_cloud, hosts)) as served:
        yield served


@pytest.fixture
async def alice(api):
    return Neutron(await api.user())


@pytest.fixture
async def root(api):
    return Neutron(await api.user("ops", "root", admin=True))


async def plug(api, hosts, port_id):
    """Give the port to a server `web` that runs on the first host."""

    def record(connection):
        store.add(connection, ServerRecord("web", "web", "demo", ServerState.ACTIVE, 1, 1, 1, "disk", "small", 0.0))
        store.change(connection, PortRecord, port_id, server_id="web")

    await api.cloud.controller.tools.database.transact(record)
    hosts[0].add_guest("web")
    await api.cloud.controller.refresher.poll(fresh=True)
    await keeper.apply_for(api.cloud.controller.tools, ["web"])


async def group_with_server(api, hosts, alice):
    """The id of a new group."""
    group, (network, _) = await alice.create("security_group", name="web"), await alice.lan()
    await plug(api, hosts, (await alice.create("port", network_id=network, security_groups=[group["id"]]))["id"])
    return group["id"]


def planned_rule(hosts, group_id, rule_id):
    [found] = (rule for rule in hosts[0].plan.groups[group_id].rules if rule.id == rule_id)
    return replace(found, id="")


def planned_port(hosts):
    [found] = (port for network in hosts[0].plan.networks.values() for port in network.ports if port.owner_id == "web")
    return found


def ports(first, last):
    return {"port_range_min": first, "port_range_max": last}


@pytest.mark.medium
async def test_groups_take_everyday_rules(api, hosts, alice):
    """Those of Kubernetes installers and more. Each is in the plan when it is answered, and reads back as it was sent."""
    group = await group_with_server(api, hosts, alice)
    incoming, usual = partial(Rule, "", "ingress"), {"security_group_id": group, "direction": "ingress"}
    for ethertype in ("IPv4", "IPv6"):
        exists = await alice.create(RULE, 409, **usual | {"direction": "egress", "ethertype": ethertype})
        assert exists["type"] == "SecurityGroupRuleExists"
    for fields, expected in (
        (
            {"protocol": "tcp", **ports(30000, 32767), "remote_ip_prefix": "10.6.0.0/24"},
            incoming(4, 6, 30000, 32767, remote_cidr="10.6.0.0/24"),
        ),
        ({"protocol": "4", "remote_group_id": group}, incoming(4, 4, remote_group_id=group)),
        (
            {"protocol": "tcp", **ports(22, 22), "remote_ip_prefix": "192.0.2.0/24"},
            incoming(4, 6, 22, 22, remote_cidr="192.0.2.0/24"),
        ),
        (
            {"protocol": "6", **ports(10250, 10250), "remote_ip_prefix": "10.6.0.7/24"},
            incoming(4, 6, 10250, 10250, remote_cidr="10.6.0.0/24"),
        ),
        ({"protocol": "udp", **ports(None, None), "remote_ip_prefix": None}, incoming(4, 17)),
        ({"protocol": "sctp", **ports(9, 9), "remote_ip_prefix": "0.0.0.0/0"}, incoming(4, 132, 9, 9)),
        ({"protocol": "icmp", **ports(0, None)}, incoming(4, 1, icmp_type=0)),
        ({"protocol": "ipv6-icmp", "ethertype": "IPv6", **ports(1, 0)}, incoming(6, 58, icmp_type=1, icmp_code=0)),
        ({"protocol": "ipv6-encap", "ethertype": "IPv6"}, incoming(6, 41)),
        ({"protocol": None, "ethertype": "IPv6", "remote_ip_prefix": "fd00::/8"}, incoming(6, remote_cidr="fd00::/8")),
        ({"protocol": "253", "direction": "egress"}, Rule("", "egress", 4, 253)),
    ):
        made = await alice.create(RULE, **usual | fields)
        assert planned_rule(hosts, group, made["id"]) == expected
        assert (await alice.send("GET", f"security-group-rules/{made['id']}"))[RULE].items() >= fields.items()
    await alice.send("DELETE", f"security-group-rules/{made['id']}", 204)
    assert made["id"] not in {rule.id for rule in hosts[0].plan.groups[group].rules}


@pytest.mark.medium
async def test_rules_are_validated_as_in_neutron(alice):
    """Another spelling of a rule is a duplicate. A group has at most 1,000 rules."""
    group = await alice.create("security_group", name="web", stateful=True)
    usual = {"security_group_id": group["id"], "direction": "ingress"}
    for fields, says in (
        (ports(1, 2), "have ports"),
        ({"protocol": "gre", **ports(1, 2)}, "have ports"),
        ({"protocol": "tcp", **ports(0, 2)}, "not a range"),
        ({"protocol": "tcp", **ports(3, 2)}, "not a range"),
        ({"protocol": "tcp", **ports(3, None)}, "port_range_max is required"),
        ({"protocol": "icmp", **ports(256, None)}, "0 to 255"),
        ({"protocol": "icmp", **ports(None, 0)}, "needs its type"),
        ({"protocol": 256}, "is not known"),
        ({"protocol": "tcp accept"}, "is not known"),
        ({"protocol": "icmpv6"}, "part of IPv6"),
        ({"remote_ip_prefix": "::/0"}, "the rule is for IPv4"),
        ({"remote_ip_prefix": "fe80::%eth0/64", "ethertype": "IPv6"}, "not a CIDR"),
        ({"remote_ip_prefix": "10.0.0.0/8", "remote_group_id": group["id"]}, "one of the two"),
        ({"ethertype": "ARP"}, "IPv4 or IPv6"),
    ):
        assert says in (await alice.create(RULE, 400, **usual | fields))["message"]
    await alice.create(RULE, **usual, protocol="TCP")
    await alice.create(RULE, 409, **usual, protocol=6, **ports(1, 65535), remote_ip_prefix="0.0.0.0/0")
    assert (await alice.create(RULE, **usual, protocol="icmp", ethertype="IPv6"))["protocol"] == "icmp"
    await alice.create(RULE, 409, **usual, protocol=58, ethertype="IPv6")
    many = [{**usual, "protocol": "udp", **ports(number, number)} for number in range(1, 997)]
    await alice.send("POST", "security-group-rules", 201, {"security_group_rules": many})
    assert "at most 1000" in (await alice.create(RULE, 400, **usual))["message"]
    await alice.create("security_group", 400, name="other", stateful=False)


@pytest.mark.medium
async def test_the_default_group_has_neutrons_rules(alice):
    """All egress, and ingress from its members, for both IP versions."""
    [group] = (await alice.send("GET", "security-groups"))["security_groups"]
    found = {(r["direction"], r["ethertype"], r["protocol"], r["remote_group_id"]) for r in group[f"{RULE}s"]}
    remotes = {"egress": None, "ingress": group["id"]}
    assert found == {(way, kind, None, remote) for way, remote in remotes.items() for kind in ("IPv4", "IPv6")}
    assert group["stateful"]


@pytest.mark.medium
async def test_a_rule_change_reads_no_ports_and_reports_a_host_that_lacks_it(api, hosts, alice, monkeypatch):
    """The host of the group's server is known without them."""
    group, statements = await group_with_server(api, hosts, alice), []
    request = api.cloud.controller.request

    def note(connection, cursor, statement, *_):
        statements.append(statement)

    async def noting(work):
        def run(transaction):
            event.listen(transaction.connection, "before_cursor_execute", note)
            try:
                return work(transaction)
            finally:
                event.remove(transaction.connection, "before_cursor_execute", note)

        return await request(run)

    monkeypatch.setattr(api.cloud.controller, "request", noting)
    await alice.create(RULE, security_group_id=group, direction="ingress", protocol="tcp")
    assert any("INSERT INTO security_group_rules" in each for each in statements)
    assert not any("FROM ports" in each for each in statements)

    [network] = hosts[0].plan.networks
    hosts[0].status = replace(hosts[0].status, problems={network: "nft failed"})
    refused = await alice.create(RULE, 503, security_group_id=group, direction="ingress")
    assert "a host has a problem" in refused["message"]


@pytest.mark.medium
async def test_address_pairs_and_port_security(api, hosts, alice):
    """Hosts follow each change, and Neutron's conflicts are refused."""
    network, _ = await alice.lan()
    pairs = [{"ip_address": "10.1.0.99"}, {"ip_address": "fd00::/64", "mac_address": "02:00:00:00:00:0A"}]
    port = await alice.create("port", network_id=network, allowed_address_pairs=pairs)
    mac, change = port["mac_address"], partial(alice.update, "port", port["id"])
    assert port["allowed_address_pairs"][0] == {"ip_address": "10.1.0.99", "mac_address": mac}
    await plug(api, hosts, port["id"])
    assert planned_port(hosts).pairs == (
        AddressPair(mac, "10.1.0.99/32"),
        AddressPair("02:00:00:00:00:0a", "fd00::/64"),
    )
    for bad in (
        [{"ip_address": "10.1.0"}],
        [{"ip_address": "224.0.0.18"}],
        [{"ip_address": "10.1.0.9", "mac_address": "01:00:5e:00:00:12"}],
        [{"ip_address": "10.1.0.9"}, {"ip_address": "10.1.0.9/32", "mac_address": mac}],
        [{"ip_address": f"10.1.0.{number}"} for number in range(101)],
    ):
        await change(400, allowed_address_pairs=bad)
    await change(409, port_security_enabled=False, security_groups=[])
    await change(409, port_security_enabled=False, allowed_address_pairs=[])
    changed = await change(port_security_enabled=False, security_groups=[], allowed_address_pairs=None)
    planned = planned_port(hosts)
    assert not any((changed["port_security_enabled"], planned.anti_spoofing, planned.filtered, planned.pairs))
    await change(400, security_groups=port["security_groups"])
    await change(409, allowed_address_pairs=pairs)
    await change(port_security_enabled=True)
    assert (planned_port(hosts).anti_spoofing, planned_port(hosts).filtered) == (True, True)

    bare = {"network_id": network, "port_security_enabled": False}
    assert (await alice.create("port", **bare))["security_groups"] == []
    await alice.create("port", 400, **bare, security_groups=port["security_groups"])


@pytest.mark.medium
async def test_only_the_operator_loosens_a_port_on_anothers_network(alice, root):
    """Its owner may tighten it again."""
    network = (await root.create("network", shared=True))["id"]
    port = (await alice.create("port", network_id=network, security_groups=[]))["id"]
    for loose, tight in (
        ({"allowed_address_pairs": [{"ip_address": "0.0.0.0/0"}]}, {"allowed_address_pairs": []}),
        ({"port_security_enabled": False}, {"port_security_enabled": True}),
    ):
        await alice.create("port", 403, network_id=network, **loose)
        await alice.update("port", port, 403, **loose)
        await root.update("port", port, **loose)
        await alice.update("port", port, name="kept", **loose)
        await alice.update("port", port, **tight)


@pytest.mark.medium
async def test_a_ports_policy_replaces_its_networks(api, hosts, alice, root):
    """Members use shared policies and their project's, but change none. A policy in use stays."""

    async def policy(status=201, who=root, **fields):
        return (await who.send("POST", "qos/policies", status, {"policy": fields})).get("policy", {}).get("id")

    async def limit(policy_id, status=201, who=root, **fields):
        path = f"qos/policies/{policy_id}/bandwidth_limit_rules"
        return await who.send("POST", path, status, {"bandwidth_limit_rule": fields})

    usual, shared, private = await policy(project_id="demo", is_default=True), await policy(shared=True), await policy()
    await policy(409, project_id="demo", is_default=True)
    await policy(403, alice)
    await limit(usual, 403, alice, max_kbps=1)
    rule = (await limit(usual, max_kbps=1000, max_burst_kbps=80))["bandwidth_limit_rule"]["id"]
    await limit(usual, 409, max_kbps=5)
    await limit(usual, 400, max_kbps=-1)
    await limit(shared, max_kbps=7, direction="ingress")
    assert {each["id"] for each in (await alice.send("GET", "qos/policies"))["policies"]} == {usual, shared}

    network, _ = await alice.lan()
    port = await alice.create("port", network_id=network)
    assert (port["qos_policy_id"], port["qos_network_policy_id"]) == (None, usual)
    await plug(api, hosts, port["id"])
    assert (planned_port(hosts).egress, planned_port(hosts).ingress) == (Bandwidth(1000, 80), Bandwidth())
    path = f"qos/policies/{usual}/bandwidth_limit_rules/{rule}"
    await root.send("PUT", path, 200, {"bandwidth_limit_rule": {"max_kbps": 2000}})
    assert planned_port(hosts).egress == Bandwidth(2000, 80)
    await alice.update("port", port["id"], 404, qos_policy_id=private)
    await alice.update("port", port["id"], qos_policy_id=shared)
    assert (planned_port(hosts).egress, planned_port(hosts).ingress) == (Bandwidth(), Bandwidth(7))
    await root.send("PUT", f"qos/policies/{shared}", 409, {"policy": {"shared": False}})
    for each in (usual, shared):
        await root.send("DELETE", f"qos/policies/{each}", 409)
    await alice.update("port", port["id"], qos_policy_id=None)
    await alice.update("network", network, qos_policy_id=None)
    assert (planned_port(hosts).egress, planned_port(hosts).ingress) == (Bandwidth(), Bandwidth())
    await root.send("DELETE", f"qos/policies/{usual}", 204)

    plain = await api.cloud.ask(networks.CreateNetwork("plain", "demo", NewNetwork("br0", protection=Protection.NONE)))
    assert "plain bridge" in (await alice.update("network", plain.record.id, 409, qos_policy_id=shared))["message"]


@pytest.mark.medium
async def test_ec2_has_the_same_rules(api):
    """A new group allows all egress. Each rule reads back as it was given, and is revoked by the same words."""
    ec2 = await ec2_of(api)
    group = (await ec2("CreateSecurityGroup", GroupName="web", Description="Web"))["GroupId"]
    four, six = {"IpRanges": [{"CidrIp": "0.0.0.0/0"}]}, {"Ipv6Ranges": [{"CidrIpv6": "::/0"}]}

    async def shown(name, key="IpPermissions"):
        [found] = (await ec2("DescribeSecurityGroups", GroupNames=[name]))["SecurityGroups"]
        return [{field: value for field, value in each.items() if value != []} for each in found[key]]

    assert await shown("web", "IpPermissionsEgress") == [{"IpProtocol": "-1", **four}, {"IpProtocol": "-1", **six}]
    for rule in (
        {"IpProtocol": "tcp", "FromPort": 0, "ToPort": 65535, **six},
        {"IpProtocol": "icmp", "FromPort": 8, "ToPort": -1, **four},
        {"IpProtocol": "icmpv6", "FromPort": -1, "ToPort": -1, **six},
        {"IpProtocol": "50", "UserIdGroupPairs": [{"GroupId": group, "UserId": "demo"}]},
    ):
        await ec2("AuthorizeSecurityGroupIngress", GroupId=group, IpPermissions=[rule])
        assert await shown("web") == [rule]
        await ec2("RevokeSecurityGroupIngress", GroupId=group, IpPermissions=[rule])
    members = {"IpProtocol": "-1", "UserIdGroupPairs": [{"GroupName": "default"}]}
    await ec2("RevokeSecurityGroupIngress", GroupName="default", IpPermissions=[members])
    assert await shown("default") == []


@pytest.mark.slow
@pytest.mark.cluster
async def test_openstackclient(api, hosts, root, tmp_path):
    """Its commands for rules, address pairs, port security and QoS."""
    login = {"AUTH_URL": f"{api.url}/identity/v3", "USERNAME": "root", "PASSWORD": PASSWORD, "PROJECT_NAME": "ops"}
    login |= {"USER_DOMAIN_NAME": "Default", "PROJECT_DOMAIN_NAME": "Default"}

    def use():
        with openstack(tmp_path, {f"OS_{name}": value for name, value in login.items()}) as client:
            client("security group create web")
            client("security group rule create web --ethertype IPv6 --protocol icmpv6 --icmp-type 128")
            client("security group rule create web --protocol sctp --dst-port 30000:32767 --remote-group web")
            assert client.column("security group rule list web --ingress", "Port Range") == ["30000:32767", "type=128"]
            assert client.column("network qos rule type list", "Type") == ["bandwidth_limit"]
            client("network qos rule type show bandwidth_limit")
            client("network qos policy create slow --share")
            rule = client.json("network qos rule create slow --type bandwidth-limit --max-kbps 900 --ingress")["id"]
            client(f"network qos rule set slow {rule} --max-burst-kbits 90")
            assert client.json(f"network qos rule show slow {rule}")["max_burst_kbps"] == 90
            assert client.column("network qos rule list slow", "Max Kbps") == [900]
            client("network qos policy set slow --default")
            assert client.column("network qos policy list --share", "Default") == [True]
            client("network create lan --qos-policy slow")
            client("port create front --network lan --qos-policy slow --allowed-address ip-address=10.0.0.9")
            client("port set front --allowed-address ip-address=10.2.0.0/24")
            assert len(client.json("port show front")["allowed_address_pairs"]) == 2
            client("port set front --no-allowed-address --no-security-group --disable-port-security")
            client("port unset front --qos-policy")
            client("network set lan --no-qos-policy")
            client(f"network qos rule delete slow {rule}")
            client("network qos policy delete slow")

    await trio.to_thread.run_sync(use)


@pytest.mark.medium
async def test_commands(api, hosts, alice, tmp_path_factory):
    """`security-group`, `port` and `qos` change the plan, and bad input gets one line."""
    group, data = await group_with_server(api, hosts, alice), tmp_path_factory.mktemp("d")
    port, socket = planned_port(hosts).id[:8], control_path(data / "run", "controller")
    [network] = hosts[0].plan.networks
    socket.parent.mkdir(parents=True, exist_ok=True)

    async def run(line, code=0):
        words = [*shlex.split(line), "--data", str(data), "--project", "demo"]
        answer = await trio.to_thread.run_sync(call, cli, words)
        assert answer.code == code, answer
        return answer.out + answer.error

    async with trio.open_nursery() as nursery:
        await nursery.start(serve_control, socket, control_operations(api.cloud.service))
        for line, pattern in {
            "security-group create db": "allows all outgoing connections",
            "security-group allow web ICMP --ipv6 --icmp-type 128": "ingress IPv6 icmp type 128 from ::/0",
            "security-group allow web 112 --remote-group db": "ingress vrrp from group db",
            "security-group allow web udp 53 --egress --remote fd00::53": r"egress IPv6 udp 53 to fd00::53/128\n$",
            "security-group show web": "egress any to 0.0.0.0/0",
            f"port set {port} --allowed-address 10.1.0.99 --allowed-address 10.2.0.0/24=02:00:00:00:00:05": "changed",
            f"port show {port}": r"(?s)may also use +10\.1\.0\.99\n.*10\.2\.0\.0/24=02",
            "port list --server web": rf"{port} +demo +web .* security-groups",
            "qos create slow --egress 1.5Mbit:100kbit --ingress 1G": "egress 1.5 Mbit/s, ingress 1 Gbit/s",
            f"qos attach slow --network {network}": "has QoS policy slow",
            "qos set slow --ingress none --shared": "ingress no limit",
            "qos list": r"slow +demo +1\.5 Mbit/s +no limit +shared",
        }.items():
            assert re.search(pattern, await run(line)), line
        assert (len(hosts[0].plan.groups[group].rules), len(planned_port(hosts).pairs)) == (5, 2)
        assert (planned_port(hosts).egress, planned_port(hosts).ingress) == (Bandwidth(1500, 100), Bandwidth())
        for line, code, says in (
            ("security-group allow web tpc 22", 2, "is not known"),
            ("security-group allow web tcp 22 --remote 10.0.0.5/8", 2, "host bits"),
            ("security-group allow web tcp --icmp-type 8", 2, "only icmp"),
            (f"port set {port}", 2, "name what to change"),
            (f"port set {port} --no-port-security", 1, "need port security"),
            ("port show nothing", 2, "no ports are called"),
            ("qos create fast --egress 100", 2, "100Mbit"),
            ("qos create fast --egress 9999G", 2, "from 0 to"),
            ("qos create slow", 1, "already"),
            ("qos attach slow", 2, "--network or --port"),
            ("qos delete slow", 1, "detach it first"),
        ):
            assert says in await run(line, code)
        await run(f"qos detach --network {network}")
        await run("qos delete slow")
        await run(f"port set {port} --no-port-security --no-security-group --no-allowed-address")
        assert (planned_port(hosts).egress, planned_port(hosts).anti_spoofing) == (Bandwidth(), False)
        nursery.cancel_scope.cancel()


@pytest.mark.medium
async def test_a_port_is_in_a_limited_number_of_groups(api, hosts, alice, monkeypatch):
    """Whether they come at once or one after the other."""
    monkeypatch.setattr("scheduler.networks.ports.GROUPS_MAX", 2)
    network, _ = await alice.lan()
    groups = [(await alice.create("security_group", name=name))["id"] for name in "abc"]
    await alice.create("port", 400, network_id=network, security_groups=groups)
    port = await alice.create("port", network_id=network, security_groups=groups[:2])
    await plug(api, hosts, port["id"])
    with pytest.raises(ServiceError, match="at most 2 security groups"):
        await api.cloud.ask(ChangeServerGroups("web", "demo", add=("c",)))
