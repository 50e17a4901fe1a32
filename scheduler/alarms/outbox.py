"""Sends the mail and the webhooks' requests that alarms have left in the database.

Problem: a receiver can be down or slow, and the controller can die while it sends.

Idea: an attempt is committed first, with the time of the next one. So no other controller takes the message meanwhile, and
the attempts are bounded even if each ends in a crash. A message can arrive twice; its id tells.

Invariants:
- One receiver gets an alarm's messages in order.
- The operator's lists are checked again at each attempt.
- A message waits for other receivers only while they occupy all senders, or all of its project's.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import chain
from typing import Final

import trio
from sqlalchemy import Connection, select

from scheduler.alarms.actions import ActionKind, check_allowed, kind_of, open_actions, receiver_of
from scheduler.alarms.history import set_result
from scheduler.errors import RequestError, SchedulerError
from scheduler.lifecycle.controller import Controller
from scheduler.records import store
from scheduler.records.applications.alarms import AlarmMessageRecord, AlarmRecord
from scheduler.records.secrets import PoolSecrets

PAUSES_S: Final = (15, 60, 120, 300, 900, 1800)
"""After each failed attempt but the last."""
SEND_S_MAX: Final = 40.0
ROUND_S: Final = 15.0
SENDERS_PER_PROJECT: Final = 4
SENDERS_MAX: Final = 16
MAILS_PER_HOUR_MAX: Final = 100
"""For one project. Each controller counts in its memory."""
Send = Callable[[str, str, AlarmMessageRecord], Awaitable[str]]
"""Takes a project, a URL and the message. Returns why the receiver has not confirmed it, or an empty string."""
_MESSAGES: Final = store.TABLES[AlarmMessageRecord]
_ALARMS: Final = store.TABLES[AlarmRecord]
_WAITING: Final = (
    select(_ALARMS.c.project, *_MESSAGES.c["id", "alarm_id", "receiver", "due_s"])
    .join_from(_MESSAGES, _ALARMS, _MESSAGES.c.alarm_id == _ALARMS.c.id)
    .order_by(_MESSAGES.c.entry_number.desc(), _MESSAGES.c.id)
)


class Outbox:
    """The periodic job that sends alarms' messages, with a few sending tasks for each project."""

    def __init__(self, controller: Controller, secrets: PoolSecrets, send: Send) -> None:
        self._controller = controller
        self._now_s = controller.tools.now_s
        self._secrets = secrets
        self._send = send
        self._woken = trio.Event()
        self._senders = trio.Semaphore(SENDERS_MAX)
        self._queues: dict[str, Iterator[str]] = {}
        self._sender_counts = Counter[str]()
        self._failure: Exception | None = None
        self._mailed_s: defaultdict[str, deque[float]] = defaultdict(lambda: deque(maxlen=MAILS_PER_HOUR_MAX))

    def wake(self) -> None:
        """Start the next round now, because a message may be due."""
        self._woken.set()

    async def run(self) -> None:
        """Send the messages that are due, every ROUND_S and whenever woken, until cancelled."""
        async with trio.open_nursery() as nursery:
            start = partial(self._start_senders, nursery)
            await self._controller.tools.jobs.repeat("alarm-messages", start, ROUND_S, wake=self._until_woken)

    async def _until_woken(self) -> None:
        await self._woken.wait()
        self._woken = trio.Event()

    async def run_once(self) -> None:
        """Send what is due, and wait for it."""
        async with trio.open_nursery() as nursery:
            await self._start_senders(nursery)
        self._raise_failure()

    async def _start_senders(self, nursery: trio.Nursery) -> None:
        """Read which messages are due, and start sending tasks for their projects, which take turns.

        It does not wait for these tasks, so it raises the error of an earlier one.
        """
        self._queues = await self._controller.read(self._due)
        for _ in range(SENDERS_PER_PROJECT):
            for project in self._queues:
                if self._sender_counts[project] < SENDERS_PER_PROJECT:
                    self._sender_counts[project] += 1
                    nursery.start_soon(self._send_queue, project)
        self._raise_failure()

    def _raise_failure(self) -> None:
        """Raise the error that a sending task has left, if there is one, and forget it."""
        failure = self._failure
        self._failure = None
        if failure is not None:
            raise failure

    def _due(self, connection: Connection) -> dict[str, Iterator[str]]:
        """Return by project the ids of the messages to send now, first attempts first.

        Of an alarm's messages to one receiver, only the oldest can be due.
        """
        oldest = {(row.alarm_id, row.receiver): row for row in connection.execute(_WAITING)}
        due = defaultdict[str, list[str]](list)
        for row in sorted(oldest.values(), key=lambda row: row.due_s):
            if self._is_due(row.due_s):
                due[row.project].append(row.id)
        return {project: iter(ids) for project, ids in due.items()}

    def _is_due(self, due_s: float) -> bool:
        """Return whether that time has come. One far beyond the longest pause counts too: its clock was wrong."""
        wait_s = due_s - self._now_s()
        return wait_s <= 0 or wait_s > 2 * PAUSES_S[-1]

    async def _send_queue(self, project: str) -> None:
        """Send a project's due messages one by one. An error ends that, and is kept for `_raise_failure`."""
        has_tried = False
        try:
            while project in self._queues:  # each round replaces the queues
                message_id = next(self._queues[project], None)
                if not message_id:
                    break
                has_tried = True
                async with self._senders:
                    await self._attempt(project, message_id)
        except Exception as error:
            self._failure = error
        self._sender_counts[project] -= 1
        if has_tried:
            self.wake()  # a receiver's next message may be due now

    async def _attempt(self, project: str, message_id: str) -> None:
        """Claim a message, send it once within SEND_S_MAX, and record the result. Do nothing if it can't be claimed."""
        claimed = await self._controller.read(partial(self._claim, message_id))
        if claimed is None:
            return
        url, message = claimed
        problem = f"the receiver did not answer within {SEND_S_MAX:.0f} seconds"
        with trio.move_on_after(SEND_S_MAX):
            problem = await self._send(project, url, message)
        await self._controller.read(partial(self._record_result, message, problem))

    def _claim(self, message_id: str, connection: Connection) -> tuple[str, AlarmMessageRecord] | None:
        """Count an attempt and postpone the message, so that nobody else sends it. Return its URL, and it as it was before.

        Returns None if it is gone, not due or taken. A message that may no longer be sent is removed, and gives None too.
        """
        message = store.find(connection, AlarmMessageRecord, message_id)
        if message is None or not self._is_due(message.due_s):
            return None
        alarm = store.find(connection, AlarmRecord, message.alarm_id, lock=True)
        if alarm is None or store.find(connection, AlarmMessageRecord, message_id) != message:
            return None
        try:
            url = self._permitted_url(alarm, message)
        except SchedulerError as error:
            set_result(connection, message, f"not sent: {error}")
            store.remove(connection, AlarmMessageRecord, message.id)
            return None
        due_s = self._now_s() + 2 * SEND_S_MAX
        store.change(connection, AlarmMessageRecord, message.id, attempts=message.attempts + 1, due_s=due_s)
        return url, message

    def _permitted_url(self, alarm: AlarmRecord, message: AlarmMessageRecord) -> str:
        """Check that the message may still be sent, and return its URL. Raises SchedulerError.

        A mail's first attempt counts against the project's hourly limit.
        """
        urls = chain.from_iterable(open_actions(self._secrets, alarm).values())
        url = next((each for each in urls if receiver_of(each) == message.receiver), "")
        if not url:
            raise RequestError("the action was removed")
        if message.attempts > len(PAUSES_S):
            raise RequestError("the controller stopped during the last attempt")
        check_allowed(url, self._controller.self_service)
        if kind_of(url) is ActionKind.MAIL and not message.attempts:
            times_s = self._mailed_s[alarm.project]
            if len(times_s) == MAILS_PER_HOUR_MAX and abs(self._now_s() - times_s[0]) < 3600:
                raise RequestError(f"a project's alarms send at most {MAILS_PER_HOUR_MAX} mails an hour")
            times_s.append(self._now_s())
        return url

    def _record_result(self, message: AlarmMessageRecord, problem: str, connection: Connection) -> None:
        """Write an attempt's result into the history. Schedule the next attempt, or else remove the message.

        `problem` is empty if the receiver has confirmed the message. Only a failure with attempts left is tried again.
        """
        store.find(connection, AlarmRecord, message.alarm_id, lock=True)
        if problem and message.attempts < len(PAUSES_S):
            due_s = self._now_s() + PAUSES_S[message.attempts]
            store.change(connection, AlarmMessageRecord, message.id, due_s=due_s)
            set_result(connection, message, f"will be tried again: {problem}")
        elif store.remove(connection, AlarmMessageRecord, message.id):
            result = f"failed {message.attempts + 1} times: {problem}" if problem else "sent"
            set_result(connection, message, result)
