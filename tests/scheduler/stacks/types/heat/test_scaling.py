"""Scaling groups whose members are ports behind a load balancer. The test decides what its monitor finds."""

from dataclasses import dataclass, field, replace

import pytest
import trio
import yaml

from scheduler.drivers.fabric import BalancerStatus
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.records import store
from scheduler.records.applications.stacks import StackResourceRecord
from scheduler.requests.alarms import ListAlarms
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.stacks import ListStacks, MarkStackResource
from scheduler.service.alarms import run_alarms
from scheduler.service.service import Caller
from scheduler.stacks.catalog import resource_types
from scheduler.stacks.hot.scope import bind
from scheduler.stacks.hot.validation import validate
from tests.scheduler.stacks.types.heat.conftest import heat, template
from tests.support.stacks import files_of, source_of

pytestmark = pytest.mark.slow


def of(kind, /, **properties):
    return {"type": f"OS::{kind}", "properties": properties}


def ref(name):
    return {"get_resource": name}


ADDRESS = {"get_attr": ["port", "fixed_ips", 0, "ip_address"]}
MEMBER = {"parameters": {name: {"type": "string"} for name in ("network", "pool", "number")}} | template(
    port=of("Neutron::Port", network={"get_param": "network"}),
    entry=of("Octavia::PoolMember", pool={"get_param": "pool"}, address=ADDRESS, protocol_port={"get_param": "number"}),
)


def policy(amount, **more):
    kind = "change_in_capacity"
    return heat(
        "ScalingPolicy", auto_scaling_group_id=ref("g"), adjustment_type=kind, scaling_adjustment=amount, **more
    )


async def apply(change, number=80, cidr="10.0.0.0/24", options=None, more=None, **group):
    member = {"type": "m.yaml", "properties": {"network": ref("net"), "pool": ref("pool"), "number": number}}
    usual = {"min_size": 1, "max_size": 9, "health_check": {"grace_period": 20}, "resource": member}
    wanted = template(
        {"refs": ["g", "refs_map"], "size": ["g", "current_size"]},
        net=of("Neutron::Net"),
        subnet=of("Neutron::Subnet", network=ref("net"), cidr=cidr),
        lb=of("Octavia::LoadBalancer", vip_subnet=ref("subnet")),
        listener=of("Octavia::Listener", loadbalancer=ref("lb"), protocol="TCP", protocol_port=80),
        pool=of("Octavia::Pool", listener=ref("listener"), protocol="TCP", lb_algorithm="ROUND_ROBIN"),
        monitor=of("Octavia::HealthMonitor", pool=ref("pool"), type="TCP", delay=5, timeout=5, max_retries=1),
        g=heat("AutoScalingGroup", **usual | group),
        up=policy(2, cooldown=10),
        down=policy(-1),
        **more or {},
    )
    return await change("s", wanted, files={"m.yaml": MEMBER}, timeout_s=120, **options or {})


@dataclass
class Monitor:
    """`found` says by a member's id or port whether it is up; None is no result. All others are up."""

    found: dict = field(default_factory=dict)

    def results(self, plan):
        members = [each for lb in plan.balancers.values() for pool in lb.pools for each in pool.members]
        results = {each.id: self.found.get(each.id, self.found.get(each.port, True)) for each in members}
        return {key: each for key, each in results.items() if each is not None}


@pytest.fixture(autouse=True)
def monitor(hosts, monkeypatch):
    def with_status(call):
        status = apply_plan(call)
        reports = dict.fromkeys(host.plan.balancers, BalancerStatus(made.results(host.plan)))
        return replace(status, active=(*reports, *host.plan.routers), balancers=reports)

    made, host, apply_plan = Monitor(), hosts[0], hosts[0]._apply
    monkeypatch.setattr(host, "_apply", with_status)
    return made


async def members(stacks, signal="", after_s=0):
    """Their numbers, once the group is at rest."""
    await trio.sleep(after_s)
    if signal:
        await stacks.signal("s", signal)
    await stacks.settled("s")
    outputs = await stacks.outputs("s")
    assert outputs["size"] == len([path for path in await stacks.ids("s") if path.count("/") == 1])
    return [int(name.removeprefix("member-")) for name in outputs["refs"]]


async def test_policies_scale_and_updates_keep_the_size(stacks, monitor, autojump_clock):
    """A crash loses no signal. The unhealthy member goes first, and leaves the balancer before its port is deleted."""
    await apply(stacks.create, desired_capacity=1)
    await stacks.crash()
    await stacks.signal("s", "up")
    await stacks.signal("s", "up")
    stacks.start()
    assert await members(stacks) == await members(stacks, "down") == [1, 2, 3]
    assert "cooldown" in (await stacks.events("s"))[-1]
    await apply(stacks.update, desired_capacity=1, max_size=5)
    monitor.found[(await stacks.ids("s"))["g/member-2/entry"]] = False
    assert await members(stacks, "down", after_s=10) == [1, 3]
    events = [each.split()[:2] for each in await stacks.events("s")]
    assert events.index(["entry", "DELETE_COMPLETE"]) < events.index(["port", "DELETE_IN_PROGRESS"])
    await apply(stacks.update, desired_capacity=3)
    assert await members(stacks) == [1, 3, 4]
    await stacks.delete("s")


async def test_a_failed_scale_out_leaves_a_working_group(stacks, autojump_clock):
    """The subnet has room for three members."""
    await apply(stacks.create, cidr="10.0.0.0/29", min_size=2)
    assert len(grown := await members(stacks, "up")) == 3
    assert any(each.startswith("g UPDATE_FAILED") for each in await stacks.events("s"))
    assert [each.failed_resource for each in await stacks.ask(ListStacks())] == ["g"]
    await apply(stacks.update, cidr="10.0.0.0/29", min_size=2)
    assert [each.failed_resource for each in await stacks.ask(ListStacks())] == [""]
    assert await members(stacks, "down", after_s=10) == grown[1:]


