"""Neutron's and Octavia's types, through the engine. The simulator's area `stacks` adds servers and crashes."""

from __future__ import annotations

import json
import re
import uuid
from dataclasses import replace

import pytest
import trio
import yaml

from ringstead.api.core.rights import may
from scheduler.drivers.fabric import BalancerStatus
from scheduler.errors import ServiceError
from scheduler.networks.operations.subnet_pools import PoolSettings
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.rules import NewRule
from scheduler.networks.trial.drafts import SubnetDraft, Wiring
from scheduler.requests import balancers, networks, ports, routers, security_groups
from scheduler.requests.certificates import ListCertificates
from scheduler.requests.stack_plans import PlanStack
from scheduler.stacks.engine import computing
from scheduler.stacks.hot import pacing
from scheduler.stacks.types import lookups
from scheduler.stacks.types.network import members
from tests.scheduler.lifecycle.world import World
from tests.support.balancers import certificate_pem
from tests.support.model_hosts import model_cloud, model_hosts
from tests.support.stacks import running_stacks, source_of

pytestmark = pytest.mark.slow

ALL = yaml.safe_load("""
net: [Neutron::Net, {tags: [b, a], value_specs: {mtu: 1400}}]
subnet: [Neutron::Subnet, {network_id: $net, cidr: 10.0.0.0/24}]
rules: [Neutron::SecurityGroup, {description: "two\\nlines\\n", rules: [{protocol: icmp}, {remote_mode: remote_group_id}]}]
rule: [Neutron::SecurityGroupRule, {security_group: $rules, port_range_min: 22, port_range_max: 22}]
port: [Neutron::Port, {network: $net, fixed_ips: [{ip_address: 10.0.0.50}], security_groups: [$rules, default]}]
router: [Neutron::Router, {external_gateway_info: {network: public}}]
interface: [Neutron::RouterInterface, {router_id: $router, subnet_id: $subnet}]
routes: [Neutron::ExtraRouteSet, {router: $router, routes: [{destination: 10.9.0.0/16, nexthop: 10.0.0.9}]}]
floating: [Nova::FloatingIP, {}]
link: [Neutron::FloatingIPAssociation, {floatingip_id: $floating, port_id: $port}]
second: [Neutron::Router, {}]
gateway: [Neutron::RouterGateway, {router_id: $second, network: public}]
leg: [Neutron::Port, {network: $net}]
joint: [Neutron::RouterInterface, {router: $second, port: $leg}]
balancer: [Neutron::LBaaS::LoadBalancer, {vip_subnet: $subnet}]
vip: [Neutron::FloatingIP, {floating_network: public, port_id: {get_attr: [balancer, vip_port_id]}}]
listener: [Octavia::Listener, {loadbalancer: $balancer, protocol: HTTP, protocol_port: 80}]
pool: [Octavia::Pool, {listener: $listener, protocol: HTTP, lb_algorithm: ROUND_ROBIN}]
member: [Octavia::PoolMember, {pool: $pool, address: 10.0.0.50, protocol_port: 80}]
monitor: [Octavia::HealthMonitor, {pool: $pool, type: HTTP, delay: 3, timeout: 2, max_retries: 1}]
""")
BALANCED = "net subnet balancer listener pool monitor"


def template(names: str = "", *, fails: bool = False, **changes: dict) -> dict:
    """These resources of ALL, or all, with other properties. `$name` refers to one."""
    resources = {
        name: {"type": f"OS::{ALL[name][0]}", "properties": ALL[name][1] | changes.get(name, {})}
        for name in names.split() or ALL
    }
    if fails:
        resources["last"] = {"type": "OS::Heat::TestResource", "properties": {"fail": True}, "depends_on": [*resources]}
    return json.loads(re.sub(r'"\$(\w+)"', r'{"get_resource": "\1"}', json.dumps({"resources": resources})))


def tcp(port: int, cidr: str) -> dict:
    return {"protocol": "tcp", "port_range_min": port, "port_range_max": port, "remote_ip_prefix": cidr}


