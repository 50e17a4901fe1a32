"""Networking through the cloud service and the driver, judged by what the simulated pools hold."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.networks import layout, router_agent, router_config
from scheduler.networks.operations import keeper
from scheduler.networks.operations.security_groups import NewRule
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.records.network.networks import Direction, Protection
from scheduler.requests import hosts, networks, routers, server_changes, servers
from scheduler.requests import security_groups as groups
from scheduler.xen.networking import nics
from scheduler.xensim.dispatch import serve
from scheduler.xensim.model import guest, traffic
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.packets import Packet, passes
from scheduler.xensim.model.pool import Pool
from tests.scheduler.served import ServedCloud, served_cloud

pytestmark = pytest.mark.slow

FILTERED = Protection.SECURITY_GROUPS
ETH0 = "Pool-wide network associated with eth0"


@pytest.fixture
async def cloud(tmp_path: Path) -> AsyncIterator[ServedCloud]:
    """Two pools of two hosts."""
    async with served_cloud(tmp_path) as made:
        yield made


async def vlan(cloud: ServedCloud, name: str, tag: int, **wanted: Any) -> None:
    """A network with the subnet 10.TAG.0.0/24."""
    await cloud.do(networks.CreateNetwork(name, "demo", NewNetwork(vlan=tag, **wanted), NewSubnet(f"10.{tag}.0.0/24")))


async def refused(cloud: ServedCloud, request: Any, says: str) -> ErrorKind:
    """The kind of a refusal with these words."""
    with pytest.raises(ServiceError, match=says) as error:
        await cloud.ask(request)
    return error.value.kind


def create(name: str, project: str = "demo", **wanted: Any) -> servers.CreateServer:
    """The request for a small server."""
    return servers.CreateServer(NewServer(name, project, "small", "debian", **wanted))


def find(cloud: ServedCloud, name: str) -> tuple[Pool, Row, list[Row]]:
    """A server's pool, VM and VIFs."""
    [vm] = cloud.rows("VM", name)
    [pool] = [each for each in cloud.sim.site.pools if each.database.find("VM", vm.ref) is vm]
    return pool, vm, sorted(pool.database.all("VIF", vm["VIFs"]), key=lambda vif: vif["device"])


def operator(cloud: ServedCloud, pool: Pool, method: str, *arguments: Any) -> None:
    """A call by another tool."""
    session = serve(pool, pool.master, "session.login_with_password", ["root", "opensesame"], cloud.sim.site)
    serve(pool, pool.master, method, [session, *arguments], cloud.sim.site)
    cloud.sim.settle()


def open_ports(cloud: ServedCloud, source: str = "203.0.113.9", mac: str = "02:00:00:00:00:99") -> set[int]:
    """The TCP ports of `web` (10.1.0.2) that its host's switch lets a sender reach, from every switch port."""
    pool, vm, [vif] = find(cloud, "web")
    host, network = pool.database.get("host", vm["resident_on"]), pool.database.get("network", vif["network"])
    places = [each for _, each in traffic.switch_ports(pool, host, network)]
    packets = {port: Packet(mac, source, vif["MAC"], "10.1.0.2", "tcp", 40000, port) for port in (22, 80, 5432)}
    return {port for port, sent in packets.items() if all(passes(pool, host, network, each, sent) for each in places)}


async def until(condition: Callable[[], object]) -> None:
    """Wait for what the controller does by itself."""
    with trio.fail_after(25):  # less than the interval at which it checks unchanged switches
        while not condition():
            await trio.sleep(0.05)


async def filtered_web(cloud: ServedCloud) -> None:
    """A server `web` with port 80 open."""
    await vlan(cloud, "dmz", 1, protection=FILTERED)
    await cloud.ask(groups.CreateSecurityGroup("web", "demo"))
    await cloud.ask(groups.AddRule("web", "demo", NewRule(ports=(80, 80))))
    await cloud.create("web", network="dmz", security_groups=["web"])


