"""What a guest gains by forging MACs and addresses, judged by the flows that the driver has put on its host.

Each test runs on the simulator's model of the switch. Where `tests.support.openvswitch` can, it runs again with the real
plugin on Open vSwitch: the driver then gets the real plugin's answers, and both switches must agree on every packet.
"""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import PowerAction
from scheduler.networks import flows, layout
from scheduler.networks.operations import keeper
from scheduler.networks.operations.security_groups import NewRule
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records.network.networks import Direction
from scheduler.requests import networks, routers, servers
from scheduler.requests import security_groups as groups
from scheduler.xen.verbs import traffic as driver
from scheduler.xensim.model import packets, traffic
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.packets import Packet
from scheduler.xensim.model.pool import Pool
from tests.scheduler.networks.test_pools import ETH0, FILTERED, find, operator, refused, vlan
from tests.scheduler.served import ServedCloud, served_cloud
from tests.support import openvswitch

pytestmark = pytest.mark.slow

UNKNOWN, FAR = "02:00:00:00:00:77", "02:00:00:00:00:99"
"""The MAC that a guest makes up, and that of a machine behind the uplink."""
WEB, APP, PROXY, ELSEWHERE = "10.1.0.2", "10.1.0.3", "192.0.2.8", "203.0.113.9"
RELEASED = {3900: 30000, 3899: 29999, 3898: 29998, 3000: 20000, 2900: 19000, 2899: 18999, 2898: 18998, 2000: 9000}
"""The priorities that the flows of the group `web` had in release 0.2."""


class Host:
    """The only enabled host of the first pool. `after_call` is called after each call of its plugin."""

    def __init__(self, cloud: ServedCloud) -> None:
        self.cloud, self.pool = cloud, cloud.sim.pool()
        self.row, self.other = self.pool.database.rows("host")
        self.real: openvswitch.RealSwitch | None = None
        self.after_call: Callable[[], None] = lambda: None
        self._model = traffic.call
        operator(cloud, self.pool, "host.disable", self.other.ref)

    def call(self, pool: Pool, host: Row, function: str, arguments: Mapping[str, str]) -> str:
        """Takes the place of the simulator's plugin."""
        if host is not self.row:
            return self._model(pool, host, function, arguments)
        if self.real is None:
            answer = self._model(pool, host, function, arguments)
        else:
            with suppress(Failure):
                self._model(pool, host, function, arguments)
            answer = self.real.call(function, arguments)
        self.after_call()
        return answer

    def card(self, server: str) -> Row:
        """A server's last VIF."""
        return find(self.cloud, server)[2][-1]

    def mac(self, server: str) -> str:
        """Of that VIF."""
        return self.card(server)["MAC"]

    def passes(self, server: str, packet: Packet, *, uplink: bool = False) -> bool:
        """Whether the host forwards a packet that a server sends, or that arrives for its network."""
        vif = self.card(server)
        place = self.pool.database.get("network", vif["network"]), "" if uplink else vif.ref
        verdict = packets.passes(self.pool, self.row, *place, packet)
        assert self.real is None or self.real.passes(*place, packet) == verdict, packet
        return verdict

    async def update(self) -> None:
        """What the controller does every few seconds."""
        tools = self.cloud.controller.tools
        await keeper.apply(tools, tools.pools.links["p1"].hypervisor.networking)


REAL = [pytest.mark.cluster, pytest.mark.skipif(bool(openvswitch.missing()), reason=openvswitch.missing())]


@pytest.fixture(params=["model", pytest.param("real", marks=REAL)])
async def host(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Host]:
    """With the network `dmz` and the group `web`: port 80 from anywhere, 22 from 10.0.0.0/8, and out to a proxy."""
    with ExitStack() as stack:
        async with served_cloud(tmp_path) as cloud:
            made = Host(cloud)
            if request.param == "real":
                made.real = openvswitch.RealSwitch(made.pool, made.row, tmp_path / "ovs", stack)
            monkeypatch.setattr(traffic, "call", made.call)
            await cloud.controller.refresher.poll(fresh=True)
            await vlan(cloud, "dmz", 1, protection=FILTERED)
            await cloud.ask(groups.CreateSecurityGroup("web", "demo"))
            for rule in (
                NewRule(ports=(80, 80)),
                NewRule(ports=(22, 22), remote_cidr="10.0.0.0/8"),
                NewRule(Direction.EGRESS, ports=(3128, 3128), remote_cidr=PROXY),
            ):
                await cloud.ask(groups.AddRule("web", "demo", rule))
            yield made


