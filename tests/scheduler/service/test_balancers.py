"""Load balancers' requests: what they record and refuse, the plan that follows, and the status that is shown."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace

import pytest
from sqlalchemy import select

from ringstead.api.core.rights import may
from scheduler.drivers import network_plan
from scheduler.drivers.fabric import BalancerStatus, BuiltPlan
from scheduler.networks.balancers.certificates import BadCertificate
from scheduler.networks.balancers.wanted import (
    ListenerSettings,
    MemberSettings,
    MonitorSettings,
    NewListener,
    NewMember,
    NewMonitor,
    NewPool,
    PoolSettings,
    Settings,
    Vip,
)
from scheduler.networks.guest_services import store_settings
from scheduler.networks.operations.plan_source import RecordedPlan
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.parsing import parser_pool
from scheduler.records import store
from scheduler.records.compute.guest_services import GuestServicesRecord
from scheduler.records.network.networks import AddressRecord, PortRecord, Protection, SubnetRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.requests import balancers, networks, ports
from scheduler.requests.certificates import CreateCertificate, DeleteCertificate, ListCertificates
from scheduler.requests.projects import ClearProject, SetNetworkQuota
from scheduler.service.service import Caller
from scheduler.sql.metadata import METADATA
from tests.scheduler.site import Site, running_site
from tests.support.balancers import allow_balancers, certificate_pem, report

pytestmark = pytest.mark.slow

WEB = ("web", "demo")
MEMBERS = (NewMember("10.1.0.51"), NewMember("10.1.0.52"))
HTTP = NewListener(80, "HTTP", NewPool(members=MEMBERS, monitor=NewMonitor(settings=MonitorSettings(path="/up"))))


@pytest.fixture
async def site(tmp_path, monkeypatch) -> AsyncIterator[Site]:
    """With the subnet `lan`, 10.1.0.0/24, which has security groups."""
    allow_balancers(monkeypatch)
    async with running_site(tmp_path, may) as made:
        wanted = NewNetwork(vlan=1, protection=Protection.SECURITY_GROUPS)
        await made.do(networks.CreateNetwork("lan", "demo", wanted, NewSubnet("10.1.0.0/24")))
        await made.controller.refresher.poll()
        yield made


async def create(site: Site, *listeners: NewListener) -> str:
    return (await site.ask(balancers.CreateBalancer(*WEB, Vip("lan", address="10.1.0.9"), listeners))).id


async def built(site: Site, key: bytes = bytes(32)) -> BuiltPlan:
    link = site.tools.pools.links["p1"]
    return await RecordedPlan(site.tools.database, link, network_plan.Cluster(), PoolSecrets(key)).whole(())


async def planned(site: Site) -> network_plan.Balancer:
    found = await built(site)
    assert not found.problems
    [balancer] = found.plan.balancers.values()
    return balancer


def rows(site: Site) -> dict[str, list]:
    with site.engine.begin() as connection:
        return {table.name: connection.execute(select(table)).all() for table in METADATA.sorted_tables}


async def test_a_usual_one_reaches_the_plan_and_leaves_nothing_behind(site):
    """A server becomes a member by its name, and ports and protocols follow from the listener."""
    await site.server("web1", network="lan")
    before = rows(site)
    await site.ask(CreateCertificate("www", "demo", certificate_pem()))
    tls = NewListener(443, "", NewPool(members=(NewMember.parse("web1"),)), ListenerSettings(certificate="www"))
    await create(site, HTTP, tls)
    balancer = await planned(site)
    assert (balancer.interface.addresses, balancer.routes) == (
        ("10.1.0.9/24",),
        (network_plan.Route("0.0.0.0/0", "10.1.0.1"),),
    )
    assert [(each.port, each.protocol) for each in balancer.listeners] == [(80, "HTTP"), (443, "TERMINATED_HTTPS")]
    plain, secure = (next(p for p in balancer.pools if p.id == each.pool_id) for each in balancer.listeners)
    assert (plain.check, secure.check, secure.protocol) == (network_plan.HealthCheck("HTTP", path="/up"), None, "HTTP")
    [port] = (each for each in site.records(PortRecord) if each.server_id != balancer.id)
    assert [(m.address, m.port) for m in secure.members] == [
        (site.records(AddressRecord, owner_id=port.id)[0].address, 80)
    ]

    [pem] = balancer.listeners[1].certificates
    assert "PRIVATE KEY" in pem
    assert pem.splitlines()[-3] not in repr([rows(site), await site.ask(ListCertificates()), balancer])
    without_key = await built(site, b"another cluster key")
    assert [each.port for each in without_key.plan.balancers[balancer.id].listeners] == [80]
    assert "add the certificate again" in without_key.problems[balancer.id][0]

    assert "web uses certificate www" in await site.refused(DeleteCertificate("www", "demo"))
    assert "load balancers (1), certificates (1)" in await site.refused(ClearProject("demo"))
    assert "cascade" in await site.refused(balancers.DeleteBalancer(*WEB, cascade=False))
    await site.ask(balancers.DeleteBalancer(*WEB))
    await site.ask(DeleteCertificate("www", "demo"))
    assert rows(site) == before


async def test_its_port_is_its_own_and_is_filtered_only_with_groups(site):
    """A port that existed before gets free again."""
    given = await site.ask(ports.CreatePort("vip", "demo", "lan", security_groups=()))
    await site.ask(balancers.CreateBalancer(*WEB, Vip(port="vip")))
    await site.server("other", network="lan")

    async def protection() -> tuple[bool, bool]:
        [network] = (await built(site)).plan.networks.values()
        return next((each.anti_spoofing, each.filtered) for each in network.ports if each.id == given.id)

    async def shown() -> Protection:
        return next(each.protection for each in await site.ask(ports.ListPorts()) if each.record.id == given.id)

    assert await protection() == (True, False)
    assert await shown() is Protection.ANTI_SPOOFING
    await site.ask(ports.UpdatePort("vip", "demo", security_groups=("default",)))
    assert await protection() == (True, True)
    assert await shown() is Protection.SECURITY_GROUPS
    await site.ask(balancers.UpdateBalancer(*WEB, security_groups=()))
    assert await protection() == (True, False)
    assert "web listens on this port" in await site.refused(ports.DeletePort("vip", "demo"))
    assert "detach it first" in await site.refused(networks.AddCard("other", "demo", NewNic("", port="vip")))
    assert "name a free port" in await site.refused(balancers.CreateBalancer("two", "demo", Vip(port="vip")))
    await site.ask(balancers.DeleteBalancer(*WEB))
    assert site.records(PortRecord, id=given.id) == [given]


async def test_the_operators_external_subnet_is_refused_with_the_reason(site):
    """The project sees that subnet in its lists, so it must not be told that there is none."""
    await site.do(networks.CreateNetwork("out", "admin", NewNetwork(vlan=2, external=True), NewSubnet("192.0.2.0/24")))
    assert "a router and a floating address" in await site.refused(balancers.CreateBalancer(*WEB, Vip("out")))


async def test_members_are_never_the_clouds_own_addresses(site):
    """Neither as an address nor as a monitor address; and one that becomes reserved later leaves the plan."""
    await create(site, HTTP)
    [subnet] = site.records(SubnetRecord)
    with site.engine.begin() as connection:
        store_settings(connection, GuestServicesRecord(metadata_address="10.1.0.52"))
        store.add(connection, AddressRecord(f"{subnet.network_id}/10.1.0.250", subnet.id, "10.1.0.250", subnet.id))
    assert [each.address for each in (await planned(site)).pools[0].members] == ["10.1.0.51"]
    for reason, addresses in {
        "not the address of a server": "127.0.0.1 0.0.0.0 169.254.1.1 224.0.0.1 255.255.255.255 10.1.0.0 10.1.0.255 ::1 ::"
        " fe80::1 ff02::1 ::ffff:10.1.0.52",
        "own address": "10.1.0.9",
        "DHCP, DNS or metadata": "10.1.0.52 10.1.0.250",
        "has an IPv4 address": "fd00::5",
        "not an IP address": "10.1.0.051 web1;x fe80::1%eth0",
    }.items():
        for address in addresses.split():
            assert reason in await site.refused(balancers.AddMembers(*WEB, (NewMember(address, 81),)))
            change = balancers.UpdateMember(*WEB, "10.1.0.51", settings=MemberSettings(monitor_address=address))
            assert reason in await site.refused(change)


async def test_what_hosts_could_not_do_is_refused_and_changes_nothing(site):
    """Also text that would reach HAProxy's configuration."""

    def listener(protocol="TCP", port=81, pool=None, **settings):
        return balancers.AddListener(*WEB, NewListener(port, protocol, pool, ListenerSettings(**settings)))

    def monitor(**settings):
        return balancers.UpdateMonitor(*WEB, settings=MonitorSettings(**settings))

    def pool(**settings):
        return NewPool(settings=PoolSettings(**settings))

    await create(site, HTTP)
    await site.ask(SetNetworkQuota("demo", {"load_balancers": 1}))
    before = rows(site)
    for request, reason in (
        (listener(port=80), "listens on TCP port 80 already"),
        (listener(port=65536), "port 65536 is outside"),
        (listener("SCTP"), "'SCTP' is not supported"),
        (listener("TERMINATED_HTTPS"), "needs a certificate"),
        (listener(headers=("X-Forwarded-For",)), "only HTTP"),
        (listener("HTTP", headers=("X-Evil\nbind :1",)), "is not supported"),
        (listener(allowed_cidrs=("::/0",)), "nothing can come from"),
        (listener(client_timeout_ms=1 << 31), "is outside"),
        (listener("UDP", member_pool="80"), "choose UDP"),
        (listener("UDP", pool=pool(algorithm="LEAST_CONNECTIONS")), "not supported for UDP pools"),
        (listener(pool=pool(persistence="HTTP_COOKIE")), "cookies need an HTTP"),
        (listener("HTTP", pool=pool(persistence="APP_COOKIE")), "needs a cookie name"),
        (listener("HTTP", pool=pool(persistence="APP_COOKIE", cookie="a) if x")), "is not a cookie name"),
        (listener(pool=NewPool(monitor=NewMonitor("UDP-CONNECT"))), "is for UDP pools"),
        (listener(pool=NewPool(monitor=NewMonitor("TCP", MonitorSettings(path="/x")))), "sends no HTTP request"),
        (monitor(path="/\n  server x 10.1.0.52:80"), "is not a URL path"),
        (monitor(path=""), "needs a path"),
        (monitor(codes="299-200"), "status codes"),
        (monitor(codes=" 299-200"), "status codes"),
        (monitor(domain="a b"), "is not a DNS name"),
        (monitor(domain="example.test", http_version="1.0"), "needs HTTP version 1.1"),
        (monitor(method="GET /"), "is not supported"),
        (monitor(delay_s=0), "is outside"),
        (balancers.AddMonitor(*WEB), "has a health monitor already"),
        (balancers.AddMemberPool(*WEB, NewPool(), "80"), "has a pool already"),
        (balancers.AddMembers(*WEB, (NewMember("10.1.0.60"), MEMBERS[0])), "10.1.0.51, port 80, already"),
        (balancers.UpdateMember(*WEB, "10.1.0.51:80", settings=MemberSettings(weight=257)), "weight 257 is outside"),
        (balancers.CreateBalancer("two", "demo", Vip()), "needs a subnet, a network or a port"),
        (balancers.CreateBalancer("two", "demo", Vip("lan", address="10.1.0.9")), "is in use"),
        (balancers.CreateBalancer("two", "demo", Vip(network="lan")), "quota of 1"),
    ):
        assert reason in await site.refused(request), request
    assert rows(site) == before


