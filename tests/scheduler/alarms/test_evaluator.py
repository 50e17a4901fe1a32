"""From measurements and events to states, actions and history."""

from dataclasses import replace

import pytest
from sqlalchemy import select

from ringstead.api.core.rights import Reader
from scheduler.alarms import evaluator, events, history, observer
from scheduler.drivers.fabric import BalancerStatus, FabricStatus
from scheduler.errors import RequestError, ServiceError
from scheduler.leases.lease import ALARMS
from scheduler.records import store
from scheduler.records.applications.alarms import ALARM, MEMBER_HEALTH, NO_DATA, OK, SERVER_THRESHOLD
from scheduler.records.network.balancers import BalancerRecord, MemberPoolRecord, MemberRecord
from scheduler.records.types import (
    ImageRecord,
    ImageState,
    ServerRecord,
    ServerState,
    TaskRecord,
    TaskState,
    Visibility,
)
from scheduler.requests.alarms import DeleteAlarm, ShowAlarm, UpdateAlarm
from scheduler.requests.images import UpdateImage
from scheduler.requests.projects import ClearProject
from scheduler.service.service import Caller
from scheduler.sql.metadata import METADATA
from tests.scheduler.alarms.conftest import HOOK, SIGNAL

pytestmark = pytest.mark.slow


async def test_a_group_fires_once_and_its_history_has_the_values(rig, mock_clock):
    """Another project's server in a group of the same name does not count."""
    rig.add_server("foreign", "other")
    await rig.create()
    await rig.run(120, a=100, b=60, foreign=0)
    fired = (await rig.history())[0]
    assert fired.detail["transition_reason"] == "cpu_util of 2 servers was above 50 %: 80, 80 %"
    assert fired.results == (("trust+http://127.0.0.1:1/.../signal", "scaled"),)
    await rig.run(90, a=0, b=0, foreign=100)
    assert (await rig.state(), len(rig.signals)) == (OK, 1)


async def test_a_silent_member_lets_the_group_grow_but_not_shrink(rig, mock_clock):
    """The busy member falls silent, so the measured rest looks idle."""
    await rig.create("lt", "low", repeat_actions=True)
    await rig.create("gt", "high", alarm_actions=[], ok_actions=[SIGNAL])
    await rig.run(60, a=10, b=100)
    await rig.run(180, a=10)
    assert (await rig.state("low"), await rig.state("high")) == (NO_DATA, NO_DATA)
    await rig.run(90, a=90)
    assert (await rig.state("high"), rig.signals) == (ALARM, [])


async def test_servers_join_and_leave_a_group(rig, mock_clock):
    """One that is stopped or has lost its metadata leaves no gap."""
    await rig.create("lt")
    await rig.run(60, a=100, b=100)
    rig.add_server("c")
    rig.write(store.change, ServerRecord, rig.servers["a"].id, state=ServerState.STOPPED)
    rig.write(store.change, ServerRecord, rig.servers["b"].id, metadata={})
    await rig.run(60, b=100, c=4)
    assert [each["reason_data"]["values"] for each in rig.signals] == [[4, 4]]


async def test_a_restart_neither_repeats_an_action_nor_reports_its_gap(rig, mock_clock):
    """Repeats go on once the new controller has a whole window."""
    await rig.create("lt", repeat_actions=True)
    await rig.run(60, a=0, b=0)
    rig.signals.clear()
    rig = rig.another()
    await rig.run(30)
    assert (await rig.state(), rig.signals) == (ALARM, [])
    await rig.run(60, a=0, b=0)
    assert {each["previous"] for each in rig.signals} == {ALARM}


