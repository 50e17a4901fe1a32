"""The pages of networks on libvirt hosts. Forms are sent with their defaults unless a test changes a field."""

from __future__ import annotations

import html
import re
from dataclasses import replace

import pytest

from proxy.identity.profiles import ProjectRole
from ringstead.api.console.cloud import pages
from scheduler.drivers.network_plan import Route
from scheduler.networks.balancers import wanted
from scheduler.networks.operations.port_security import WantedPair
from scheduler.records.network.networks import Direction
from scheduler.requests import balancers, certificates, networks, ports, qos_policies, routers, security_groups
from tests.ringstead.api.console.browser import ODD_NAME
from tests.ringstead.api.console.network_sample import served_sample
from tests.ringstead.api.console.visitor import new_visitor
from tests.support.balancers import certificate_pem

pytestmark = pytest.mark.slow

DIAGRAM, BALANCERS, FLOATING = "/networks/diagram", "/networks/load-balancers", "/networks/floating-ips"
SHOP, EDGE = f"{BALANCERS}/show?name=shop", "/networks/routers/show?name=edge"


@pytest.fixture
async def sample(tmp_path):
    async with served_sample(tmp_path) as served:
        yield served


@pytest.fixture
async def alice(sample):
    return await new_visitor(sample.api)


async def configuration(sample):
    return (await sample.ask(balancers.ShowBalancer("shop"))).configuration


async def test_the_diagram_and_its_list_show_the_project(sample, alice):
    """From nothing to a shop: states, floating addresses and connections, and every link leads to a page."""
    assert "Nothing to draw yet" in await alice.read(DIAGRAM)
    await sample.add_shop()
    await sample.add_server("both", "lan", "data")
    await sample.add_server("nowhere")
    await sample.tell_hosts()
    drawn, _, listed = (await alice.read(DIAGRAM)).partition("As a list")
    assert "shop 10.0.0.7 degraded 203.0.113.4 HTTP 80 2 of 3 members up" in drawn
    assert (drawn.count("unhealthy"), drawn.count("both"), drawn.count("On no network")) == (1, 2, 1)
    for row in (
        "edge Router active 203.0.113.3 10.0.0.1 10.0.1.1 public lan data",
        "bastion Server active 10.0.0.6 203.0.113.5 lan",
        "reports Server stopped 10.0.1.5 data",
        "10.0.0.3 lan shop",
        "nowhere Server active",
    ):
        assert row in listed
    picture = (await alice.get(DIAGRAM)).text.partition('class="card diagram"')[2].partition("</section>")[0]
    links = {html.unescape(link) for link in re.findall(r'href="/console([^"]+)', picture)}
    assert len(links) == 14
    for link in links:
        await alice.read(link)


async def test_names_are_escaped_and_hosts_named_to_administrators_only(sample, alice):
    """On every page that shows a network, router, load balancer or server."""
    await sample.add_site()
    await sample.add_server("odd", "lan", shown=ODD_NAME)
    name, root = ODD_NAME.partition(" \u202e")[0], await new_visitor(sample.api, name="root", admin=True)
    pool = wanted.NewPool(
        "",
        (wanted.NewMember("10.0.0.99", settings=wanted.MemberSettings(new_name=name)),),
        settings=wanted.PoolSettings(new_name=name),
    )
    listeners = (wanted.NewListener(80, "", pool),)
    shop = await sample.ask(balancers.CreateBalancer(name, "demo", wanted.Vip("lan"), listeners, any_name=True))
    await sample.ask(routers.UpdateRouter("edge", "demo", name))
    [router], page = await sample.ask(routers.ListRouters()), f"{BALANCERS}/show?name={shop.id}"
    with_hosts = (DIAGRAM, page, f"/networks/routers/show?name={router.record.id}")
    for address in (*with_hosts, BALANCERS, "/networks/trace"):
        text = (await alice.client.get(f"/console{address}")).text
        assert "&lt;img src=x" in text, address
        assert "<img src=x" not in text, address
        assert "\u202e" not in text, address
    for address in with_hosts:
        assert (" h1 " in await alice.read(address), " h1 " in await root.read(address)) == (False, True)


