"""Sending the plan to hosts: differences, silent hosts, restarts, and controllers that stall."""

from __future__ import annotations

import random
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial

import pytest
import trio

from scheduler.drivers.fabric import BalancerStatus, BuiltPlan
from scheduler.drivers.hypervisor import HypervisorError, Migration, PowerAction, PowerState, Unreachable
from scheduler.drivers.network_plan import Cluster, Group, Network, NetworkPlan, Port, Router, Rule
from scheduler.drivers.networking import WantedNic
from scheduler.drivers.notes import MemoryNotes
from scheduler.libvirt.calls.networks import SWITCHED, ApplyPlan, NetworkStatus
from scheduler.libvirt.controller.recipients import DIRECT_S, RELAY_ANSWER_S, RELAYED_MIN
from scheduler.libvirt.controller.verbs.fabric import GRACE_S, QUIET_POLL_S
from scheduler.tasks.periodic import PeriodicJobs
from tests.support.model_hosts import model_hosts

EVERY_S = 2.0
SETTLED_S = 90.0
MANY = RELAYED_MIN + 2
LAN = Network("lan", 1450, vni=7, ports=(Port("port", "02:00:00:00:00:01", "web", group_ids=("g",)),))


def allowing(port: int) -> Group:
    return Group("g", (Rule("rule", "ingress", protocol=6, port_min=port, port_max=port),))


@dataclass
class Records:
    """What all controllers read."""

    plan: NetworkPlan = field(default_factory=lambda: NetworkPlan(networks={"lan": LAN}, groups={"g": allowing(1)}))

    def allow(self, port: int) -> None:
        self.plan = replace(self.plan, groups={"g": allowing(port)})


@dataclass
class Source:
    """One controller's way to them. It stalls between reading and answering."""

    records: Records
    stall_s: float = 0.0
    whole_reads: int = 0

    async def whole(self, hosts):
        plan = replace(self.records.plan, cluster=Cluster(tuple(hosts)))
        self.whole_reads += 1
        await trio.sleep(self.stall_s)
        return BuiltPlan(plan)

    async def group(self, group_id):
        group = self.records.plan.groups[group_id]
        await trio.lowlevel.checkpoint()
        return group


@pytest.fixture
def hosts(request):
    with model_hosts(getattr(request, "param", 3)) as made:
        made[0].add_guest("web")
        yield made


@pytest.fixture
def records():
    return Records()


@asynccontextmanager
async def controller(hosts, source, notes=None):
    pool = hosts.pool(notes)
    async with trio.open_nursery() as nursery:
        await nursery.start(pool.run)
        nursery.start_soon(pool.fabric.run, source, EVERY_S, partial(PeriodicJobs().repeat, "networks"))
        await trio.sleep(0.1)
        yield pool
        nursery.cancel_scope.cancel()


def allowed(host) -> int:
    return host.plan.groups["g"].rules[0].port_min


async def test_a_rule_change_reads_and_sends_only_its_group(autojump_clock, hosts, records):
    """All hosts get the whole plan once, and then only the changed group under one new serial."""
    source = Source(records)
    async with controller(hosts, source) as pool:
        assert [[call.whole for call in host.changes] for host in hosts] == [[True]] * 3
        reads, serial = source.whole_reads, hosts[0].status.serial
        records.allow(2)
        await pool.fabric.apply(["web"], group_id="g")
        assert source.whole_reads == reads
    for host in hosts:
        assert host.changes[-1].change.changed == NetworkPlan(host.plan.cluster, groups={"g": allowing(2)})
        assert (host.status.serial, host.plan.networks) == (serial + 1, {"lan": LAN})


async def test_a_slow_comparison_neither_delays_nor_undoes_a_rule_change(autojump_clock, hosts, records):
    """The whole read began before the change and ends after it."""
    source = Source(records)
    async with controller(hosts, source) as pool:
        source.stall_s = 10
        await trio.sleep(EVERY_S + 1)
        records.allow(2)
        with trio.fail_after(0.01):
            await pool.fabric.apply(["web"], group_id="g")
        sent = len(hosts[0].changes)
        await trio.sleep(SETTLED_S)
    assert (allowed(hosts[0]), len(hosts[0].changes)) == (2, sent)


@pytest.mark.medium
async def test_idle_controllers_send_nothing(autojump_clock, hosts, records):
    """Two of them recognise each other's plan, and only read the status now and then."""
    async with controller(hosts, Source(records)) as one, controller(hosts, Source(records)):
        records.allow(2)
        await one.fabric.apply()
        await trio.sleep(SETTLED_S)
        hosts[0].calls.clear()
        await trio.sleep(10 * QUIET_POLL_S)
    assert hosts[0].changes == []
    assert len(hosts[0].calls) <= 2 * 11