async def test_a_range_of_status_codes_may_have_spaces(site):
    """The hosts get it without them."""
    await create(site, HTTP)
    await site.ask(balancers.UpdateMonitor(*WEB, settings=MonitorSettings(codes="200 - 299")))
    assert (await planned(site)).pools[0].check.codes == "200-299"


async def test_an_operator_cannot_give_them_to_an_impossible_project(site):
    """Nobody could log in to it."""
    await site.do(networks.CreateNetwork("all", "admin", NewNetwork(vlan=2, shared=True), NewSubnet("10.2.0.0/24")))
    for request in (
        balancers.CreateBalancer("web", "two\nlines", Vip("all")),
        CreateCertificate("www", "two\nlines", certificate_pem()),
    ):
        assert "project" in await site.refused(request)


async def test_projects_take_turns_at_having_certificates_read(site, monkeypatch):
    """Each file may take seconds, so a project that sends many must not keep the others waiting."""
    turns = []

    async def run_parser(*_, project: str, **__):
        turns.append(project)
        raise BadCertificate("too slow")

    monkeypatch.setattr(parser_pool, "run_parser", run_parser)
    for project in ("greedy", "modest"):
        await site.refused(CreateCertificate("www", project, b"a file"))
    assert turns == ["greedy", "modest"]


