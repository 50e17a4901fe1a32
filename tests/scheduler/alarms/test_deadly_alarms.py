"""An alarm whose evaluation or action kills each controller."""

from __future__ import annotations

import pytest

from scheduler.alarms.firing import Firing
from scheduler.alarms.observer import Observer
from scheduler.leases import handover
from scheduler.leases.attempts import HELD, HOLD_AFTER, SUSPECT_AFTER
from scheduler.leases.standing import CALM_S
from scheduler.records import store
from scheduler.records.applications.alarms import ALARM, EVENT
from scheduler.records.infrastructure.attempts import AttemptRecord
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.alarms import ShowAlarm, UpdateAlarm
from scheduler.service.infrastructure.held_work import held_concerns


class Death(BaseException):
    """Nothing catches it, and the open transaction is rolled back."""


@pytest.mark.medium
@pytest.mark.parametrize("where", ["evaluation", "action", "event"])
async def test_a_deadly_alarm_is_disabled_and_the_others_work(rig, mock_clock, monkeypatch, where):
    """Its owner and the operator are told. Enabling it ends the hold, and a calm controller writes no attempts."""
    decide, fire = Observer.decide, Firing.fire

    async def deadly_decide(observer, alarm):
        if alarm.name == "bad" and where == "evaluation":
            raise Death
        return await decide(observer, alarm)

    def deadly_fire(firing, transaction, alarm, decision):
        if alarm.name == "bad":
            raise Death
        return fire(firing, transaction, alarm, decision)

    settings = {"type": EVENT, "rule": {"event_type": "*"}} if where == "event" else {}
    for name in ("bad", "good"):
        await rig.create(name=name, **settings)
    rig.write(store.change, ServerRecord, rig.servers["a"].id, state=ServerState.STOPPED)
    death_count = 0
    with monkeypatch.context() as patch:
        patch.setattr(Observer, "decide", deadly_decide)
        patch.setattr(Firing, "fire", deadly_fire)
        while death_count < 20:
            rig = rig.another()
            rig.write(handover.after_crash, "one")
            try:
                await rig.run(120, b=100)
                break
            except Death:
                death_count += 1
    bad = (await rig.ask(ShowAlarm("bad"))).record
    assert (death_count, bad.enabled, bad.reason.startswith(HELD)) == (SUSPECT_AFTER + HOLD_AFTER, False, True)
    assert await rig.state("good") == ALARM
    assert [each.subject for each in rig.write(held_concerns)] == [bad.id]

    await rig.ask(UpdateAlarm("bad", "demo", {"enabled": True}))
    assert not rig.write(held_concerns)
    rig.write(store.change, ServerRecord, rig.servers["a"].id, state=ServerState.PAUSED)
    await rig.run(CALM_S, b=100)
    assert await rig.state("bad") == ALARM
    assert [each.death_count for each in rig.write(store.all_of, AttemptRecord)] == [0]