@pytest.mark.parametrize(("percent", "state"), [(100, ALARM), (0, NO_DATA)])
async def test_a_long_rule_keeps_its_state_over_the_gap_of_a_failover(rig, mock_clock, percent, state):
    """The gap stays in its periods for minutes. Values that contradict the state end it."""
    rule = {"metric": "cpu_util", "threshold": 50, "comparison_operator": "gt", "resource_id": "a"}
    await rig.create(type=SERVER_THRESHOLD, rule=rule | {"granularity": 60, "evaluation_periods": 5})
    await rig.run(330, a=100)
    rig.clock.jump(90)
    await rig.run(150, a=percent)
    assert await rig.state() == state
    await rig.run(180, a=percent)
    assert len(rig.signals) == 1


async def test_only_the_owner_of_the_lease_evaluates(rig, mock_clock):
    """A controller that measures otherwise has no say until the first has gone."""
    second = rig.another("two")
    await rig.create()
    for _ in range(8):
        await rig.run(15, a=100, b=100)
        await second.round(a=0, b=0)
    assert (await rig.state(), len(await rig.history())) == (ALARM, 2)
    await second.run(75, a=0, b=0)
    assert await rig.state() == OK


@pytest.mark.parametrize("change", ["disabled", "lease"])
async def test_a_decision_that_was_overtaken_is_dropped(rig, mock_clock, change):
    """The alarm or the lease changes between the decision and its commit."""
    await rig.run(60, a=100, b=100)
    await rig.create()
    decide = rig.evaluator._decide_all

    async def stalling(observed):
        decided = await decide(observed)
        assert decided
        if change == "lease":
            rig.clock.jump(ALARMS.length_s + 1)
            assert await rig.another("two").evaluator._lease.keep()
        else:
            await rig.ask(UpdateAlarm("it", "demo", {"enabled": False}))
        return decided

    rig.evaluator._decide_all = stalling
    await rig.round()
    assert not rig.signals


async def test_state_and_action_are_one_transaction(rig, mock_clock):
    """A defect in a signal undoes its alarm alone and fails the job; a refusal is only noted."""

    def fail(transaction):
        store.remove(transaction.connection, ServerRecord, rig.servers["a"].id)
        raise error

    rig.on_signal, error = fail, KeyError("defect")
    await rig.run(60, a=100, b=100)
    await rig.create()
    await rig.create(name="other", alarm_actions=["log://"])
    with pytest.raises(KeyError):
        await rig.round()
    assert (await rig.state(), await rig.state("other")) == (NO_DATA, ALARM)
    error = RequestError("no such policy")
    await rig.round()
    assert (await rig.history())[0].results[0][1] == "refused: no such policy"
    assert rig.write(store.count_of, ServerRecord) == 2


async def test_the_history_is_bounded_and_repeats_send_no_mail(rig, mock_clock, monkeypatch):
    """Equal repeats leave their first and last, and push out no other entry."""
    monkeypatch.setattr(history, "ENTRIES_MAX", 2)
    await rig.create(repeat_actions=True, alarm_actions=[SIGNAL, "mailto:ops@example.test"])
    await rig.run(210, a=100, b=100)
    await rig.ask(UpdateAlarm("it", "demo", {"severity": "critical"}))
    assert [each.type for each in await rig.history()] == ["rule change", "repeat", "repeat", "state transition"]
    assert (len(rig.signals), len(rig.sent)) == (7, 1)


async def test_expensive_alarms_take_turns_within_their_time(rig, mock_clock, monkeypatch):
    """Each is evaluated in the end, except the one whose time constraint is closed."""
    monkeypatch.setattr(evaluator, "SLOTS_MAX", 1)
    await rig.create(time_constraints=[{"name": "summer", "start": "0 0 1 jul *", "duration": 60}])
    for name in "xyz":
        await rig.create(name=name)
    await rig.run(120, a=100, b=100)
    assert sorted(each["alarm_name"] for each in rig.signals) == ["x", "y", "z"]