@pytest.fixture
def hosts(monkeypatch):
    """The host runs every router and load balancer of its plan. `health` is what it says of members."""
    with model_hosts(1) as made:
        made.health, (host,), apply = {}, made, made[0]._apply

        def with_status(call):
            status = apply(call)
            reports = dict.fromkeys(host.plan.balancers, BalancerStatus(made.health))
            return replace(status, active=(*reports, *host.plan.routers), balancers=reports)

        host._apply = with_status
        monkeypatch.setattr(members, "DRAIN_S", 0.0)
        yield made


@pytest.fixture
async def stacks(hosts, tmp_path, autojump_clock):
    """A test must name `autojump_clock` too, or pytest-trio ignores it."""
    async with model_cloud(hosts, tmp_path, may) as cloud, running_stacks(cloud.service) as running:
        await cloud.ask(
            networks.CreateNetwork("public", "admin", NewNetwork(external=True), NewSubnet("198.51.100.0/24"))
        )
        yield running


@pytest.fixture
async def xcp(nursery, autojump_clock):
    world = World()
    world.new_id = lambda: str(uuid.uuid4())
    await nursery.start((controller := world.controller()).run)
    async with running_stacks(world.service(controller, may)) as running:
        yield running


async def problems(stacks, wanted: dict) -> str:
    try:
        return "; ".join((await stacks.do(PlanStack, "web", source_of(wanted))).problems)
    except ServiceError as error:
        return str(error)


async def test_renamed_links_stay_as_they_are(stacks, autojump_clock):
    """Also through a rollback."""
    await stacks.create("web", template())
    before = await stacks.ids("web")
    links = ["rule", "interface", "routes", "link", "gateway", "joint", "member", "monitor"]
    renamed = {f"new-{name}" if name in links else name: each for name, each in template()["resources"].items()}
    bad = template(fails=True)["resources"]["last"] | {"depends_on": [*renamed]}
    await stacks.update("web", {"resources": renamed | {"bad": bad}}, rolls_back=True, expect="ROLLBACK_COMPLETE")
    assert await stacks.ids("web") == before
    await stacks.update("web", {"resources": renamed})
    assert {name.removeprefix("new-"): each for name, each in (await stacks.ids("web")).items()} == before
    await stacks.check("web")


async def test_every_type_is_created_changed_in_place_and_deleted(stacks, autojump_clock):
    """After each step the cloud matches the template, and in the end only the operator's network is left."""
    assert not await problems(stacks, template())
    await stacks.create("web", template())
    ids = await stacks.ids("web")
    changed = template(
        net={"name": "lan", "tags": []},
        subnet={"dns_nameservers": ["9.9.9.9"], "allocation_pools": [{"start": "10.0.0.1", "end": "10.0.0.99"}]},
        rules={"rules": [{"direction": "egress", "protocol": "udp"}]},
        port={"fixed_ips": [{"ip_address": "10.0.0.51"}], "security_groups": None, "port_security_enabled": False},
        router={"name": "edge"},
        routes={"routes": [{"destination": "10.9.0.0/16", "nexthop": "10.0.0.8"}]},
        vip={"port_id": None},
        balancer={"description": "front"},
        listener={"allowed_cidrs": ["10.0.0.0/8"], "connection_limit": 5},
        pool={"session_persistence": {"type": "APP_COOKIE", "cookie_name": "id"}},
        member={"weight": 0},
        monitor={"url_path": "/health"},
    )
    for wanted, address in ((changed, "10.0.0.51"), (template(), "10.0.0.50")):
        assert not await problems(stacks, wanted)
        await stacks.update("web", wanted)
        await stacks.check("web")
        assert (await stacks.ask(routers.ListFloatingIps("demo", ids["floating"])))[0].fixed_address == address
    assert await stacks.ids("web") == ids
    await stacks.delete("web")
    assert [each.record.name for each in await stacks.ask(networks.ListNetworks("demo"))] == ["public"]
    assert not await stacks.ask(ports.ListPorts("demo")) + await stacks.ask(routers.ListFloatingIps("demo"))


