"""XCP-ng's limits in a cluster that also has libvirt hosts, and what XCP-ng enforces of a port's own settings."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from scheduler.drivers.table import LIBVIRT
from scheduler.lifecycle.actions import server_build as building
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.networks.operations import keeper
from scheduler.networks.operations.port_security import WantedPair
from scheduler.networks.ports import NewNic
from scheduler.networks.rules import NewRule
from scheduler.records import store
from scheduler.records.network.networks import Direction, RuleRecord
from scheduler.records.types import PoolRecord
from scheduler.requests import networks, ports, qos_policies, servers
from scheduler.requests import security_groups as groups
from tests.scheduler.networks.test_pools import FILTERED, create, filtered_web, find, open_ports, refused, vlan
from tests.scheduler.served import ServedCloud, served_cloud

pytestmark = pytest.mark.slow

ALL_EGRESS = NewRule(Direction.EGRESS, "any")


@pytest.fixture
async def cloud(tmp_path: Path) -> AsyncIterator[ServedCloud]:
    """Two XCP-ng pools."""
    async with served_cloud(tmp_path) as made:
        yield made


async def record_as_libvirt(cloud: ServedCloud) -> None:
    """The second pool stands in for libvirt hosts: only its URL decides whether the limits apply."""
    tools = cloud.controller.tools
    await tools.database.transact(lambda connection: store.change(connection, PoolRecord, "p2", url=LIBVIRT.url))
    tools.pools.links["p2"].record = replace(tools.pools.links["p2"].record, url=LIBVIRT.url)


async def test_the_limits_apply_only_to_servers_in_xcp_pools(cloud: ServedCloud) -> None:
    """Others may have any rule, pair or policy. Placement and new NICs then keep away from XCP-ng, and say why."""
    await record_as_libvirt(cloud)
    await filtered_web(cloud)
    await cloud.ask(groups.CreateSecurityGroup("wide", "demo"))
    await cloud.ask(groups.AddRule("wide", "demo", ALL_EGRESS))
    await cloud.ask(qos_policies.CreateQosPolicy("slow", "demo"))
    await cloud.ask(ports.CreatePort("shared", "demo", "dmz", address_pairs=(WantedPair("10.1.0.99"),)))
    [own] = await cloud.ask(ports.ListPorts(server_id=(await cloud.server("web")).record.id))
    for request, says in (
        (groups.AddRule("web", "demo", ALL_EGRESS), "no connection state"),
        (groups.ChangeServerGroups("web", "demo", add=("wide",)), "no connection state"),
        (networks.AddCard("web", "demo", NewNic("dmz"), ("wide",)), "no connection state"),
        (networks.AddCard("web", "demo", NewNic("", port="shared")), "address pairs"),
        (ports.UpdatePort(own.record.id, "demo", security_groups=("wide",)), "no connection state"),
        (ports.UpdatePort(own.record.id, "demo", security_groups=(), protected=False), "unknown MACs"),
        (ports.UpdatePort(own.record.id, "demo", qos_policy="slow"), "needs libvirt hosts"),
        (networks.UpdateNetwork("dmz", "demo", qos_policy="slow"), "needs libvirt hosts"),
    ):
        await refused(cloud, request, f"server web is in an XCP-ng pool, and .*{says}")
    await refused(cloud, create("a", zone="z1", network="dmz", security_groups=["wide"]), "no connection state")
    await refused(cloud, create("a", zone="z1", cards=[NewNic("", port="shared")]), "address pairs")

    wanted = NewServer("app", "demo", "small", "debian", network="dmz", security_groups=["wide"])
    verdicts = (await cloud.ask(servers.ExplainPlacement(wanted))).verdicts
    assert sum("no connection state" in each.reason for each in verdicts) == 2
    await cloud.do(servers.CreateServer(wanted))
    assert (await cloud.server("app")).record.pool_id == "p2"
    await cloud.ask(groups.AddRule("wide", "demo", NewRule(ports=(30000, 32767))))
    await cloud.create("usual", network="dmz")  # XCP-ng can enforce the default group
    assert open_ports(cloud) == {80}


async def test_a_rule_that_comes_during_placement_sends_the_server_elsewhere(
    cloud: ServedCloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rule is added after the hosts were judged, and before the chosen pool is recorded."""
    await record_as_libvirt(cloud)
    await vlan(cloud, "dmz", 1, protection=FILTERED)
    await cloud.ask(groups.CreateSecurityGroup("web", "demo"))
    unfit_for = building.unfit_for

    async def then_add_rule(tools, server_ids):
        monkeypatch.undo()
        [(server_id, unfit)] = (await unfit_for(tools, server_ids)).items()
        assert not unfit
        await cloud.ask(groups.AddRule("web", "demo", ALL_EGRESS))
        return {server_id: {host.uuid: "busy" for host in tools.pools.seen("p2").hosts}}

    monkeypatch.setattr(building, "unfit_for", then_add_rule)
    task = await cloud.do(create("web", network="dmz", security_groups=["web"]))
    assert (task.round, (await cloud.server("web")).record.pool_id) == (1, "p2")
    assert find(cloud, "web")[0] is cloud.sim.pool(1)


