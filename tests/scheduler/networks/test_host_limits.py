"""One project cannot take what libvirt hosts need for the others."""

from __future__ import annotations

import pytest

from scheduler.drivers.network_plan import Port
from scheduler.errors import ErrorKind, ServiceError
from scheduler.libvirt.controller import plan_size
from scheduler.libvirt.network.leases.protocol import LEASES_MAX
from scheduler.libvirt.wire import pack
from scheduler.networks import host_limits
from scheduler.networks.balancers.wanted import ListenerSettings, NewListener, NewMember, NewPool, Vip
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import GROUPS_MAX
from scheduler.networks.rules import NewRule
from scheduler.records.quotas.quota_table import COUNTED
from scheduler.requests import balancers, networks, ports, routers, security_groups
from scheduler.requests.projects import SetNetworkQuota, ShowNetworkQuota
from tests.scheduler.served import served_cloud
from tests.support.model_hosts import model_cloud, model_hosts

ONE_MORE = {
    "networks": lambda project, n: networks.CreateProjectNetwork(f"n{n}", project),
    "subnets": lambda project, n: networks.CreateSubnet(f"s{n}", project, "lan", NewSubnet(f"10.{n}.0.0/24")),
    "ports": lambda project, n: ports.CreatePort("", project, "lan"),
    "security_groups": lambda project, n: security_groups.CreateSecurityGroup(f"g{n}", project),
    "rules": lambda project, n: security_groups.AddRule("web", project, NewRule(ports=(n, n))),
    "routers": lambda project, n: routers.CreateRouter(f"r{n}", project, "", "", ""),
    "load_balancers": lambda project, n: balancers.CreateBalancer(f"b{n}", project, Vip("lan")),
}


@pytest.fixture
async def cloud(tmp_path):
    """Three hosts. The projects `greedy` and `modest` each have the network `lan` and the group `web`."""
    with model_hosts(3) as hosts:
        async with model_cloud(hosts, tmp_path) as made:
            made.hosts = hosts
            for project in ("greedy", "modest"):
                await made.ask(networks.CreateProjectNetwork("lan", project, NewSubnet("10.0.0.0/24")))
                await made.ask(security_groups.CreateSecurityGroup("web", project))
            yield made


async def refusal(cloud, request) -> ServiceError:
    with pytest.raises(ServiceError) as raised:
        await cloud.ask(request)
    return raised.value


@pytest.mark.parametrize("kind", [name for name, quota in COUNTED.items() if quota.only_on_libvirt])
async def test_a_project_without_a_quota_has_a_limit(cloud, monkeypatch, kind):
    """The refusal states it and leaves nothing. Other projects go on, and a higher quota replaces it."""
    limit = (await cloud.ask(ShowNetworkQuota("greedy"))).used[kind] + 1
    monkeypatch.setitem(COUNTED, kind, COUNTED[kind]._replace(default=limit))
    await cloud.ask(ONE_MORE[kind]("greedy", 1))
    refused = await refusal(cloud, ONE_MORE[kind]("greedy", 2))
    assert (refused.kind, f"at most {limit} " in str(refused)) == (ErrorKind.QUOTA, True)
    await cloud.ask(ONE_MORE[kind]("modest", 1))
    assert (await cloud.ask(SetNetworkQuota("greedy", {kind: limit + 1}))).used[kind] == limit
    await cloud.ask(ONE_MORE[kind]("greedy", 2))


@pytest.mark.slow
async def test_a_cluster_without_libvirt_hosts_has_no_limit(tmp_path, monkeypatch):
    """As in release 0.2."""
    for kind in ONE_MORE:
        monkeypatch.setitem(COUNTED, kind, COUNTED[kind]._replace(default=0))
    async with served_cloud(tmp_path) as cloud:
        await cloud.do(networks.CreateNetwork("lan", "demo", NewNetwork(vlan=7), NewSubnet("10.0.0.0/24")))
        await cloud.ask(ports.CreatePort("", "demo", "lan"))
        await cloud.ask(security_groups.CreateSecurityGroup("web", "demo"))
        await cloud.ask(security_groups.AddRule("web", "demo", NewRule(ports=(22, 22))))
        await cloud.do(routers.CreateRouter("edge", "demo", "", "small", "debian"))


def test_one_projects_ports_cannot_push_a_shared_network_out_of_the_plan():
    """They count for the network's owner, who would lose it only with half of the plan."""
    key, addresses = "f" * 36, ("255.255.255.255", ":".join(["ffff"] * 8))
    port = Port(key, "02:00:00:00:00:01", key, addresses, group_ids=(key,) * GROUPS_MAX, hostname="f" * 63)
    assert len(pack(port)) * COUNTED["ports"].default < plan_size.PLAN_BYTES_MAX // 2


async def test_the_leases_of_a_lost_host_find_room(cloud, monkeypatch):
    """Routers and load balancers of all projects count together, whatever their quotas."""
    assert host_limits.LEASES_PER_HOST == LEASES_MAX
    monkeypatch.setattr(host_limits, "LEASES_PER_HOST", 1)
    await cloud.ask(SetNetworkQuota("greedy", {"routers": 9, "load_balancers": 9}))
    await cloud.ask(ONE_MORE["routers"]("modest", 1))
    await cloud.ask(ONE_MORE["load_balancers"]("greedy", 1))
    for kind in ("routers", "load_balancers"):
        assert "at most 2 routers and load balancers" in str(await refusal(cloud, ONE_MORE[kind]("greedy", 2)))


@pytest.mark.medium
async def test_the_parts_of_a_projects_load_balancers_count_together(cloud, monkeypatch):
    """A project beyond the limit can still remove parts, and the limit grows with its quota."""
    monkeypatch.setattr(host_limits, "PARTS_MAX", 7)
    pool = NewPool(members=(NewMember("10.0.0.50"), NewMember("10.0.0.51")))
    listener = NewListener(80, "", pool, ListenerSettings(allowed_cidrs=("10.0.0.0/8",)))
    for project in ("greedy", "modest"):
        await cloud.ask(balancers.CreateBalancer("one", project, Vip("lan"), (listener,)))
    second = balancers.CreateBalancer("two", "greedy", Vip("lan"), (listener,))
    assert "at most 7 listeners" in str(await refusal(cloud, second))
    await cloud.ask(SetNetworkQuota("greedy", {"load_balancers": 200}))
    await cloud.ask(second)
    await cloud.ask(SetNetworkQuota("greedy", {"load_balancers": -1}))
    await cloud.ask(balancers.RemoveMember("two", "greedy", "10.0.0.50"))