async def test_a_rolling_update_waits_for_health_also_after_a_crash(stacks, monitor, autojump_clock):
    """A bad version gets no further than the spare member, and is rolled back."""
    group = {"min_size": 2, "rolling_updates": {"min_in_service": 2}}
    await apply(stacks.create, **group)
    before, monitor.found = await stacks.ids("s"), {81: False, 82: None}
    await apply(stacks.update, 81, options={"rolls_back": True, "expect": "ROLLBACK_COMPLETE"}, **group)
    assert await stacks.ids("s") == before
    await apply(stacks.update, 82, options={"expect": None}, **group)
    await trio.sleep(5)
    await stacks.crash()
    stacks.start()
    await trio.sleep(10)
    assert before.items() < (await stacks.ids("s")).items()
    monitor.found = {}
    await stacks.settled("s", "UPDATE_COMPLETE")
    assert sorted(dict((await stacks.ids("s")).items() - before.items())) == ["g/member-1/entry", "g/member-2/entry"]


async def test_members_that_all_look_down_are_not_all_replaced(stacks, monitor, autojump_clock):
    """Missing data replaces none. Once a replacement is healthy, the others follow."""
    await apply(stacks.create, min_size=2)
    monitor.found = {80: None}
    assert await members(stacks, after_s=50) == [1, 2]
    monitor.found = {80: False}
    assert await members(stacks, after_s=20) == [1, 2]
    assert await members(stacks, after_s=100) == [1, 3]
    assert await members(stacks, after_s=70) == [1, 4]
    monitor.found = {(await stacks.ids("s"))["g/member-1/entry"]: False}
    assert await members(stacks, after_s=70) == [4, 5]


async def test_an_alarm_or_a_mark_replaces_a_member(stacks, monitor, autojump_clock):
    """An alarm's report counts only for members that are down."""
    group = {"min_size": 2, "health_check": {"replace": False}}
    await apply(stacks.create, **group)
    ids = await stacks.ids("s")
    monitor.found[ids["g/member-1/entry"]] = False
    reported = [{"id": ids[f"g/member-{number}/entry"]} for number in (1, 2)]
    await stacks.signal("s", "g", {"reason_data": {"unhealthy_members": reported}})
    assert await members(stacks, after_s=20) == [2, 3]
    await stacks.do(MarkStackResource, ids["g"], "member-2")
    await apply(stacks.update, **group)
    assert (await stacks.ids("s"))["g/member-2/port"] != ids["g/member-2/port"]


async def test_a_member_health_alarm_has_the_failed_member_replaced(stacks, monitor, autojump_clock):
    """The group would replace none by itself. The clock skips the alarm's grace for new members."""
    service, actions = stacks.service, ["trust+heat://"]
    controller, _, secrets, *_ = service._parts
    alarm = of("Aodh::LBMemberHealthAlarm", pool=ref("pool"), autoscaling_group_id=ref("g"), alarm_actions=actions)
    await apply(stacks.create, more={"alarm": alarm}, min_size=2, health_check={"replace": False})
    monitor.found[(await stacks.ids("s"))["g/member-1/entry"]] = False
    autojump_clock.jump(120)
    stacks.nursery.start_soon(run_alarms, controller, service, secrets, None)
    assert await members(stacks, after_s=70) == [2, 3]
    assert [each.record.state for each in await stacks.ask(ListAlarms())] == ["ok"]


async def test_a_damaged_stack_does_not_stop_the_healing_of_others(stacks, monitor, autojump_clock):
    """Its id comes first, and the job reports it."""
    empty, tools = heat("AutoScalingGroup", min_size=0, max_size=1, resource=heat("None")), stacks.service.tools
    first = await stacks.create("bad", template(g=empty), id="00000000-0000-4000-8000-000000000000")
    group = (await stacks.resources("bad"))["g"].nested_id
    await tools.database.transact(lambda each: store.change(each, StackResourceRecord, group, sealed=bytes(64)))
    await apply(stacks.create)
    monitor.found[(await stacks.ids("s"))["g/member-1/entry"]] = False
    assert await members(stacks, after_s=70) == [2]
    assert any(first.id in each.error for each in tools.jobs.statuses())


async def test_the_example_of_the_manual(stacks, hosts, autojump_clock):
    """A template that has only an address stands for the server. `tests/guests/test_autoscaling.py` has real ones."""
    files = files_of("docs/how-to/autoscaling.md")
    validate(bind(source_of(files["web.yaml"], files=files), resource_types()))
    given = yaml.safe_load(files["member.yaml"])["resources"]["server"]["properties"]
    kinds = dict.fromkeys(given, "string") | dict.fromkeys(("networks", "security_groups", "metadata"), "json")
    files["server.yaml"] = {
        "parameters": {name: {"type": kind} for name, kind in kinds.items()},
        "outputs": {"first_address": {"value": "10.0.0.99"}},
    }
    outside = CreateNetwork("outside", "admin", NewNetwork(external=True), NewSubnet("198.51.100.0/24"))
    await stacks.service.ask(Caller("root", admin=True), outside)
    environment = {"resource_registry": {"OS::Nova::Server": "server.yaml"}}
    await stacks.create("s", files["web.yaml"], files=files, environment=environment, expect=None, timeout_s=60)
    await trio.sleep(10)
    url = (await stacks.attributes("s", "group/member-1/handle"))["endpoint"]
    await hosts[0].signals.send("server", *url.split("/")[-2:], b"")
    await stacks.settled("s", "CREATE_COMPLETE")
    assert (await stacks.outputs("s"))["size"] == 1
    await stacks.delete("s")