async def test_readers_only_look_and_other_projects_see_nothing(sample):
    """Naming the project or a thing's id in the query opens nothing."""
    await sample.add_shop()
    reader, mallory = await new_visitor(sample.api, role=ProjectRole.READER), await new_visitor(sample.api, "other")
    for address in (DIAGRAM, BALANCERS, SHOP, EDGE, FLOATING, "/networks/trace?name=web-1&target=10.0.0.4:80"):
        page = (await reader.client.get(f"/console{address}")).raise_for_status().text
        assert 'data-action="/console/networks' not in page
    assert "The connection passes" in page
    before, [router] = await configuration(sample), await sample.ask(routers.ListRouters())
    parts = {"listener": before.listeners[0].id, "pool": before.pools[0].id, "member": before.members[0].id}
    form = {"new_name": "mine", "weight": "2", "algorithm": "SOURCE_IP", "addresses": "10.0.0.9", "target": "10.0.0.4"}
    form |= {"destination": "192.168.7.0/24", "next_hop": "10.0.0.9"}
    for route in pages.routes:
        if route.path.startswith((BALANCERS, "/networks/routers/", DIAGRAM, "/networks/trace")):
            name = router.record.id if "routers" in route.path else before.record.id
            for query in ({"name": name, "project": "demo", "all": "1"}, {"name": name}):
                shown = await mallory.get(route.path, **query, **parts, **form)
                assert not re.search(r"\b(shop|edge|web-1)\b", shown.text), route.path
                if route.kind == "action" and not route.path.endswith("/create"):
                    assert (await mallory.post(route.path, **query, **parts, **form)).status_code in (400, 403, 404)
    assert await configuration(sample) == before
    assert await sample.ask(routers.ListRouters()) == (router,)


async def test_a_load_balancer_goes_through_its_actions(sample, alice):
    """Each change reaches the hosts' plan."""
    await sample.add_site()
    [public] = [each.record.id for each in await sample.ask(networks.ListNetworks()) if each.record.external]
    usual = {"servers": ["web-1"], "member_port": "8080", "path": "/health", "floating": f"new on {public}"}
    made = await alice.press(BALANCERS, "Create load balancer", new_name="shop", **usual)
    shown = await alice.read(made["go"].removeprefix("/console"))
    assert all(each in shown for each in ("203.0.113.4", "HTTP GET /health for 200", "web-1 up 10.0.0.3:8080"))

    def planned():
        [balancer] = sample.hosts[1].plan.balancers.values()
        return balancer

    await alice.press(SHOP, "Add members", servers=["web-2"], addresses="10.0.0.50:81")
    await alice.press(SHOP, "Edit member", "web-2", weight="5", backup="on")
    await alice.press(SHOP, "Remove member", "web-1")
    await alice.press(SHOP, "Edit pool", algorithm="LEAST_CONNECTIONS", persistence="APP_COOKIE", cookie="sid")
    await alice.press(SHOP, "Health check", codes="200-399", delay_s="9")
    await alice.press(SHOP, "Edit listener", clients="192.0.2.0/24", limit="70", headers=["X-Forwarded-For"])
    [pool], [listener] = planned().pools, planned().listeners
    members = {(each.address, each.port, each.weight, each.backup) for each in pool.members}
    assert members == {("10.0.0.4", 8080, 5, True), ("10.0.0.50", 81, 1, False)}
    assert (pool.algorithm, pool.cookie, listener.allowed_cidrs) == ("LEAST_CONNECTIONS", "sid", ("192.0.2.0/24",))
    assert (listener.connections_max, listener.headers) == (70, ("X-Forwarded-For",))
    assert "GET /health for 200-399, every 9 s" in await alice.read(SHOP)
    await alice.press(SHOP, "Health check", kind="PING")
    assert "PING, every 9 s" in await alice.read(SHOP)
    await alice.press(SHOP, "Health check", kind="")
    assert "web-2 not checked" in await alice.read(SHOP)

    await alice.press(SHOP, "Add listener", protocol="UDP", port="53", servers=["web-1"])
    await alice.press(SHOP, "Remove listener", "HTTP 80")
    assert [each.protocol for each in (*planned().listeners, *planned().pools)] == ["UDP", "UDP"]
    await sample.ask(balancers.RemoveListener("shop", "demo", "53"))
    await alice.press(SHOP, "Remove pool")
    await alice.press(SHOP, "Detach")
    assert "203.0.113.4" not in await alice.read(SHOP)
    assert (await alice.press(SHOP, "Attach floating IP"))["message"] == "Attached 203.0.113.4"
    await alice.press(SHOP, "Edit", new_name="my shop", enabled=[], groups=["default"])
    assert "my shop disabled 10.0.0.5 203.0.113.4" in await alice.read(BALANCERS)
    await alice.press(BALANCERS, "Delete", "my shop")
    assert not sample.hosts[1].plan.balancers