async def test_a_stalled_controller_does_not_undo_a_later_change(autojump_clock, hosts, records):
    """It read a rule that another controller has revoked since. No host ever gets that rule."""
    slow = Source(records)
    async with controller(hosts, slow), controller(hosts, Source(records)) as quick:
        await trio.sleep(SETTLED_S + 0.5)
        slow.stall_s, reads = 1, slow.whole_reads
        records.allow(22)
        while slow.whole_reads == reads:
            await trio.sleep(0.01)
        records.allow(1)
        await quick.fabric.apply(["web"], group_id="g")
        hosts[0].calls.clear()
        await trio.sleep(SETTLED_S)
    assert any(call.change.changed.groups == {"g": allowing(22)} for call in hosts[0].changes)
    assert {plan.groups["g"] for _, plan in hosts[0].calls} | {hosts[0].plan.groups["g"]} == {allowing(1)}


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("hosts", [3, MANY], indirect=True)
async def test_no_host_goes_back_behind_an_acknowledged_change(autojump_clock, hosts, records, seed):
    """With two controllers that stall at random, and hosts that fall silent. All agree once the faults end."""
    chance, sources = random.Random(seed), [Source(records), Source(records)]
    acknowledged = 1

    async def change(pool, port):
        nonlocal acknowledged
        with suppress(HypervisorError):
            await pool.fabric.apply(["web"], group_id=chance.choice(["g", ""]))
            acknowledged = max(acknowledged, port)

    async def watch():
        while True:
            assert allowed(hosts[0]) >= acknowledged
            await trio.sleep(0.25)

    async with controller(hosts, sources[0]) as one, controller(hosts, sources[1]) as two, trio.open_nursery() as tasks:
        tasks.start_soon(watch)
        for port in range(2, 30):
            chance.choice(sources).stall_s = chance.choice([0, 0, 0.5, 5])
            chance.choice(hosts).is_silent = chance.random() < 0.1
            records.allow(port)
            tasks.start_soon(change, chance.choice([one, two]), port)
            await trio.sleep(chance.choice([0, 0.3, 3]))
        for host in hosts:
            host.is_silent = False
        await trio.sleep(SETTLED_S)
        tasks.cancel_scope.cancel()
    assert acknowledged > 1
    assert [allowed(host) for host in hosts] == [29] * len(hosts)


async def test_a_silent_host_delays_nobody_and_catches_up(autojump_clock, hosts, records):
    """Only the first request waits a moment for it. It stays a peer."""
    async with controller(hosts, Source(records)) as pool:
        hosts[2].is_silent = True
        for port, limit_s in ((2, GRACE_S + 0.1), (3, 0.1)):
            records.allow(port)
            with trio.fail_after(limit_s):
                await pool.fabric.apply(["web"], group_id="g")
        await trio.sleep(SETTLED_S)
        assert [allowed(host) for host in hosts] == [3, 3, 1]
        assert [peer.id for peer in hosts[0].plan.cluster.hosts] == ["h1", "h2", "h3"]
        assert pool.fabric.status().problems == {"": ("host h3 does not answer",)}
        hosts[2].is_silent = False
        await trio.sleep(SETTLED_S)
        assert (allowed(hosts[2]), pool.fabric.status().problems) == (3, {})


async def test_a_request_fails_for_a_silent_host_of_its_server_until_that_is_fenced(autojump_clock, hosts, records):
    """A fenced host runs nothing that could miss the change."""
    async with controller(hosts, Source(records)) as pool:
        hosts[0].is_silent = True
        with pytest.raises(Unreachable, match="host h1 does not answer"):
            await pool.fabric.apply(["web"])
        await pool.declare_dead("h1")
        await pool.fabric.apply(["web"])


async def test_a_request_fails_if_the_host_cannot_set_up_its_servers_network(autojump_clock, hosts, records):
    """Requests about others go through."""
    hosts[0].status = replace(hosts[0].status, problems={"lan": "nft failed"})
    async with controller(hosts, Source(records)) as pool:
        with pytest.raises(Unreachable, match="host h1: nft failed"):
            await pool.fabric.apply(["web"])
        await pool.fabric.apply(["other"])


@pytest.mark.parametrize("end", ["done", "failed", "silent"])
async def test_only_its_own_request_waits_for_a_pending_router(autojump_clock, hosts, records, end):
    """A rule change on the same host is answered at once, and the router's request gets the outcome of its change."""
    records.plan = replace(records.plan, routers={"edge": Router("edge")})
    hosts[0].status, outcomes = replace(hosts[0].status, active=("edge",), pending=("edge",)), []

    async def change_router():
        try:
            outcomes.append(await pool.fabric.apply(["edge"]))
        except Unreachable as error:
            outcomes.append(str(error))

    async with controller(hosts, Source(records)) as pool, trio.open_nursery() as tasks:
        tasks.start_soon(change_router)
        await trio.sleep(10)
        records.allow(2)
        with trio.fail_after(0.01):
            await pool.fabric.apply(["web"], group_id="g")
        assert (allowed(hosts[0]), outcomes) == (2, [])
        hosts[0].is_silent = end == "silent"
        hosts[0].status = replace(hosts[0].status, pending=(), problems={"edge": "no"} if end == "failed" else {})
    assert outcomes == [{"done": None, "failed": "host h1: no", "silent": "host h1 does not answer"}[end]]