async def test_replacements_take_over_what_only_one_can_have(stacks, autojump_clock):
    """A rollback gives it back to the same resources."""
    await stacks.create("web", template())
    changes = {}
    for more in (
        {"port": {"mac_address": "02:00:00:00:00:07"}, "rule": {"description": "ssh"}, "second": {"ha": True}},
        {"listener": {"protocol": "TCP"}, "vip": {"floating_ip_address": "198.51.100.77"}},
        {"pool": {"protocol": "PROXY"}},
        {"monitor": {"type": "TCP"}, "member": {"subnet": "$subnet"}, "router": {"ha": True}},
        {"net": {"value_specs": {"provider:network_type": "vxlan"}}},
    ):
        changes |= more
        ids = await stacks.ids("web")
        await stacks.update("web", template(fails=True, **changes), rolls_back=True, expect="ROLLBACK_COMPLETE")
        await stacks.check("web")
        assert await stacks.ids("web") == ids
        await stacks.update("web", template(**changes), rolls_back=False)
        await stacks.check("web")


async def test_a_subnet_drops_its_gateway_and_pools_and_makes_way(stacks, autojump_clock):
    """Null is no gateway, and an unused subnet can be replaced by one that overlaps it."""
    given = {"gateway_ip": "10.0.0.5", "allocation_pools": [{"start": "10.0.0.10", "end": "10.0.0.20"}]}
    await stacks.create("web", template("net subnet", subnet=given))
    for wanted, pool_count in (({}, 0), ({"cidr": "10.0.0.7/16", "gateway_ip": None}, 1)):
        await stacks.update("web", template("net subnet", subnet=wanted))
        found = await stacks.attributes("web", "subnet")
        assert (found["gateway_ip"], len(found["allocation_pools"])) == (None, pool_count)


async def test_what_others_have_added_is_reported_and_stays(stacks, autojump_clock):
    """An update repairs the stack's own settings, and removes neither a foreign rule nor a foreign subnet."""
    await stacks.create("web", template("net rules rule"))
    ids = await stacks.ids("web")
    await stacks.ask(networks.UpdateNetwork(ids["net"], "demo", "other", mtu=1300))
    await stacks.ask(networks.CreateSubnet("mine", "demo", ids["net"], NewSubnet("10.5.0.0/24")))
    await stacks.ask(security_groups.AddRule(ids["rules"], "demo", NewRule(ports=(23, 23))))
    await stacks.check("web", "CHECK_FAILED")
    assert "1300 instead of 1400" in (await stacks.resources("web"))["net"].reason
    await stacks.update("web", template("net rules rule"))
    await stacks.check("web", "CHECK_FAILED")
    found = await stacks.resources("web")
    assert "instead" not in found["net"].reason
    assert "tcp 23 from 0.0.0.0/0 is not in the template" in found["rules"].reason
    assert "still has subnet mine" in (await stacks.delete("web", "DELETE_FAILED")).reason


async def test_an_interrupted_creation_is_repaired_too(stacks, autojump_clock):
    """The network exists and is changed outside, before a converging update finishes its creation."""
    hooks = {"resource_registry": {"resources": {"net": {"hooks": "post-create"}}}}
    await stacks.create("web", template("net"), environment=hooks, expect=None)
    await trio.sleep(60)
    await stacks.ask(networks.UpdateNetwork((await stacks.ids("web"))["net"], "demo", mtu=1300))
    await stacks.update("web", template("net"), converge=True)
    assert (await stacks.attributes("web", "net"))["mtu"] == 1400