async def test_mistakes_in_a_new_load_balancer_are_explained(sample, alice):
    """Nothing is created, unless only the floating address fails."""
    await sample.add_site()
    for field, value in (("port", "70000"), ("addresses", "10.0.0.9:x"), ("protocol", "TERMINATED_HTTPS")):
        assert (await alice.attempt(BALANCERS, "Create load balancer", **{field: value}))["field"] == field
    assert "error" in await alice.attempt(BALANCERS, "Create load balancer", path="/a b\nc")
    assert "No load balancers" in await alice.read(BALANCERS)
    assert "no floating IP yet" in (await alice.press(BALANCERS, "Create load balancer", floating="gone"))["html"]
    assert "balancer-1 active" in await alice.read(BALANCERS)


async def test_a_certificate_terminates_tls_and_its_key_is_never_shown(sample, alice):
    """It can be deleted once no listener has it."""
    await sample.add_site()
    page, pem = "/networks/certificates", certificate_pem().decode()
    key, mark, chain = pem.partition("-----BEGIN CERTIFICATE")
    assert "error" in await alice.attempt(page, "Add certificate", new_name="old", chain=mark + chain)
    await alice.press(page, "Add certificate", new_name="old", chain=mark + chain, key=key)
    await alice.press(page, "Add certificate", new_name="new", chain=pem)
    secure = {"protocol": "TERMINATED_HTTPS", "port": "443", "certificate": "old", "servers": ["web-1"]}
    await alice.press(BALANCERS, "Create load balancer", new_name="shop", **secure)
    await alice.press(SHOP, "Edit listener", certificate="new")
    await alice.press(page, "Delete", "old")
    shown = await alice.read(page) + await alice.read(SHOP)
    assert all(each in shown for each in ("new valid www.example.test", "anywhere new", "10.0.0.3:80"))
    assert ">Delete</button></div></td>" not in (await alice.get(page)).text
    assert key.splitlines()[1] not in shown + repr(await sample.api.backend.audit.search("", "", 50))


async def test_unchanged_forms_keep_what_the_api_has_set(sample, alice):
    """Terraform would otherwise find differences."""
    await sample.add_site()
    made = await sample.ask(certificates.CreateCertificate("www", "demo", certificate_pem()))
    check = wanted.NewMonitor("HTTP", wanted.MonitorSettings(method="HEAD", domain="shop.test", enabled=False))
    members = (wanted.NewMember(server="web-1", settings=wanted.MemberSettings(monitor_port=81, weight=0)),)
    pool = wanted.NewPool("PROXY", members, check, wanted.PoolSettings(persistence="APP_COOKIE", cookie="sid"))
    settings = wanted.ListenerSettings(certificate=f"https://keys.test/{made.id}", headers=("X-Forwarded-Port",))
    await sample.ask(
        balancers.CreateBalancer("shop", "demo", wanted.Vip("lan"), (wanted.NewListener(443, "", pool, settings),))
    )
    before = await configuration(sample)
    for label in ("Edit", "Edit listener", "Edit pool", "Health check", "Edit member"):
        await alice.press(SHOP, label)
    after = await configuration(sample)
    assert (after.parts, replace(after.record, updated_s=0.0)) == (before.parts, before.record)