async def test_a_restarted_controller_keeps_a_silent_host_as_a_peer(autojump_clock, hosts, records):
    """It knows that host from its notes. Otherwise the others would drop that host's packets."""
    notes = MemoryNotes()
    async with controller(hosts, Source(records), notes):
        before = hosts[0].plan
    hosts[2].is_silent = True
    async with controller(hosts, Source(records), notes) as pool:
        await pool.fabric.apply()
    assert hosts[0].plan == before
    assert [call.whole for call in hosts[0].changes].count(True) == 1


async def test_hosts_follow_a_database_that_went_back(autojump_clock, hosts, records):
    """Their serials go on rising, and parts that the old records lack are removed."""
    backup = records.plan
    records.plan = replace(backup, routers={"edge": Router("edge")})
    async with controller(hosts, Source(records)) as pool:
        records.allow(2)
        await pool.fabric.apply()
    serial, records.plan = hosts[0].status.serial, backup
    async with controller(hosts, Source(records)):
        assert [(allowed(host), host.plan.routers, host.status.serial > serial) for host in hosts] == [
            (1, {}, True)
        ] * 3


async def test_a_host_that_rebooted_or_lost_its_plan_is_served_unasked(autojump_clock, hosts, records):
    """The first gets an empty change, which confirms its plan. The second gets all of it."""
    async with controller(hosts, Source(records)):
        hosts[0].boot = "second"
        hosts[1].plan, hosts[1].status = NetworkPlan(), NetworkStatus()
        await trio.sleep(SETTLED_S)
    assert [call.whole for call in hosts[0].changes] == [True, False]
    assert hosts[1].plan == hosts[0].plan


async def test_only_hosts_with_a_network_agent_are_peers(autojump_clock, hosts, records):
    """A host whose guests are on the plan's networks stays one. No inventory offers SWITCHED."""
    hosts[0].bridges = hosts[1].bridges = ("br0",)
    async with controller(hosts, Source(records)) as pool:
        assert [each.name for each in (await pool.inventory()).networks] == ["br0"]
    assert [peer.id for peer in hosts[2].plan.cluster.hosts] == ["h1", "h3"]
    assert hosts[1].calls == []


@pytest.mark.parametrize("verb", ["start", "resume", "migrate", "plug"])
async def test_a_host_has_the_current_plan_before_a_guest_is_on_its_networks(autojump_clock, hosts, records, verb):
    """Without waiting for the periodic comparison."""
    hosts[1].add_guest("db", {"start": PowerState.HALTED, "resume": PowerState.SUSPENDED}.get(verb, PowerState.RUNNING))
    async with controller(hosts, Source(records)) as pool:
        records.allow(2)
        if verb == "migrate":
            await pool.migrate("db", Migration("h3"))
        elif verb == "plug":
            await pool.networking.set_cards("db", [(pool.fabric.network.uuid, WantedNic("02:00:00:00:00:02"))])
            assert hosts[1].calls[-1][0].wanted == (("02:00:00:00:00:02", SWITCHED),)
        else:
            await pool.power("db", PowerAction(verb))
        [met] = [plan for call, plan in hosts[1].calls if not isinstance(call, ApplyPlan)]
        assert (hosts[2].plan if verb == "migrate" else met).groups == {"g": allowing(2)}


async def test_the_status_says_where_routers_and_balancers_run(autojump_clock, hosts, records):
    """What a silent host said last does not count: its lease has ended."""
    records.plan = replace(records.plan, routers={"edge": Router("edge")})
    members = BalancerStatus({"member": True})
    hosts[0].status = replace(hosts[0].status, active=("edge", "front"), balancers={"front": members})
    async with controller(hosts, Source(records)) as pool:
        status = pool.fabric.status()
        assert (status.active, status.balancers) == ({"edge": "h1", "front": "h1"}, {"front": members})
        hosts[0].is_silent, hosts[1].status = True, replace(hosts[1].status, active=("edge",))
        await trio.sleep(2 * EVERY_S)
        assert pool.fabric.status().active["edge"] == "h2"
        await trio.sleep(SETTLED_S)
        assert pool.fabric.status().active == {"edge": "h2"}


