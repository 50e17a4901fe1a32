"""Two random projects on three hosts. Real packets, a simple model and `network trace` must agree on every connection."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest
import trio

from scheduler.networks.operations.port_forwarding import Forwarding
from scheduler.networks.operations.security_groups import NewRule
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.trace.values import Outcome
from scheduler.records import store
from scheduler.records.network.networks import Direction, Protection, RuleRecord
from scheduler.requests import networks, ports, routers
from scheduler.requests import security_groups as groups
from scheduler.requests.routers import AddPortForwarding
from tests.networks import model
from tests.networks.cloud import PacketCloud, packet_cloud
from tests.networks.probes import PONG, Probe, answers
from tests.support.network_hosts import needs_network_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, needs_network_hosts]

PROBES = 300
"""In each round. Half are drawn from those that should pass."""


class World:
    """The projects, in the model and in the cloud."""

    def __init__(self, cloud: PacketCloud, random: Random) -> None:
        self.cloud, self.random = cloud, random
        self.projects = [model.random_project(random, "anna", 10), model.random_project(random, "bob", 40)]
        self.machines, self.rule_ids = {}, {}

    async def build(self) -> None:
        public = NewNetwork("br0", external=True, protection=Protection.NONE)
        await self.cloud.ask(networks.CreateNetwork("public", "admin", public, NewSubnet("203.0.113.0/24")))
        self.machines["outsider"] = self.cloud.hosts.outsider("outsider", f"{model.OUTSIDER}/24")
        for project in self.projects:
            await self._build_servers(project)
            await self._build_router(project)
        for machine in self.machines.values():
            machine.run("sysctl", "net.ipv4.ping_group_range=0 0")
            machine.serve("tcp", 22, 80, 30500)
            machine.serve("udp", 80)

    async def _build_servers(self, project: model.Project) -> None:
        ask, name = self.cloud.ask, project.name
        for number in (1, 2):
            await ask(networks.CreateProjectNetwork(f"net{number}", name))
            for version, cidr in ((4, f"10.0.{number}.0/24"), (6, f"fd00:{number}::/64")):
                await ask(networks.CreateSubnet(f"net{number}v{version}", name, f"net{number}", NewSubnet(cidr)))
        for group in model.GROUPS:
            made = await ask(groups.CreateSecurityGroup(group, name))
            usual = await self.cloud.tools.database.transact(
                lambda connection, key=made.id: store.all_of(connection, RuleRecord, group_id=key)
            )
            for rule in usual:
                await ask(groups.RemoveRule(group, name, rule.id))
        for rule in project.rules:
            await self._allow(project, rule)
        for server in project.servers:
            place = (f"net{server.network}", server.host, server.address(4), server.address(6))
            self.machines[server.name] = await self.cloud.add_server(server.name, name, *place, **_protection(server))

    async def _build_router(self, project: model.Project) -> None:
        ask, name = self.cloud.ask, project.name
        subnets = tuple(f"net{number}v{version}" for number, version in sorted(project.routed))
        await ask(routers.CreateRouter("edge", name, project.gateway and "public", "", "", subnets, project.gateway))
        for server in (each for each in project.servers if each.floating):
            await ask(routers.CreateFloatingIp(server.floating, name, "public", port=server.name))
        for (address, protocol, outer), (server, inner) in project.forwarded.items():
            await ask(routers.CreateFloatingIp(address, name, "public"))
            await ask(AddPortForwarding(address, name, Forwarding(protocol, (outer,) * 2, (inner,) * 2, server.name)))

    async def _allow(self, project: model.Project, rule: model.Rule) -> None:
        remote = {"remote_cidr": rule.cidr, "remote_group": rule.remote_group, "ip_version": rule.version}
        wanted = NewRule(Direction(rule.direction), rule.protocol, rule.ports, **remote, icmp_type=rule.icmp_type)
        made = await self.cloud.ask(groups.AddRule(rule.group, project.name, wanted))
        self.rule_ids[project.name, rule] = made.record.id

    async def change(self) -> None:
        """Rules, a server's groups, its host, a floating address, and the routes."""
        random, ask = self.random, self.cloud.ask
        for project in self.projects:
            for rule in random.sample(project.rules, 3):
                project.rules.remove(rule)
                await ask(groups.RemoveRule(rule.group, project.name, self.rule_ids[project.name, rule]))
            for rule in (model.random_rule(random) for _ in range(4)):
                if rule not in project.rules:
                    project.rules.append(rule)
                    await self._allow(project, rule)
            server = random.choice(project.servers)
            server.groups = model.random_groups(random)
            await ask(ports.UpdatePort(server.name, project.name, **_protection(server)))
            if (server := random.choice(project.servers)).floating:
                await ask(routers.DetachFloatingIp(server.floating, project.name))
                server.floating = ""
            if (subnet := (random.choice((1, 2)), 6)) in project.routed:
                project.routed.remove(subnet)
                await ask(routers.RemoveRouterSubnet("edge", project.name, f"net{subnet[0]}v6"))

    def questions(self) -> dict[tuple, str]:
        """Some connections, each with the model's answer."""
        servers = [(project, server) for project in self.projects for server in project.servers]
        outside = {server.floating for _, server in servers} - {""}
        outside |= {address for project in self.projects for address, _, _ in project.forwarded}
        inside = {server.address(version) for _, server in servers for version in (4, 6)} | {"10.0.1.99"}
        asked = [(None, None, address) for address in sorted(outside)]
        asked += [
            (project, server, address)
            for project, server in servers
            for address in sorted((inside | outside | {model.OUTSIDER}) - {server.address(4), server.address(6)})
        ]
        forwarding = {address for project in self.projects for address, _, _ in project.forwarded}
        found = [
            ((project and project.name, server.name if server else "outsider", address, *service), answer)
            for project, server, address in asked
            for service in model.SERVICES
            if not (service[0] == "icmp" and address in forwarding)  # the router itself answers these
            for answer in [model.answer(self.projects, project, server, address, *service)]
        ]
        halves = ([each for each in found if bool(each[1]) is passes] for passes in (True, False))
        return dict(each for half in halves for each in self.random.sample(half, min(len(half), PROBES // 2)))


def _protection(server: model.Server) -> dict:
    return {"protected": server.groups is not None, "security_groups": server.groups or ()}


async def disagreements(world: World, seen: Counter) -> list[str]:
    """Of one round."""
    await world.cloud.settle()
    questions = world.questions()
    probes = {key: Probe(world.machines[key[1]], *key[2:]) for key in questions}
    awaited = [probes[key] for key, answer in questions.items() if answer]
    real = await trio.to_thread.run_sync(answers, list(probes.values()), awaited)
    wrong = []
    for key, answer in questions.items():
        project, sender, address, protocol, port = key
        if real[probes[key]] != (answer and PONG if protocol == "icmp" else answer):
            wrong.append(f"{key}: the model says {answer!r}, and packets say {real[probes[key]]!r}")
        if project is None:
            continue
        target = address if protocol == "icmp" else f"[{address}]:{port}"
        whole = await world.cloud.trace(sender, project, target, protocol, admin=True)
        seen[whole.outcome] += 1
        expected = Outcome.BLOCKED if not answer else Outcome.UNKNOWN if address == model.OUTSIDER else Outcome.PASSES
        is_sent_out = address.startswith("10.") and whole.steps[-1].subject == "network public"  # to find nobody there
        if whole.outcome is not (Outcome.UNKNOWN if is_sent_out and not answer else expected):
            wrong.append(f"{key}: the model says {answer!r}, and the trace says {whole.steps[-1]}")
        if address.startswith("203."):
            own, other = await world.cloud.trace(sender, project, target, protocol), {"anna": "bob", "bob": "anna"}
            if own.outcome not in (expected, Outcome.UNKNOWN) or other[project] in repr(own):
                wrong.append(f"{key}: a member is told {own.steps[-1]}")
    return wrong


@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=full_size_only) for seed in range(3, 31))])
async def test_packets_model_and_trace_agree(hosts, seed, tmp_path):
    """On who answers and whom it sees, also after the projects have changed."""
    async with packet_cloud(hosts, tmp_path) as cloud:
        world, seen = World(cloud, Random(seed)), Counter()
        await world.build()
        wrong = await disagreements(world, seen)
        await world.change()
        wrong += await disagreements(world, seen)
    assert not wrong, "\n".join(wrong[:20])
    assert min(seen[Outcome.PASSES], seen[Outcome.BLOCKED]) > 20