def tcp(mac: str, source: str, target: str, port: int, *, to_mac: str = FAR, from_port: int = 40000) -> Packet:
    """A packet, by default for a machine behind the uplink."""
    return Packet(mac, source, to_mac, target, "tcp", from_port, port)


async def web_and_locked(host: Host) -> None:
    """`web` on `dmz`, and `locked` with the address 10.2.0.2 on another VLAN."""
    await host.cloud.create("web", network="dmz", security_groups=["web"])
    await vlan(host.cloud, "lan", 2)
    await host.cloud.create("locked", network="lan")


async def test_a_lock_holds_against_the_macs_of_filtered_nics(host: Host) -> None:
    """Neither as the sender's MAC nor as the receiver's does one open a locked NIC on another VLAN."""
    await web_and_locked(host)
    web, own = host.mac("web"), host.mac("locked")
    assert host.passes("web", tcp(web, WEB, PROXY, 3128))
    assert host.passes("locked", tcp(own, "10.2.0.2", ELSEWHERE, 25))
    assert host.passes("locked", tcp(FAR, ELSEWHERE, "10.2.0.2", 25, to_mac=own), uplink=True)
    assert not host.passes("locked", tcp(web, "10.2.0.9", PROXY, 3128))
    assert not host.passes("locked", tcp(own, PROXY, "10.2.0.9", 25, to_mac=web, from_port=3128))


async def test_a_changed_mac_escapes_no_rule(host: Host) -> None:
    """With any address, in both directions, and also from the new switch port after a reboot."""
    await host.cloud.create("web", network="dmz", security_groups=["web"])
    for _ in range(2):
        assert host.passes("web", tcp(host.mac("web"), WEB, PROXY, 3128))
        for mac, address in itertools.product((host.mac("web"), UNKNOWN), (WEB, "10.1.0.200")):
            assert not host.passes("web", tcp(mac, address, ELSEWHERE, 25))
            assert not host.passes("web", tcp(FAR, ELSEWHERE, address, 25, to_mac=mac), uplink=True)
        await host.cloud.do(servers.SwitchServer("web", "demo", PowerAction.RESET))


