"""Commits a decision: the alarm's state, its actions and its history.

Invariant: all of that is one transaction, with the cooldown of a scaling policy. Nothing here waits for the network:
mail and webhooks go to the outbox.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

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

Signal = Callable[[TransactionContext, str, str, Mapping[str, Any]], str]
"""Signals a resource of a project's stack with a body, and returns what came of it. Raises SchedulerError."""


class _Result(NamedTuple):
    """What came of one action: the text for the history, and whether a message must go into the outbox."""

    text: str
    needs_message: bool = False


@dataclass(frozen=True)
class Firing:
    """Fires alarms. It signals stacks with `signal_url`, which takes a signal URL, and `signal_group`, which takes an id."""

    secrets: PoolSecrets
    signal_url: Signal
    signal_group: Signal

    def urls(self, alarm: AlarmRecord, state: str) -> list[str]:
        """Return the URLs of the actions to run when the alarm fires with this state. A repeat sends no further mail."""
        urls = open_actions(self.secrets, alarm)[ACTION_LISTS[state]]
        if _is_transition(alarm, state):
            return list(urls)
        return [url for url in urls if kind_of(url) is not ActionKind.MAIL]

    def fire(self, transaction: TransactionContext, alarm: AlarmRecord, decision: Decision) -> AlarmRecord:
        """Store the decided state, run or queue its actions, and add an entry to the history.

        The caller has locked the alarm. Returns it with its new state.
        """
        assert decision.state is not None
        connection = transaction.connection
        now_s = transaction.now_s
        state = decision.state
        is_transition = _is_transition(alarm, state)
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
        results = [self._run_action(transaction, alarm, url, body) for url in urls]

        detail = {"state": state, "transition_reason": decision.reason, "reason_data": decision.data}
        shown = [(without_secret(url), result.text) for url, result in zip(urls, results, strict=True)]
        number = add_entry(transaction, alarm, TRANSITION if is_transition else REPEAT, detail, shown)
        for index, url in enumerate(urls):
            if results[index].needs_message:
                message = AlarmMessageRecord(transaction.new_id(), alarm.id, receiver_of(url), number, index, body)
                store.add(connection, message)

        since_s = now_s if is_transition else alarm.state_s
        store.change(
            connection, AlarmRecord, alarm.id, state=state, reason=decision.reason, state_s=since_s, acted_s=now_s
        )
        return replace(alarm, state=state, state_s=since_s)

    def _run_action(
        self, transaction: TransactionContext, alarm: AlarmRecord, url: str, body: Mapping[str, Any]
    ) -> _Result:
        """Run one action: log it, or signal a stack. For a mail or a webhook, only decide whether the outbox has room."""
        kind = kind_of(url)
        connection = transaction.connection
        if kind is ActionKind.LOG:
            log.info(
                "an alarm acts", alarm=alarm.name, project=alarm.project, state=body["current"], reason=body["reason"]
            )
            return _Result("logged")
        if kind in (ActionKind.MAIL, ActionKind.WEBHOOK):
            waiting = store.count_of(connection, AlarmMessageRecord, alarm_id=alarm.id, receiver=receiver_of(url))
            waiting_max = WAITING_MAX if _is_transition(alarm, body["current"]) else 1
            if waiting >= waiting_max:
                return _Result("not sent: earlier messages still wait")
            return _Result("waiting to be sent", needs_message=True)
        transaction = replace(transaction, secrets=self.secrets)
        try:
            with connection.begin_nested():
                if kind is ActionKind.SIGNAL:
                    return _Result(self.signal_url(transaction, alarm.project, url, body))
                return _Result(self.signal_group(transaction, alarm.project, alarm.rule.autoscaling_group_id, body))
        except SchedulerError as error:
            return _Result(f"refused: {error}")


def _is_transition(alarm: AlarmRecord, state: str) -> bool:
    """Return whether firing with this state is a transition rather than a repeat. Every event counts as a transition."""
    return state != alarm.state or alarm.type == EVENT