async def test_unchanged_flows_are_not_computed_again(cloud: ServedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """In a group that admits its own members that would cost ports squared. A new member still reaches the others."""
    await filtered_web(cloud)
    await cloud.ask(groups.AddRule("web", "demo", NewRule(ports=(5432, 5432), remote_group="web")))
    await cloud.create("peer", network="dmz", security_groups=["web"], zone=(await cloud.server("web")).zone)
    server_id = (await cloud.server("web")).record.id
    for _ in range(2):
        await keeper.apply_for(cloud.controller.tools, [server_id])
    assert open_ports(cloud, "10.1.0.3", find(cloud, "peer")[2][0]["MAC"]) == {80, 5432}
    calls = []
    monkeypatch.setattr(layout, "compile_flows", lambda *arguments: calls.append(arguments))
    monkeypatch.setattr(nics, "encode_flows", calls.append)
    await keeper.apply_for(cloud.controller.tools, [server_id])
    assert calls == []


async def test_nics_keep_their_addresses_and_locks(cloud: ServedCloud) -> None:
    """Through a move to another pool, and against another tool; deleting leaves nothing in the pools."""
    await vlan(cloud, "front", 1)
    await vlan(cloud, "back", 2)
    await cloud.create("web", cards=[NewNic("front"), NewNic("back", ("10.2.0.77",))])
    assert b"10.2.0.77" in cloud.disk("web config drive")
    await cloud.do(servers.MigrateServer("web", "demo", zone="z2"))
    pool, _, vifs = find(cloud, "web")
    assert [
        (pool.database.get("network", v["network"])["name_label"], v["locking_mode"], *v["ipv4_allowed"]) for v in vifs
    ] == [
        ("front (VLAN 1)", "locked", "10.1.0.2"),
        ("back (VLAN 2)", "locked", "10.2.0.77"),
    ]
    operator(cloud, pool, "VIF.set_locking_mode", vifs[0].ref, "unlocked")
    await until(lambda: vifs[0]["locking_mode"] == "locked")
    await refused(cloud, networks.DeleteNetwork("front", "demo"), "in use")
    await refused(cloud, networks.DeleteSubnet("front", "demo"), "in use")
    await cloud.do(servers.DeleteServer("web", "demo"))
    for name in ("front", "back"):
        await cloud.do(networks.DeleteNetwork(name, "demo"))
    assert [(len(cloud.sim.rows("network", n)), len(cloud.sim.rows("PIF", n))) for n in (0, 1)] == [(2, 2)] * 2


async def test_nics_come_and_go_while_the_server_runs(cloud: ServedCloud) -> None:
    """A failed plug leaves nothing, a lost answer makes no second NIC, and a snapshot brings no released NIC back."""
    await vlan(cloud, "lan", 1)
    await cloud.create("web")
    add = networks.AddCard("web", "demo", NewNic("lan"))
    cloud.sim.fault("VIF.plug", error=["OPERATION_NOT_ALLOWED", "no"], count=1)
    assert "OPERATION_NOT_ALLOWED" in (await cloud.attempt(add)).error
    assert len(find(cloud, "web")[2]) == 1
    cloud.sim.fault("VIF.create", cut="after", count=1)
    await cloud.do(add)
    assert [(v["currently_attached"], *v["ipv4_allowed"]) for v in find(cloud, "web")[2]] == [
        (True,),
        (True, "10.1.0.2"),
    ]
    await cloud.do(servers.SnapshotServer("web", "demo", "before"))
    await cloud.do(networks.RemoveCard("web", "demo", "10.1.0.2"))
    await cloud.do(servers.RevertServer("web", "demo", "before"))
    assert [nic.network for nic in (await cloud.server("web")).status.cards] == [ETH0]
    assert (await cloud.ask(networks.ShowNetwork("lan"))).users == ()


async def test_a_refused_request_leaves_nothing(cloud: ServedCloud) -> None:
    """No server, address or half of a VLAN."""
    await cloud.ask(networks.CreateNetwork("lan", "demo", NewNetwork(ETH0), NewSubnet("10.0.0.0/30")))
    await refused(cloud, create("a", network="lan", required_traits=["gpu"]), "not created")
    assert await refused(cloud, create("a", cards=[NewNic("lan")] * 2), "no free address") is ErrorKind.CAPACITY
    assert await refused(cloud, create("a", cards=[NewNic("lan", ("10.0.0.2",))] * 2), "in use") is ErrorKind.CONFLICT
    await refused(cloud, create("a", "other", cards=[NewNic("lan")]), "no network 'lan'")
    await refused(cloud, create("a", "other", network=ETH0), "is managed")
    await refused(cloud, networks.CreateNetwork("twin", "demo", NewNetwork(ETH0)), "already")
    await refused(cloud, networks.CreateNetwork("typo", "demo"), "no pool has")
    cloud.sim.fault("VLAN.create", 1, error=["VLAN_IN_USE", "eth0", "5"])
    assert "VLAN_IN_USE" in (await cloud.attempt(networks.CreateNetwork("half", "demo", NewNetwork(vlan=5)))).error
    assert cloud.sim.rows("VLAN") == []
    assert await cloud.ask(servers.ListServers()) == ()
    assert [(n.record.name, n.subnets[0].used_count) for n in await cloud.ask(networks.ListNetworks())] == [("lan", 0)]


async def test_rules_are_in_effect_when_the_request_is_answered(cloud: ServedCloud) -> None:
    """For CIDRs and remote groups; flows of other tools stay."""
    await filtered_web(cloud)
    pool, vm, _ = find(cloud, "web")
    foreign = traffic.Flow("xenbr0", "5", "udp,tp_dst=9", "", "0x7", allow=False)
    pool.flows[vm["resident_on"]].append(foreign)
    ssh = await cloud.ask(groups.AddRule("web", "demo", NewRule(ports=(22, 22), remote_cidr="10.0.0.0/8")))
    assert (open_ports(cloud), open_ports(cloud, "10.9.9.9")) == ({80}, {22, 80})
    for rule in (
        NewRule(ports=(5432, 5432), remote_cidr="192.0.2.0/24"),
        NewRule(ports=(1, 1000)),
        NewRule(ports=(80, 80), remote_cidr="::/0"),
        NewRule(Direction.EGRESS, "any"),
    ):
        await refused(cloud, groups.AddRule("web", "demo", rule), "XCP-ng")
    await cloud.ask(groups.RemoveRule("web", "demo", ssh.record.id))
    await cloud.create("app", network="dmz", same_host_as=["web"])
    await cloud.ask(groups.AddRule("web", "demo", NewRule(ports=(5432, 5432), remote_group="web")))
    app = "10.1.0.3", find(cloud, "app")[2][0]["MAC"]
    assert open_ports(cloud, *app) == {80}
    await cloud.ask(groups.ChangeServerGroups("app", "demo", add=("web",)))
    assert (open_ports(cloud), open_ports(cloud, *app)) == ({80}, {80, 5432})
    await cloud.ask(groups.ChangeServerGroups("web", "demo", remove=("web",)))
    assert open_ports(cloud, *app) == set()
    await refused(cloud, groups.DeleteSecurityGroup("web", "demo"), "has servers")
    assert foreign in pool.flows[vm["resident_on"]]


async def test_rules_return_after_moves_and_reboots(cloud: ServedCloud) -> None:
    """With the task where Ringstead did it, and by themselves where another tool did."""
    await filtered_web(cloud)
    for request in (
        servers.MigrateServer("web", "demo"),
        servers.MigrateServer("web", "demo", zone="z2"),
        servers.SwitchServer("web", "demo", PowerAction.RESET),
    ):
        await cloud.do(request)
        assert open_ports(cloud) == {80}
    pool, vm, _ = find(cloud, "web")
    [other] = [host.ref for host in pool.database.rows("host") if host.ref != vm["resident_on"]]
    for call in (("VM.pool_migrate", vm.ref, other, {}), ("host.restart_agent", other)):
        operator(cloud, pool, *call)
        assert open_ports(cloud) == {22, 80, 5432}
        await until(lambda: open_ports(cloud) == {80})
    await until(lambda: not any(cloud.sim.pool(0).flows.values()))


async def test_a_restored_vm_gets_the_nic_of_its_server(cloud: ServedCloud) -> None:
    """Its own NIC has another MAC, which no flow would match."""
    await filtered_web(cloud)
    await cloud.do(servers.SwitchServer("web", "demo", PowerAction.CUT))
    pool, vm, _ = find(cloud, "web")
    disks = [vbd["VDI"] for vbd in pool.database.all("VBD", vm["VBDs"])]
    for call in (("VM.clone", vm.ref, "web"), ("VM.destroy", vm.ref), *(("VDI.destroy", each) for each in disks)):
        operator(cloud, pool, *call)
    await cloud.controller.refresher.poll(fresh=True)
    await cloud.do(servers.AdoptServer("web", "demo", "web"))
    await cloud.do(servers.SwitchServer("web", "demo", PowerAction.START))
    assert open_ports(cloud) == {80}


async def test_a_failing_plugin_is_not_hidden(cloud: ServedCloud) -> None:
    """The request and the status say so, and the server does not start unprotected."""
    await filtered_web(cloud)
    cloud.sim.fault("host.call_plugin", error=["3", "ovs-ofctl failed"])
    await refused(cloud, groups.AddRule("web", "demo", NewRule(ports=(22, 22))), "recorded but not in effect")
    assert "ovs-ofctl failed" in (await cloud.server("web")).status.filter_problem
    await cloud.do(servers.SwitchServer("web", "demo", PowerAction.CUT))
    assert "does not enforce" in (await cloud.attempt(servers.SwitchServer("web", "demo", PowerAction.START))).error
    assert find(cloud, "web")[1]["power_state"] == "Halted"
    cloud.sim.pool().faults.rules.clear()
    await cloud.do(servers.SwitchServer("web", "demo", PowerAction.START))
    assert open_ports(cloud) == {22, 80}


async def test_what_a_pool_cannot_enforce_is_refused(cloud: ServedCloud) -> None:
    """No create, move, drain or new NIC takes a protected server to XenServer without a licence."""
    database = cloud.sim.pool(1).database
    for host in database.rows("host"):
        database.set(host, software_version={"product_brand": "XenServer"})
    database.set(database.rows("pool")[0], restrictions={"restrict_vif_locking": "true"})
    cloud.sim.settle()
    await filtered_web(cloud)
    await vlan(cloud, "lan", 2)
    await cloud.create("plain", zone="z2")
    for request in (
        create("a", network="dmz", zone="z2"),
        servers.MigrateServer("web", "demo", zone="z2"),
        networks.AddCard("plain", "demo", NewNic("dmz")),
    ):
        await refused(cloud, request, "cannot enforce security-groups: that needs XCP-ng")
    await refused(cloud, create("a", network="lan", zone="z2"), "cannot enforce anti-spoofing")
    await refused(cloud, create("a", network="lan", security_groups=["web"]), "--protection security-groups")
    await refused(cloud, networks.CreateSubnet("six", "demo", "dmz", NewSubnet("fd00::/64")), "IPv6")
    assert "cannot move" in (await cloud.attempt(hosts.DrainZone("z1"))).error
    for pif in cloud.sim.rows("PIF"):
        cloud.sim.pool().database.set(pif, bond_master_of=("OpaqueRef:bond",) if pif["physical"] else ())
    cloud.sim.settle()
    await cloud.controller.refresher.poll(fresh=True)
    await refused(cloud, create("a", network="dmz", zone="z1"), "bond")
    await refused(cloud, networks.CreateNetwork("b", "demo", NewNetwork(vlan=3, protection=FILTERED)), "bond")


async def test_a_router_gets_its_nics_and_configuration(cloud: ServedCloud) -> None:
    """It counts as working only while its agent has confirmed the current configuration."""
    await vlan(cloud, "public", 9, external=True)
    await vlan(cloud, "lan", 1)
    await cloud.create("web", network="lan")
    await cloud.do(routers.CreateRouter("edge", "demo", "public", "small", "debian"))
    assert b"ringstead-router.service" in cloud.disk("edge config drive")
    address = (await cloud.ask(routers.CreateFloatingIp("", "demo", "public"))).name
    await refused(cloud, routers.AttachFloatingIp(address, "demo", "web"), "no router connects")
    await cloud.do(routers.AddRouterSubnet("edge", "demo", "lan"))
    await refused(cloud, routers.CreateRouter("two", "demo", "public", "small", "debian", ("lan",)), "has a router")
    await cloud.ask(routers.AttachFloatingIp(address, "demo", "web"))
    pool, vm, (outside, inside) = find(cloud, "edge")
    assert (sorted(outside["ipv4_allowed"]), inside["locking_mode"]) == (["10.9.0.2", address], "network_default")
    assert "not confirmed" in (await cloud.ask(routers.ListFloatingIps()))[0].problem
    status = vm["xenstore_data"]["vm-data/ringstead/config"].split()[0] + " ok"
    operator(cloud, pool, "VM.add_to_xenstore_data", vm.ref, "vm-data/ringstead/status", status)
    await cloud.controller.refresher.poll(fresh=True)
    assert (await cloud.ask(routers.ListRouters()))[0].problem == ""
    assert (await cloud.server("web")).status.addresses == ["10.1.0.2", address]
    await refused(cloud, routers.DeleteRouter("edge", "demo"), "detach it first")
    await refused(cloud, routers.RemoveRouterSubnet("edge", "demo", "lan"), "detach it first")
    await cloud.do(servers.DeleteServer("web", "demo"))
    await until(lambda: address not in outside["ipv4_allowed"])
    assert "not confirmed" in (await cloud.ask(routers.ListRouters()))[0].problem
    await cloud.do(routers.DeleteRouter("edge", "demo"))
    await cloud.ask(routers.DeleteFloatingIp(address, "demo"))
    assert [each.used_count for each in await cloud.ask(networks.ListSubnets())] == [0, 0]


async def test_a_router_confirms_a_change_while_it_runs(cloud: ServedCloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its agent cannot write below `vm-data` then. A rebuild replaces an earlier agent, which could only report there."""
    await vlan(cloud, "public", 9, external=True)
    await vlan(cloud, "lan", 1)
    with monkeypatch.context() as patch:
        patch.setattr(router_config, "user_data", lambda: "#!/bin/sh\nold-agent\n")
        await cloud.do(routers.CreateRouter("edge", "demo", "public", "small", "debian"))
    await cloud.do(server_changes.RebuildServer("edge", "demo"))
    assert router_agent.STATUS.encode() in cloud.disk("edge config drive")
    await cloud.do(routers.AddRouterSubnet("edge", "demo", "lan"))
    pool, vm, _ = find(cloud, "edge")
    await until(lambda: vm.ref in pool.read_only_data)

    def run(program: str, path: str, value: str = "", *, check: bool = True) -> str:
        if program == "xenstore-write" and not guest.write_xenstore(pool, vm, path, value) and check:
            raise router_agent.Failed("could not write path")
        return str(vm["xenstore_data"].get(path, ""))

    monkeypatch.setattr(router_agent, "run", run)
    monkeypatch.setattr(router_agent.Agent, "_apply", lambda *_: None)
    await keeper.apply_for(cloud.controller.tools, [(await cloud.server("edge")).record.id])
    assert "not confirmed" in (await cloud.ask(routers.ListRouters()))[0].problem
    router_agent.Agent().round()
    await cloud.controller.refresher.poll(fresh=True)
    assert (await cloud.ask(routers.ListRouters()))[0].problem == ""