async def test_actions_count_towards_a_projects_turn(rig, mock_clock, monkeypatch):
    """So one project's actions can't make a round long."""
    await rig.run(60, a=100, b=100)
    monkeypatch.setattr(evaluator, "SLOTS_MAX", evaluator.SLOTS_PER_ACTION)
    for name in "xy":
        await rig.create(name=name)
    for count in (1, 2):
        await rig.run(15, a=100, b=100)
        assert len(rig.signals) == count


def stop(rig, number, server="a", state=TaskState.DONE):
    subject, now_s = rig.servers[server], rig.now_s()
    task = TaskRecord(number, "power", "do", subject.id, subject.project, state, {"action": "CUT"}, now_s)
    rig.write(store.add, replace(task, finished_s=now_s))


async def test_each_event_fires_once(rig, mock_clock, monkeypatch):
    """That holds across restarts, and for tasks that end or commit late. Earlier and foreign ones don't count."""
    monkeypatch.setattr(events, "LATE_TASKS_MAX", 3)
    rig.add_server("foreign", "other")
    stop(rig, 1)
    rig.clock.jump(1)
    await rig.create(type="event", rule={"event_type": "compute.instance.power_off.e*"}, repeat_actions=True)
    stop(rig, 2, state=TaskState.OPEN)
    stop(rig, 9, "foreign")
    await rig.run(30)
    stop(rig, 8, "b")
    rig.write(store.change, TaskRecord, 2, state=TaskState.FAILED, finished_s=rig.now_s())
    for _ in range(2):
        await rig.another().run(30)
    assert [each["reason"] for each in rig.signals] == [
        "Event compute.instance.power_off.error of a",
        "Event compute.instance.power_off.end of b",
    ]


async def test_event_alarms_are_limited(rig, mock_clock, monkeypatch):
    """Disabled ones don't count."""
    monkeypatch.setattr("scheduler.service.alarms.FIRINGS_MAX", 1)
    await rig.create(name="off", type="event", rule={}, enabled=False)
    await rig.create(type="event", rule={})
    with pytest.raises(ServiceError, match="at most 1 enabled event alarms"):
        await rig.create(name="more", type="event", rule={})


async def test_a_change_of_state_without_a_task_is_an_event(rig, mock_clock):
    """Without repeat_actions the alarm fires only for the first that matches."""
    await rig.create(type="event", rule={"query": [{"field": "traits.old_state", "value": "active"}]})
    for name in "ab":
        rig.write(store.change, ServerRecord, rig.servers[name].id, state=ServerState.STOPPED)
        await rig.run(15)
    assert [each["reason"] for each in rig.signals] == ["Event compute.instance.update of a: from active to stopped"]


@pytest.mark.parametrize("project", ["demo", "other"])
async def test_a_failing_member_is_reported_after_its_grace(rig, mock_clock, monkeypatch, project):
    """Another project's pool is never seen."""
    place = {"network_id": "n", "subnet_id": "s", "port_id": "p", "address": "10.0.0.2"}
    rig.write(store.add, BalancerRecord(id="lb", project=project, **place))
    rig.write(store.add, MemberPoolRecord(id="pool", balancer_id="lb", protocol="HTTP"))
    member = MemberRecord(id="m", balancer_id="lb", pool_id="pool", address="10.0.0.9", port=80, created_s=rig.now_s())
    rig.write(store.add, member)
    said = FabricStatus({}, {"lb": "host"}, {"lb": BalancerStatus({"m": False})})
    monkeypatch.setattr(observer, "fabric_status", lambda _: said)
    rule = {"pool_id": "pool", "autoscaling_group_id": "group"}
    await rig.create(type=MEMBER_HEALTH, rule=rule, alarm_actions=["trust+heat://"])
    await rig.run(105)
    assert not rig.signals
    await rig.run(15)
    assert [each["reason_data"]["unhealthy_members"][0]["id"] for each in rig.signals] == ["m"] * (project == "demo")


