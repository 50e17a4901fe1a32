"""Commits a decision: the alarm's state, its actions and its history.

Invariant: all of that is one transaction, with the cooldown of a scaling policy. Nothing here waits for the network:
mail and webhooks go to the outbox.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

import structlog

from scheduler.alarms.actions import ActionKind, kind_of, open_actions, receiver_of, without_secret
from scheduler.alarms.decisions import Decision
from scheduler.alarms.history import add_entry
from scheduler.errors import SchedulerError
from scheduler.records import store
from scheduler.records.applications.alarms import (
    ACTION_LISTS,
    EVENT,
    REPEAT,
    TRANSITION,
    AlarmMessageRecord,
    AlarmRecord,
)
from scheduler.records.secrets import PoolSecrets
from scheduler.transactions.display_names import displayed
from scheduler.transactions.operations import TransactionContext

log = structlog.get_logger("scheduler.alarms")

WAITING_MAX: Final = 50
"""The messages of one alarm for one receiver."""
WAITING: Final = "waiting to be sent"
Signal = Callable[[TransactionContext, str, str, Mapping[str, Any]], str]
"""Signals a resource of a project's stack with a body, and returns what came of it. Raises SchedulerError."""


@dataclass(frozen=True)
class Firing:
    """`signal_url` finds its resource by a signal URL, and `signal_group` by its id."""

    secrets: PoolSecrets
    signal_url: Signal
    signal_group: Signal

    def urls(self, alarm: AlarmRecord, state: str) -> list[str]:
        """The actions for a decision. A state that merely lasts sends no further mail."""
        urls = open_actions(self.secrets, alarm)[ACTION_LISTS[state]]
        return [url for url in urls if _is_news(alarm, state) or kind_of(url) is not ActionKind.MAIL]

    def fire(self, transaction: TransactionContext, alarm: AlarmRecord, decision: Decision) -> AlarmRecord:
        """The caller has locked the alarm. Returns it with its new state."""
        assert decision.state is not None
        connection, state, now_s = transaction.connection, decision.state, transaction.now_s
        body = {
            "alarm_name": displayed(alarm),
            "alarm_id": alarm.id,
            "severity": alarm.severity,
            "previous": alarm.state,
            "current": state,
            "reason": decision.reason,
            "reason_data": decision.data,
        }
        urls = self.urls(alarm, state)
        results = [(without_secret(url), self._act(transaction, alarm, url, body)) for url in urls]
        detail = {"state": state, "transition_reason": decision.reason, "reason_data": decision.data}
        number = add_entry(transaction, alarm, TRANSITION if _is_news(alarm, state) else REPEAT, detail, results)
        for index, url in enumerate(urls):
            if results[index][1] == WAITING:
                message = AlarmMessageRecord(transaction.new_id(), alarm.id, receiver_of(url), number, index, body)
                store.add(connection, message)
        since_s = now_s if _is_news(alarm, state) else alarm.state_s
        store.change(
            connection, AlarmRecord, alarm.id, state=state, reason=decision.reason, state_s=since_s, acted_s=now_s
        )
        return replace(alarm, state=state, state_s=since_s)

    def _act(self, transaction: TransactionContext, alarm: AlarmRecord, url: str, body: Mapping[str, Any]) -> str:
        kind, connection = kind_of(url), transaction.connection
        if kind is ActionKind.LOG:
            log.info(
                "an alarm acts", alarm=alarm.name, project=alarm.project, state=body["current"], reason=body["reason"]
            )
            return "logged"
        if kind in (ActionKind.MAIL, ActionKind.WEBHOOK):
            waiting = store.count_of(connection, AlarmMessageRecord, alarm_id=alarm.id, receiver=receiver_of(url))
            has_room = waiting < (WAITING_MAX if _is_news(alarm, body["current"]) else 1)
            return WAITING if has_room else "not sent: earlier messages still wait"
        transaction = replace(transaction, secrets=self.secrets)
        try:
            with connection.begin_nested():
                if kind is ActionKind.SIGNAL:
                    return self.signal_url(transaction, alarm.project, url, body)
                return self.signal_group(transaction, alarm.project, alarm.rule.autoscaling_group_id, body)
        except SchedulerError as error:
            return f"refused: {error}"


def _is_news(alarm: AlarmRecord, state: str) -> bool:
    return state != alarm.state or alarm.type == EVENT