async def test_a_member_is_faulty_only_when_down_and_is_drained(stacks, hosts, autojump_clock):
    """Its deletion waits for a silent host, and then gives open requests their time."""
    await stacks.create("web", template(f"{BALANCED} member"))
    await stacks.check("web")
    hosts.health[member := (await stacks.ids("web"))["member"]] = False
    assert "health check" in (await stacks.check("web", "CHECK_FAILED")).reason
    hosts[0].is_silent, members.DRAIN_S = True, 3.0
    await stacks.update("web", template(BALANCED), expect=None)
    await trio.sleep(20)
    assert await stacks.ask(balancers.ListBalancers("demo", member))
    hosts[0].is_silent = False
    while member in repr(hosts[0].plan):
        await trio.sleep(0.5)
    await trio.sleep(2)
    assert await stacks.ask(balancers.ListBalancers("demo", member))
    await stacks.settled("web", "UPDATE_COMPLETE")
    assert not await stacks.ask(balancers.ListBalancers("demo", member))


async def test_a_plan_names_what_the_cloud_would_refuse(stacks, autojump_clock):
    """Each mistake is found before anything is created."""
    for name, properties, words in (
        ("subnet", {"cidr": "10.0.0/24"}, "not a CIDR"),
        ("subnet", {"gateway_ip": "10.1.0.1"}, "not a host address"),
        ("subnet", {"gateway_ip": None}, "no gateway address"),
        ("net", {"shared": True}, "only administrators"),
        ("net", {"value_specs": {"colour": 1}}, "colour"),
        ("net", {"port_security_enabled": False}, "has no security groups"),
        ("net", {"tenant_id": "other"}, "its own project"),
        ("leg", {"network": "public"}, "not shared"),
        ("leg", {"fixed_ips": [{"subnet": "$subnet", "ip_address": "10.1.0.1"}]}, "not a host address"),
        ("vip", {"floating_network": "pubilc"}, "did you mean 'public'"),
        ("vip", {"floating_network": "$net"}, "not external"),
        ("rule", {"port_range_max": None}, "give both"),
        ("listener", {"protocol": "TERMINATED_HTTPS"}, "needs a certificate"),
        ("pool", {"protocol": "UDP"}, "pool protocol"),
        ("monitor", {"type": "TCP", "url_path": "/x"}, "sends no HTTP request"),
    ):
        assert words in await problems(stacks, template(**{name: properties}))


async def test_rules_change_in_one_step_on_xcp_ng(xcp, autojump_clock):
    """The pool can't enforce the old and the new rule together. A plan says so, and what else the pool lacks."""
    old, new = tcp(22, "10.0.0.0/8"), tcp(80, "192.168.0.0/16")
    await xcp.create("web", template("rules", rules={"rules": [old]}))
    await xcp.update("web", template("rules", rules={"rules": [new]}))
    await xcp.check("web")
    found = await problems(
        xcp, template(f"{BALANCED} rules second routes", rules={"rules": [old, new]}, routes={"router": "$second"})
    )
    for words in ("cannot enforce", "no free VLAN", "static routes", "no image for routers", "run on libvirt hosts"):
        assert words in found


def _secure(*domains: str, is_whole: bool = False) -> dict:
    """A load balancer whose listener has a new certificate, from its parts or from one secret."""
    key, mark, chain = certificate_pem(*domains).decode().partition("-----BEGIN CERTIFICATE")
    listener = {"protocol": "TERMINATED_HTTPS", "default_tls_container_ref": "$tls"}
    wanted = template(
        "net subnet balancer listener", balancer={"provider": "haproxy", "flavor": "small"}, listener=listener
    )
    payloads = {"tls": key + mark + chain} if is_whole else {"key": key, "chain": mark + chain}
    for name, payload in payloads.items():
        wanted["resources"][name] = {"type": "OS::Barbican::Secret", "properties": {"payload": payload}}
    parts = {"certificate_ref": {"get_resource": "chain"}, "private_key_ref": {"get_resource": "key"}}
    wanted["resources"].setdefault("tls", {"type": "OS::Barbican::CertificateContainer", "properties": parts})
    return wanted