async def test_a_fenced_host_has_no_vote_and_learns_of_its_fencing(autojump_clock, hosts, records):
    """Also from another controller than the one that fenced it."""
    notes = MemoryNotes()
    async with controller(hosts, Source(records), notes) as pool:
        hosts[2].is_silent = True
        await pool.declare_dead("h3")
        await trio.sleep(SETTLED_S)
    assert [each.fenced for each in hosts[0].plan.cluster.hosts] == [False, False, True]
    hosts[2].is_silent, hosts[2].boot = False, "second"
    async with controller(hosts, Source(records), notes):
        await trio.sleep(SETTLED_S)
    assert [(each.fenced, each.fenced_boot) for each in hosts[2].plan.cluster.hosts][1:] == [
        (False, ""),
        (False, "first"),
    ]


@pytest.mark.medium
async def test_two_controllers_agree_on_a_fencing_that_one_of_them_missed(autojump_clock, hosts, records):
    """Otherwise they would undo each other's plans for good, and the host would forget its voters each time."""
    notes, records.plan = MemoryNotes(), replace(records.plan, routers={"edge": Router("edge")})
    async with controller(hosts, Source(records), notes) as pool, controller(hosts, Source(records), notes):
        hosts[2].is_silent = True
        await pool.declare_dead("h3")
        hosts[2].is_silent, hosts[2].boot = False, "second"
        await trio.sleep(SETTLED_S)
        hosts[2].calls.clear()
        await trio.sleep(SETTLED_S)
    assert hosts[2].changes == []
    assert hosts[2].plan.cluster.hosts[2].fenced_boot == "first"


@pytest.mark.parametrize("hosts", [MANY], indirect=True)
async def test_many_hosts_get_a_change_through_one_relay(autojump_clock, hosts, records):
    """Each has it when the request returns, and none is sent it again."""
    async with controller(hosts, Source(records)) as pool:
        for port in (2, 3):
            records.allow(port)
            await pool.fabric.apply(["web"], group_id="g")
            assert [allowed(host) for host in hosts] == [port] * MANY
        await trio.sleep(SETTLED_S)
    assert [len(call.addresses) for host in hosts for call in host.relayed] == [MANY, MANY]
    assert [[call.whole for call in host.changes] for host in hosts] == [[True, False, False]] * MANY


@pytest.mark.parametrize("hosts", [MANY], indirect=True)
@pytest.mark.parametrize("silent", [0, MANY - 1], ids=["the relay", "another host"])
async def test_a_silent_host_delays_only_one_relayed_change(autojump_clock, hosts, records, silent):
    """The others get each change, and it catches up."""
    hosts[0].vms, hosts[1].vms = (), hosts[0].vms
    async with controller(hosts, Source(records)) as pool:
        hosts[silent].is_silent = True
        for port, limit_s in ((2, RELAY_ANSWER_S + GRACE_S + 0.1), (3, GRACE_S + 0.1), (4, 0.1)):
            records.allow(port)
            with trio.fail_after(limit_s):
                await pool.fabric.apply(["web"], group_id="g")
            assert {allowed(host) for host in hosts if not host.is_silent} == {port}
        hosts[silent].is_silent = False
        await trio.sleep(SETTLED_S)
        assert (allowed(hosts[silent]), pool.fabric.status().problems) == (4, {})


@pytest.mark.parametrize("hosts", [MANY], indirect=True)
async def test_hosts_of_an_earlier_release_are_called_directly(autojump_clock, hosts, records):
    """Another host is tried as the relay later."""
    hosts[0].knows_relay = False
    async with controller(hosts, Source(records)) as pool:
        records.allow(2)
        with trio.fail_after(0.1):
            await pool.fabric.apply(["web"], group_id="g")
        assert [allowed(host) for host in hosts] == [2] * MANY
        await trio.sleep(DIRECT_S + 0.5)
        records.allow(3)
        await pool.fabric.apply(["web"], group_id="g")
    assert ([allowed(host) for host in hosts], sum(len(host.relayed) for host in hosts)) == ([3] * MANY, 1)


@pytest.mark.parametrize("hosts", [MANY], indirect=True)
async def test_lost_answers_cost_no_whole_plans(autojump_clock, hosts, records):
    """The hosts have taken a change that the relay does not confirm, and the records have changed again since."""
    hosts[0].relay_stall_s = 2 * RELAY_ANSWER_S
    async with controller(hosts, Source(records)) as pool, trio.open_nursery() as requests:
        for port in (2, 3):
            records.allow(port)
            requests.start_soon(partial(pool.fabric.apply, ["web"], group_id="g"))
            await trio.sleep(1)
    assert [allowed(host) for host in hosts] == [3] * MANY
    assert [sum(call.whole for call in host.changes) for host in hosts] == [1] * MANY