async def test_an_alarm_watches_only_its_projects_server(rig, mock_clock):
    """It can still be changed once that server is gone."""
    rig.add_server("foreign", "other")
    rule = {"metric": "cpu_util", "threshold": 1}
    with pytest.raises(ServiceError, match="there is no server"):
        await rig.create(type=SERVER_THRESHOLD, rule=rule | {"resource_id": rig.servers["foreign"].id})
    await rig.create(type=SERVER_THRESHOLD, rule=rule | {"resource_id": "a"})
    rig.write(store.remove, ServerRecord, rig.servers["a"].id)
    await rig.ask(UpdateAlarm("it", "demo", {"enabled": False}))
    assert (await rig.ask(ShowAlarm("it"))).condition == "cpu_util of a deleted server equal to 1 % for 1 min"


async def test_secrets_reach_no_reader_and_no_table(rig, mock_clock):
    """An alarm also keeps its project from being deleted, and leaves nothing behind."""

    def everything(connection):
        return str([connection.execute(select(table)).all() for table in METADATA.sorted_tables])

    rig.problem = "down"
    alarm = await rig.create(alarm_actions=[SIGNAL, HOOK])
    await rig.run(60, a=100, b=100)
    assert (await rig.ask(ShowAlarm("it"))).actions["alarm_actions"] == (SIGNAL, HOOK)
    assert "top-secret" not in str(await rig.service.ask(Reader("bob", "demo"), ShowAlarm("it"))) + rig.write(
        everything
    )
    with pytest.raises(ServiceError, match=r"alarms \(1\)"):
        await rig.service.ask(Caller("root", admin=True), ClearProject("demo"))
    await rig.ask(DeleteAlarm("it", "demo"))
    assert alarm.id not in rig.write(everything)


async def _tag_image(rig, project, tag):
    """Change the project's image, as `openstack image set` does. It is made first if need be."""
    if not rig.write(store.count_of, ImageRecord, project=project):
        image = ImageRecord(f"id-{project}", "base", ImageState.READY, "raw", 1, 1, project, "", 0.0, project=project)
        rig.write(store.add, replace(image, visibility=Visibility.PRIVATE))
    rig.clock.jump(1)
    change = UpdateImage(f"id-{project}", project, lambda settings: replace(settings, tags=(tag,)))
    await rig.service.ask(Caller(f"{project}:user", project), change)
    rig.clock.jump(1)


async def test_a_change_of_an_image_is_one_event(rig, mock_clock):
    """Also across a restart. Earlier changes and those of other projects are none."""
    await _tag_image(rig, "demo", "before")
    query = [{"field": "traits.resource_id", "value": "id-demo"}]
    await rig.create(type="event", rule={"event_type": "image.update", "query": query}, repeat_actions=True)
    await rig.create(name="all", type="event", rule={"event_type": "image.*"}, alarm_actions=[])
    await _tag_image(rig, "other", "foreign")
    await rig.run(30)
    assert (rig.signals, await rig.state("all")) == ([], NO_DATA)
    for tag in ("first", "second"):
        await _tag_image(rig, "demo", tag)
        rig = rig.another()
        await rig.run(45)
    assert [each["reason"] for each in rig.signals] == ["Event image.update of base"] * 2


async def test_images_are_watched_from_the_end_of_an_upgrade(rig, mock_clock):
    """An alarm on all events does not then fire for the changes before it."""
    vars(rig.controller.tools)["has_format_5"] = lambda: False
    with pytest.raises(ServiceError, match="ringstead upgrade finish"):
        await rig.create(type="event", rule={"event_type": "image.update"})
    await rig.create(type="event", rule={}, repeat_actions=True)
    await _tag_image(rig, "demo", "before")
    await rig.run(15)
    vars(rig.controller.tools)["has_format_5"] = lambda: True
    await rig.run(15)
    assert rig.signals == []
    await _tag_image(rig, "demo", "after")
    await rig.run(15)
    assert len(rig.signals) == 1