async def test_a_template_brings_and_renews_a_certificate(stacks, autojump_clock):
    """The listener stays, the old certificate goes, and no plan shows a key."""
    await stacks.create("s", _secure("a.example.test"))
    listener_id = (await stacks.ids("s"))["listener"]
    for domain, is_whole in (("b.example.test", False), ("c.example.test", True)):
        wanted = _secure(domain, is_whole=is_whole)
        plan = await stacks.do(PlanStack, "s", source_of(wanted), with_properties=True)
        assert (plan.problems, "PRIVATE KEY" in repr(plan)) == ((), False)
        await stacks.update("s", wanted)
        (found,) = await stacks.ask(ListCertificates("demo"))
        assert (found.record.domains, len(found.balancers)) == ((domain,), 1)
        assert (await stacks.ids("s"))["listener"] == listener_id
        await stacks.check("s")
    await stacks.delete("s")
    assert not await stacks.ask(ListCertificates("demo"))


async def test_a_provider_network(stacks, autojump_clock):
    """Only an administrator can have one."""
    properties = {"network_type": "vxlan", "segmentation_id": 77}
    wanted = {"resources": {"net": {"type": "OS::Neutron::ProviderNet", "properties": properties}}}
    assert "only administrators" in (await stacks.do(PlanStack, "s", source_of(wanted))).problems[0]
    stacks.caller = replace(stacks.caller, admin=True)
    await stacks.create("s", wanted)
    (found,) = await stacks.ask(networks.ListNetworks("demo", (await stacks.ids("s"))["net"]))
    assert (found.record.vni, found.record.shared) == (77, True)
    await stacks.check("s")
    await stacks.delete("s")


async def test_new_types_wait_for_the_end_of_an_upgrade(stacks, autojump_clock):
    """The earlier release could not delete them."""
    object.__setattr__(stacks.service.tools, "has_format_5", lambda: False)
    with pytest.raises(ServiceError, match="once an operator has run `ringstead upgrade finish`"):
        await stacks.create("s", _secure())


def also(wanted: dict, **more: list) -> dict:
    """A template with further resources, each a type and its properties."""
    added = {name: {"type": f"OS::{kind}", "properties": properties} for name, (kind, properties) in more.items()}
    text = re.sub(r'"\$(\w+)"', r'{"get_resource": "\1"}', json.dumps(added))
    return {"resources": wanted["resources"] | json.loads(text)}


def port_at(address: str = "", network: str = "$net", **more) -> list:
    return ["Neutron::Port", {"network": network, "fixed_ips": [{"ip_address": address}] if address else None, **more}]


def subnet_of(cidr: str, network: str = "$net") -> list:
    return ["Neutron::Subnet", {"network": network, "cidr": cidr}]


def floating_to(port: str | None, **more) -> list:
    return ["Neutron::FloatingIP", {"floating_network": "public", "port_id": port, **more}]


def joining(subnet: str, router: str = "$router") -> list:
    return ["Neutron::RouterInterface", {"router": router, "subnet": subnet}]