async def test_a_member_creates_an_overlay(sample, alice):
    """With its MTU and DHCP. Only administrators see a host's problem."""
    page, root = "/networks/show?name=network-1", await new_visitor(sample.api, name="root", admin=True)
    await alice.press("/networks", "Create network", mtu="1400")
    await alice.press(page, "Edit subnet", dns="10.10.0.53")
    shown = await alice.read(page)
    assert all(each in shown for each in ("overlay MTU 1400", "10.10.0.53 on, at 10.10.0.2"))
    await alice.press(page, "Edit", mtu="1300")
    await alice.press(page, "Edit subnet", dhcp=[])
    shown = await alice.read(page)
    assert all(each in shown for each in ("MTU 1300", "10.10.0.53 off"))
    assert "no VLANs" in (await alice.attempt("/networks", "Create network", kind="vlan"))["error"]
    await root.press("/networks", "Create network", new_name="open", protection="anti-spoofing", dhcp="off")
    assert re.search(r"overlay MTU 1450 Protection: anti-spoofing.* off ", await root.read("/networks/show?name=open"))
    network, host = (await sample.ask(networks.ShowNetwork("network-1"))).record, sample.hosts[1]
    host.status = replace(host.status, problems={network.id: "dnsmasq is missing"})
    await alice.press(page, "Edit subnet", dhcp="on")
    await sample.tell_hosts()
    assert ("dnsmasq" in await alice.read(page), "h2: dnsmasq is missing" in await root.read(page)) == (False, True)


async def test_rules_take_ipv6_ranges_icmp_types_and_any_protocol(sample, alice):
    """The group's page shows each as it was meant."""
    await sample.ask(security_groups.CreateSecurityGroup("web", "demo"))
    page = "/networks/security-groups/show?name=web"
    for shown, form in {
        "TCP 30000-32767 Incoming IPv6 2001:db8::/32": {"ports": "30000-32767", "cidr": "2001:db8::/32"},
        "ICMP type 128 code 0 Incoming IPv6 anywhere": {
            "protocol": "icmp", "version": "6", "icmp_type": "128", "icmp_code": "0",
        },
        "protocol 200 Incoming IPv4 group web": {"other": "200", "group": "web"},
        "All traffic Incoming IPv4 anywhere": {"protocol": "any"},
    }.items():  # fmt: skip
        await alice.press(page, "Add rule", **form)
        assert shown in await alice.read(page)
    assert (await alice.attempt(page, "Add rule", ports="http"))["field"] == "ports"


async def test_a_router_gets_routes_and_forwards_ports(sample, alice):
    """Both reach the hosts' plan, and go again."""
    await sample.add_site()
    await alice.press(FLOATING, "Allocate address")
    await alice.press(FLOATING, "Forward ports", external="2222", internal="22", server="web-1")
    await alice.press(EDGE, "Add route", destination="192.168.7.0/24", next_hop="10.0.0.9")
    [router] = sample.hosts[1].plan.routers.values()
    assert Route("192.168.7.0/24", "10.0.0.9") in router.routes
    assert "203.0.113.4:2222 TCP 10.0.0.3:22 web-1" in await alice.read(EDGE)
    assert "web-1 10.0.0.3 active 203.0.113.4 (ports)" in await alice.read(DIAGRAM)
    await alice.press(EDGE, "Remove route")
    await alice.press(FLOATING, "Stop forwarding")
    shown = await alice.read(EDGE)
    assert all(each in shown for each in ("No static routes", "No ports are forwarded"))
    await alice.press(FLOATING, "Release")
    await alice.press(EDGE, "Delete")
    await alice.press("/networks/routers", "Create router", subnets=["lan"])
    assert "router active public" in await alice.read("/networks/routers")


async def test_a_server_shows_its_ports_and_traces_connections(sample, alice):
    """The trace names what stops a connection, and explains a wrong address."""
    await sample.add_site()
    limit = qos_policies.Limit(Direction.EGRESS, 2500)
    await sample.ask(qos_policies.CreateQosPolicy("slow", "demo", (limit,)))
    await sample.ask(ports.UpdatePort("web-1", "demo", qos_policy="slow", address_pairs=(WantedPair("10.0.0.200"),)))
    await sample.add_server("open", "lan", protected=False)
    await sample.tell_hosts()
    assert "default 10.0.0.200 2.5 Mbit/s out" in await alice.read("/servers/show?name=web-1")
    shown = await alice.read("/servers/show?name=open")
    assert all(each in shown for each in ("port security off", "Trace a"))
    for server, target, verdict in (
        ("web-2", "10.0.0.3:22", "The connection passes"),
        ("open", "10.0.0.3:22", "The connection is blocked"),
        ("open", "nonsense", "This cannot be traced"),
    ):
        assert verdict in await alice.read(f"/networks/trace?name={server}&target={target}")