async def test_a_cluster_without_libvirt_hosts_has_none(site, monkeypatch):
    """And keeps neither the port nor the address."""
    monkeypatch.undo()
    before = rows(site)
    assert "run on libvirt hosts" in await site.refused(balancers.CreateBalancer(*WEB, Vip("lan")))
    assert rows(site) == before


async def test_ipv6_without_a_gateway(site):
    """A subnet chooses the IP version, and only its own addresses are within reach."""
    await site.do(networks.CreateNetwork("dual", "demo", NewNetwork(vlan=2), NewSubnet("10.2.0.0/24")))
    await site.ask(networks.CreateSubnet("six", "demo", "dual", NewSubnet("fd00::/64", gateway="")))
    pool = NewPool(members=(NewMember.parse("[FD00:0::99]:5353"),), monitor=NewMonitor())
    record = await site.ask(balancers.CreateBalancer(*WEB, Vip("six"), (NewListener(53, "UDP", pool),)))
    balancer = await planned(site)
    assert (balancer.interface.addresses, balancer.routes) == ((f"{record.address}/64",), ())
    assert len(site.records(AddressRecord, owner_id=record.port_id)) == 1
    assert (balancer.pools[0].members[0].address, balancer.pools[0].check.kind) == ("fd00::99", "UDP-CONNECT")
    assert "has no gateway" in await site.refused(balancers.AddMembers(*WEB, (NewMember.parse("fd01::5"),)))