async def test_rules_that_slip_past_the_check_open_nothing(cloud: ServedCloud) -> None:
    """The other rules stay in force and can change again once the bad ones are revoked, in any order."""
    await filtered_web(cloud)
    group = (await cloud.ask(groups.ShowSecurityGroup("web"))).record.id
    for bad in (
        RuleRecord("all-egress", group, Direction.EGRESS, "any", 0, 0, "0.0.0.0/0"),
        RuleRecord("six", group, Direction.INGRESS, "tcp", 22, 22, "::/0", ip_version=6),
    ):
        await cloud.controller.tools.database.transact(lambda connection, bad=bad: store.add(connection, bad))
    await keeper.apply_for(cloud.controller.tools, [(await cloud.server("web")).record.id])
    assert open_ports(cloud) == {80}
    for rule_id in ("all-egress", "six"):
        await cloud.ask(groups.RemoveRule("web", "demo", rule_id))

    pings = (NewRule(Direction.EGRESS, "icmp"), NewRule(protocol="1"), NewRule(ports=(5400, 5499)))
    _, incoming, _ = await cloud.ask(groups.AddRules("web", "demo", pings))
    assert open_ports(cloud) == {80, 5432}
    await refused(cloud, groups.RemoveRule("web", "demo", incoming.id), "revoke that first")


async def test_a_vif_lock_takes_single_addresses_or_is_lifted(cloud: ServedCloud) -> None:
    """On an anti-spoofing network. CIDRs, other MACs and bandwidth limits are refused."""
    await vlan(cloud, "lan", 1)
    await cloud.ask(ports.CreatePort("front", "demo", "lan", address_pairs=(WantedPair("10.1.0.99"),)))
    await cloud.create("web", cards=[NewNic("", port="front")])
    [vif] = find(cloud, "web")[2]
    assert (vif["locking_mode"], *vif["ipv4_allowed"]) == ("locked", "10.1.0.2", "10.1.0.99")
    for pair in (WantedPair("10.1.0.0/30"), WantedPair("10.1.0.99", "02:00:00:00:00:05")):
        await refused(cloud, ports.UpdatePort("front", "demo", address_pairs=(pair,)), "single addresses")
    await refused(cloud, qos_policies.CreateQosPolicy("slow", "demo"), "need libvirt hosts")
    await cloud.ask(ports.UpdatePort("front", "demo", protected=False, address_pairs=()))
    assert vif["locking_mode"] == "network_default"
    await cloud.ask(ports.UpdatePort("front", "demo", protected=True))
    assert (vif["locking_mode"], *vif["ipv4_allowed"]) == ("locked", "10.1.0.2")