OTHER = ["Neutron::Net", {}]
MAC = "02:00:00:00:00:07"
TINY = {"other": OTHER, "tiny": subnet_of("10.1.0.0/29", "$other")}
MEMBER = ["Octavia::PoolMember", {"pool": "web", "address": "10.0.0.9", "protocol_port": 80}]
MISTAKES = {
    "no router connects": ("net subnet port rules router", {"f": floating_to("$port")}),
    "no router connects its port": (
        "net subnet balancer",
        {"f": floating_to({"get_attr": ["balancer", "vip_port_id"]})},
    ),
    "to the network public": (
        "net subnet second",
        {"p": port_at(), "i": joining("$subnet", "$second"), "f": floating_to("$p")},
    ),
    "10.0.0.50 is in use": ("net subnet port rules", {"p": port_at("10.0.0.50")}),
    "10.0.0.2 is in use": ("net subnet", {"p": port_at("10.0.0.2")}),
    "is the gateway": ("net subnet", {"p": port_at("10.0.0.1")}),
    "is in no subnet": ("net subnet", {"p": port_at("10.5.0.5")}),
    "MAC address": ("net subnet", {name: port_at(mac_address=MAC) for name in "ab"}),
    "198.51.100.9 is in use": ("net", {name: floating_to(None, floating_ip_address="198.51.100.9") for name in "ab"}),
    "has no free address": ("net", TINY | {f"p{index}": port_at(network="$other") for index in range(5)}),
    "10.0.0.128/25 overlaps": ("net subnet", {"s": subnet_of("10.0.0.128/25")}),
    "which the router has already": (
        "net subnet router interface",
        {"other": OTHER, "s": subnet_of("10.0.0.0/25", "$other"), "i": joining("$s")},
    ),
    "overlaps public": ("router", {"other": OTHER, "s": subnet_of("198.51.100.0/25", "$other"), "i": joining("$s")}),
    "has a router already": ("net subnet router interface second", {"i": joining("$subnet", "$second")}),
    "there is no router": ("net subnet", {"edge": ["Neutron::Net", {"name": "edge"}], "i": joining("$subnet", "edge")}),
    "there is no load balancer pool": ("net", {"web": ["Neutron::Net", {"name": "web"}], "m": MEMBER}),
}


async def test_what_fails_between_resources_is_a_problem_of_the_plan(stacks, autojump_clock, monkeypatch):
    """Each is found while the rest is only planned, and once it exists. Applying it then fails."""
    monkeypatch.setattr(lookups, "PATIENCE_S", 0.0)
    for words, (names, more) in MISTAKES.items():
        wrong = also(template(names), **more)
        assert words in await problems(stacks, wrong), words
        await stacks.create("web", template(names))
        assert words in await problems(stacks, wrong), words
        await stacks.update("web", wrong, expect="UPDATE_FAILED")
        await stacks.delete("web")


async def test_what_just_works_is_no_problem(stacks, autojump_clock):
    """A full subnet, a router that is referred to by its name, and addresses that replacements take over."""
    named = ["Neutron::Router", {"name": "edge", "external_gateway_info": {"network": "public"}}]

    def wanted(mac: str) -> dict:
        ports = {f"p{index}": port_at(network="$other") for index in range(3)}
        more = {"fixed": port_at("10.1.0.6", "$other", mac_address=mac), "f": floating_to("$fixed")}
        made = also(template("net"), **TINY, **ports, **more, edge=named, i=joining("$tiny", "edge"))
        made["resources"]["i"]["depends_on"] = "edge"
        return made

    assert not await problems(stacks, wanted(MAC))
    await stacks.create("web", wanted(MAC))
    assert not await problems(stacks, wanted("02:00:00:00:00:08"))
    await stacks.update("web", wanted("02:00:00:00:00:08"))


async def test_a_renamed_port_finds_its_address_taken(stacks, autojump_clock):
    """The old one is deleted last."""
    await stacks.create("web", also(template("net subnet"), old=port_at("10.0.0.9")))
    renamed = also(template("net subnet"), new=port_at("10.0.0.9"))
    assert "10.0.0.9 is in use" in await problems(stacks, renamed)
    await stacks.update("web", renamed, expect="UPDATE_FAILED")


async def test_a_plan_has_all_its_findings_at_once(stacks, autojump_clock):
    wrong = also(
        template("net subnet"), p=port_at("10.0.0.1"), s=subnet_of("10.0.0.0/25"), q=port_at(), f=floating_to("$q")
    )
    assert len((await stacks.do(PlanStack, "web", source_of(wrong))).problems) == 3
    lines = (await problems(stacks, also(wrong, i=joining("$subnet", "nowhere"), m=MEMBER))).splitlines()
    for words in ("no router 'nowhere'", "no load balancer pool 'web'", "overlaps", "is the gateway"):
        assert sum(words in line for line in lines) == 1, lines