async def test_a_new_neighbour_opens_no_gap(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    """The plugin deletes a cookie's flows before it adds them, so the network's drop is never sent twice with one."""
    await host.cloud.create("web", network="dmz", security_groups=["web"])
    drops = {flow.cookie for flow in host.pool.flows[host.row.ref] if not flow.allow}
    sent = []
    monkeypatch.setattr(traffic, "call", lambda *call: sent.append(call[2:]) or host.call(*call))
    await host.cloud.create("app", network="dmz")
    assert not drops & {arguments["cookie"] for function, arguments in sent if function == "add-rule"}
    assert not host.passes("app", tcp(UNKNOWN, APP, ELSEWHERE, 25))


async def test_a_router_on_the_same_host_works_but_not_for_a_changed_mac(host: Host) -> None:
    """It serves the NICs of other hosts from its start on, and at each step of later changes."""
    await host.cloud.create("web", network="dmz", security_groups=["web"])
    await vlan(host.cloud, "public", 9, external=True)
    await host.cloud.do(routers.CreateRouter("edge", "demo", "public", "small", "debian", ("dmz",), zone="z1"))
    edge, served = host.mac("edge"), []

    def check() -> None:
        served.append(host.passes("edge", tcp(FAR, "10.1.0.50", ELSEWHERE, 25, to_mac=edge), uplink=True))
        served.append(host.passes("edge", tcp(edge, ELSEWHERE, "10.1.0.50", 25)))

    check()
    assert host.passes("web", tcp(host.mac("web"), WEB, PROXY, 3128, to_mac=edge))
    assert not host.passes("edge", tcp(edge, ELSEWHERE, WEB, 25, to_mac=host.mac("web")))
    for mac in (host.mac("web"), UNKNOWN):
        assert not host.passes("web", tcp(mac, WEB, ELSEWHERE, 25, to_mac=edge))
    host.after_call = check
    for action in (PowerAction.CUT, PowerAction.START):
        await host.cloud.do(servers.SwitchServer("web", "demo", action))
        await host.update()
    assert len(served) > 40
    assert all(served)


async def test_what_the_manual_admits_is_what_forging_gains(host: Host) -> None:
    """The rules of a NIC on the host whose MAC a guest takes, and open ports without their limit on remote addresses."""
    await host.cloud.create("web", network="dmz", security_groups=["web"])
    await host.cloud.ask(groups.CreateSecurityGroup("closed", "demo"))
    await host.cloud.create("app", network="dmz", security_groups=["closed"])
    macs = {"own": host.mac("app"), "web": host.mac("web"), "unknown": UNKNOWN}
    sent = {"proxy": (PROXY, 3128, 40000), "mail": (ELSEWHERE, 25, 40000), "from 22": (ELSEWHERE, 25, 22)}
    passed = {
        (whose, source, what)
        for (whose, mac), source, (what, (target, port, from_port)) in itertools.product(
            macs.items(), (APP, WEB), sent.items()
        )
        if host.passes("app", tcp(mac, source, target, port, from_port=from_port))
    }
    assert passed == {
        ("web", APP, "proxy"),
        ("web", WEB, "proxy"),
        ("own", WEB, "from 22"),
        ("unknown", WEB, "from 22"),
    }
    assert host.passes("app", Packet(FAR, "10.1.0.50", "01:00:5e:00:00:12", "224.0.0.18"), uplink=True)


async def test_flows_of_released_versions_are_replaced_without_a_gap(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They outranked the locks. At each step of the change, allowed packets pass and others do not."""

    def as_released(*arguments):
        return tuple(replace(each, priority=RELEASED[each.priority]) for each in flows.compile_flows(*arguments))

    with monkeypatch.context() as released:
        released.setattr(layout, "compile_flows", as_released)
        released.setattr(driver, "network_flows", lambda *_: ())
        await web_and_locked(host)
        web, steps = host.mac("web"), set()
        forgeries = {"locked": tcp(web, "10.2.0.9", PROXY, 3128), "web": tcp(UNKNOWN, WEB, ELSEWHERE, 25)}
        assert all(host.passes(*each) for each in forgeries.items())
    keeper._NIC_CACHES.clear()  # as the restart at an upgrade does
    arriving = [tcp(FAR, source, WEB, port, to_mac=web) for source in ("10.9.9.9", ELSEWHERE) for port in (22, 25)]
    host.after_call = lambda: steps.add(tuple(host.passes("web", each, uplink=True) for each in arriving))
    await host.update()
    assert steps == {(True, False, False, False)}
    assert not any(host.passes(*each) for each in forgeries.items())
    assert max(int(flow.priority) for flow in host.pool.flows[host.row.ref]) < flows.LOCK_PRIORITY_MIN


@pytest.mark.parametrize("host", ["model"], indirect=True)
async def test_a_new_controller_clears_a_switch_that_the_nics_have_left(host: Host) -> None:
    """The network's drop would cut off a router that comes there later."""
    await host.cloud.create("web", network="dmz", security_groups=["web"])
    host.pool.flows[host.other.ref] = list(host.pool.flows[host.row.ref])
    networking = host.cloud.controller.tools.pools.links["p1"].hypervisor.networking
    await driver.Traffic(networking._context).enforce()
    assert host.pool.flows[host.other.ref] == []


@pytest.mark.parametrize("host", ["model"], indirect=True)
async def test_the_network_of_the_hosts_is_never_closed(host: Host) -> None:
    """Security groups are refused there. If a host gets an address on a filtered network later, the drop goes."""
    request = networks.CreateNetwork("bad", "demo", NewNetwork(ETH0, protection=FILTERED), NewSubnet("10.0.0.0/24"))
    await refused(host.cloud, request, "changes its MAC would escape .* use --vlan")
    await host.cloud.create("web", network="dmz", security_groups=["web"])
    to_host = tcp(FAR, "10.1.0.50", "10.1.0.250", 443, to_mac=UNKNOWN)
    assert not host.passes("web", to_host, uplink=True)
    database = host.pool.database
    for pif in database.all("PIF", database.get("network", host.card("web")["network"])["PIFs"]):
        database.set(pif, ip_configuration_mode="DHCP")
    host.cloud.sim.settle()
    await host.update()
    assert host.passes("web", to_host, uplink=True)
    assert not host.passes("web", tcp(host.mac("web"), WEB, ELSEWHERE, 25))


@pytest.mark.parametrize("host", ["model"], indirect=True)
async def test_flows_go_although_no_controller_saw_their_last_nic_go(host: Host) -> None:
    """The network's drop would otherwise cut off the servers of the next network on that VLAN."""
    await host.cloud.create("web", network="dmz", security_groups=["web"])
    await host.update()
    left = list(host.pool.flows[host.row.ref])
    assert any(int(flow.priority) == flows.NETWORK_PRIORITIES[0] for flow in left)
    await host.cloud.do(servers.DeleteServer("web", "demo"))
    networking = host.cloud.controller.tools.pools.links["p1"].hypervisor.networking
    host.pool.flows[host.row.ref], networking._traffic = left, driver.Traffic(networking._context)  # as after a crash
    await host.update()
    assert not host.pool.flows[host.row.ref]