async def test_setting_members_keeps_those_that_stay(site):
    """So their connections and their health survive the change."""
    await create(site, HTTP)
    old = {each.address: each.id for each in (await planned(site)).pools[0].members}
    wanted = (replace(MEMBERS[1], settings=MemberSettings(weight=3)), NewMember("10.1.0.53"))
    ids = await site.ask(balancers.SetMembers(*WEB, wanted))
    await site.ask(balancers.SetMembers(*WEB, (NewMember("10.1.0.54"),), additive=True))
    new = {each.address: each.weight for each in (await planned(site)).pools[0].members}
    assert (ids[0], new) == (old["10.1.0.52"], {"10.1.0.52": 3, "10.1.0.53": 1, "10.1.0.54": 1})


async def test_status_follows_the_hosts_report_and_the_switches(site, monkeypatch):
    """From a member up to the load balancer; and what is disabled leaves the plan."""
    key = await create(site, HTTP)
    first, second = (await site.ask(balancers.ShowBalancer("web"))).configuration.members

    async def states() -> str:
        shown = await site.ask(balancers.ShowBalancer("web"))
        parts = (shown.record, *shown.configuration.listeners, *shown.configuration.pools, first, second)
        return " ".join((shown.provisioning.value, *(shown.states[each.id].value for each in parts)))

    assert await states() == "PENDING_CREATE" + " OFFLINE" * 5
    for members, expected in (
        ({}, "ONLINE ONLINE ONLINE OFFLINE OFFLINE"),
        ({first.id: False, second.id: False}, "ERROR ERROR ERROR ERROR ERROR"),
        ({first.id: True, second.id: False}, "DEGRADED DEGRADED DEGRADED ONLINE ERROR"),
    ):
        report(monkeypatch, key, BalancerStatus(members))
        assert await states() == f"ACTIVE {expected}"
    drain, off = MemberSettings(weight=0), MemberSettings(enabled=False)
    for change, expected, size in (
        (balancers.UpdateMember(*WEB, second.id, settings=off), "ONLINE ONLINE ONLINE ONLINE OFFLINE", (1, 1)),
        (balancers.RemoveMonitor(*WEB), "ONLINE ONLINE ONLINE NO_MONITOR OFFLINE", (1, 1)),
        (balancers.UpdateMember(*WEB, first.id, settings=drain), "ONLINE ONLINE ONLINE DRAINING OFFLINE", (1, 1)),
        (balancers.UpdateMemberPool(*WEB, "", PoolSettings(enabled=False)), "ONLINE ONLINE" + " OFFLINE" * 3, (1, 0)),
        (balancers.UpdateBalancer(*WEB, Settings(enabled=False)), "OFFLINE" + " OFFLINE" * 4, (0, 0)),
    ):
        await site.ask(change)
        balancer = await planned(site)
        assert await states() == f"ACTIVE {expected}"
        assert (len(balancer.listeners), sum(len(each.members) for each in balancer.pools)) == size
    report(monkeypatch, key, BalancerStatus(), "haproxy is not installed")
    assert (await states()).startswith("ERROR")


async def test_only_administrators_read_what_a_host_says_about_its_problem(site, monkeypatch):
    """It names the host, and quotes its programs."""
    report(monkeypatch, await create(site), BalancerStatus(), "host h1: no device br0")
    shown = await site.service.ask(Caller("alice", "demo"), balancers.ShowBalancer(*WEB))
    assert (shown.provisioning.value, shown.problem) == ("ERROR", "a host cannot set it up; an administrator sees why")
    assert (await site.ask(balancers.ShowBalancer(*WEB))).problem == "host h1: no device br0"