async def test_a_subnet_pool_has_room_for_so_many(stacks, autojump_clock):
    pool = await stacks.ask(networks.CreateSubnetPool("blocks", "demo", PoolSettings(("10.8.0.0/23",))))
    drawn = ["Neutron::Subnet", {"network": "$net", "subnetpool": pool.id, "prefixlen": 24}]
    too_many = also(template("net"), a=drawn, b=drawn, c=drawn)
    assert not await problems(stacks, also(template("net"), a=drawn, b=drawn))
    assert "has no free /24" in await problems(stacks, too_many)
    await stacks.create("web", too_many, expect="CREATE_FAILED")


async def test_the_spares_of_a_rolling_update_need_room(stacks, autojump_clock):
    """Four ports fill the subnet. Groups that roll one after the other share the room for a spare."""

    def wanted(size: int, label: str, count: int = 1) -> dict:
        member = {"type": "OS::Neutron::Port", "properties": {"network": "$other", "name": label}}
        sizes = {"min_size": size, "max_size": size, "rolling_updates": {"min_in_service": size}}
        groups = {f"g{index}": ["Heat::AutoScalingGroup", {"resource": member, **sizes}] for index in range(count)}
        made = also(template("net"), **TINY, **groups)
        for index in range(count):
            made["resources"][f"g{index}"]["depends_on"] = f"g{index - 1}" if index else "tiny"
        return made

    await stacks.create("web", wanted(4, "one"))
    assert not await problems(stacks, wanted(4, "one"))
    assert re.search("no free address.*spares that the rolling update of g0", await problems(stacks, wanted(4, "two")))
    await stacks.update("web", wanted(4, "two"), expect="UPDATE_FAILED")
    await stacks.delete("web")
    await stacks.create("web", wanted(1, "one", 3))
    plan = await stacks.do(PlanStack, "web", source_of(wanted(1, "two", 3)))
    assert not plan.problems
    assert [each.reason for each in plan.resources if each.path == "g0"] == ["it has 1 spare member meanwhile"]
    await stacks.update("web", wanted(1, "two", 3))


async def test_a_network_needs_a_pool_that_can_have_it(xcp, autojump_clock):
    controller = xcp.service._parts[0]
    controller.self_service = replace(controller.self_service, vlans=range(100, 102))
    flat = {"provider:network_type": "flat", "provider:physical_network": "nowhere"}
    wrong = template("net", net={"value_specs": flat})
    plain = template("net", net={"value_specs": {}})
    assert not await problems(xcp, plain)
    xcp.caller = replace(xcp.caller, admin=True)
    assert "no pool has a network 'nowhere'" in await problems(xcp, wrong)
    await xcp.create("wrong", wrong, expect="CREATE_FAILED")
    controller.tools.pools.links.clear()
    assert "no hosts yet" in await problems(xcp, plain)


async def test_a_plan_finds_a_new_provider_network_by_its_name(stacks, autojump_clock):
    stacks.caller = replace(stacks.caller, admin=True)
    provided = ["Neutron::ProviderNet", {"name": "lab", "network_type": "vxlan"}]
    wanted = also({"resources": {}}, net=provided, subnet=subnet_of("10.1.0.0/24", "lab"))
    wanted["resources"]["subnet"]["depends_on"] = "net"
    assert await problems(stacks, wanted) == ""
    await stacks.create("s", wanted)


async def test_a_trial_of_networks_has_a_limit_of_time(stacks, autojump_clock, monkeypatch):
    """Its cost can grow with the square of the drafts, and any member can ask for one."""
    monkeypatch.setattr(computing, "has_parser_pool", lambda: True)
    for name in ("BRIEF_S", "SLICE_S", "CPU_S_MAX"):
        monkeypatch.setattr(pacing, name, 0.0)
    drafts = tuple(SubnetDraft(f"planned:{index}", "planned:net", NewSubnet("10.0.0.0/24")) for index in range(200))
    with pytest.raises(ServiceError, match="split the stack"):
        await stacks.ask(networks.CheckWiring("demo", Wiring(drafts)))
