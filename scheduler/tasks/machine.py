"""The state machine of tasks: which stage follows each result, rollback included.

Problem: when a controller dies in the middle of a build, another one must continue it, and a failed build must be rolled
back in the right order, also in cases that no manual test reaches. Code that makes one call after the other inside `try`
keeps its state in memory, and a crash loses it.

Idea: the state is a row: kind and stage. Each kind (`scheduler.tasks.task_kinds`) has a table of stages, which gives the
next stage for each `Event`. `transition` computes the next row; it knows no clock, database or pool, and calls no action.
The executor (`scheduler.tasks.executor`) performs the action and stores that row, under the fencing token.

Rules that the tables keep (a test walks them all):
- An action may be performed any number of times: each looks for what is there first.
- Rollback is retried until it succeeds, at growing intervals. As long as it is unknown whether a VM exists, its claim is not
  released.
- Every stage has an answer to every event.
- Each stage can still lead to every end (done, failed) that its kind of work has.
- A host that could not (NEXT) is left out in the rounds that follow.

Rejected: a workflow engine (a dependency larger than all of this), sagas with compensation lists in the row (the undo of a
build is one verb, `destroy_server`, whatever had been made).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Final, Generic, TypeVar

from ringstead_common import waiting
from scheduler.records.types import TaskRecord, TaskState

A = TypeVar("A")
A_co = TypeVar("A_co", covariant=True)
WORKING: Final = "working"
"""The words of a stage for which the task's verb says enough."""


class Event(Enum):
    OK = "ok"
    AGAIN = "again"
    """Passing, or nobody knows: the same again, later."""
    NEXT = "next"
    """This host or SR cannot; another may."""
    NO_ROOM = "no room"
    """Nobody can, now."""
    IMPOSSIBLE = "impossible"
    """Refused, in the wrong state, or gone: trying again changes nothing."""
    ARRIVED = "arrived"
    """A rollback found the server at its target, the next stage has nothing to do, or a stage has done its first half."""


@dataclass(frozen=True, slots=True)
class Go:
    """The stage that an event leads to. `again` decides what DECIDE will do later."""

    stage: str
    again: bool | None = None


@dataclass(frozen=True, slots=True)
class Stage(Generic[A_co]):
    """One stage of a kind of task.

    action         what is performed
    on             where each event leads; AGAIN leads back to the stage itself as long as there are attempts left
    otherwise      where the events lead that `on` leaves out
    attempts_max   how often AGAIN is obeyed; None: for ever
    exhausted      what one AGAIN too many counts as
    words          what users are told, such as "choosing a host"
    changes_pool   False if it destroys nothing in a pool. It then leaves no mark, and waits for no pool because of one
    """

    action: A_co
    on: Mapping[Event, Go]
    otherwise: Go
    attempts_max: int | None = 6
    exhausted: Event = Event.NEXT
    words: str = WORKING
    changes_pool: bool = True

    def next(self, event: Event) -> Go:
        return self.on.get(event, self.otherwise)

    def after(self, event: Event, stage: str) -> Stage[A_co]:
        """Return this stage with one more transition."""
        return dataclasses.replace(self, on={**self.on, event: Go(stage)})


DONE: Final = "done"
FAILED: Final = "failed"
DECIDE: Final = "decide"
"""Not a stage: begin anew if the failure lets another host be tried and rounds are left, else fail."""

REFUSALS: Final = "refusals"
"""The key of `TaskData.refusals`. A released name."""

BACKOFF_FIRST_S: Final = 0.5
BACKOFF_MAX_S: Final = 60.0
BUILD_ROUNDS_MAX: Final = 4
MOVE_ROUNDS_MAX: Final = 3


def step(
    action: A,
    words: str = WORKING,
    then: str = DONE,
    otherwise: str | Go = FAILED,
    *,
    attempts_max: int | None = 6,
    exhausted: Event = Event.IMPOSSIBLE,
    changes_pool: bool = True,
) -> Stage[A]:
    """A stage with one successor after success, and one after any failure."""
    failure = otherwise if isinstance(otherwise, Go) else Go(otherwise)
    return Stage(action, {Event.OK: Go(then)}, failure, attempts_max, exhausted, words, changes_pool)


def until_done(action: A, words: str, then: str, *, changes_pool: bool = True) -> Stage[A]:
    """A stage that is retried until it succeeds, as a rollback must be."""
    return step(action, words, then, "itself", attempts_max=None, changes_pool=changes_pool)


def claiming(action: A, words: str, then: str) -> Stage[A]:
    """A stage that only claims capacity. Too many conflicts count as a lack of room."""
    return step(action, words, then, attempts_max=8, exhausted=Event.NO_ROOM, changes_pool=False)


def on_host(action: A, words: str, then: str, rollback: str, *, attempts_max: int = 6) -> Stage[A]:
    """A stage on the claimed host or SR. After its rollback another one is tried, unless the work is impossible."""
    on = {Event.OK: Go(then), Event.IMPOSSIBLE: Go(rollback, again=False)}
    return Stage(action, on, Go(rollback, again=True), attempts_max, Event.NEXT, words)


def transition(
    stages: Mapping[str, Stage[A]], rounds_max: int, task: TaskRecord, event: Event, reason: str, now_s: float
) -> TaskRecord:
    """The task after its present stage ended in `event`; `reason` says why, where it did not work out."""
    stage = stages[task.stage]
    if event is Event.AGAIN:
        if stage.attempts_max is None or task.attempt + 1 < stage.attempts_max:
            return postpone(task, reason, now_s)
        event = stage.exhausted
    go = stage.next(event)
    if go.stage == "itself":
        return postpone(task, reason, now_s, refused=event is Event.IMPOSSIBLE)
    data = dataclasses.replace(task.data, refusals=0, again=task.data.again if go.again is None else go.again)
    if event is not Event.OK and reason:
        # That no further host is left explains nothing: what went wrong on those that were tried does.
        earlier = data.reason if event is Event.NO_ROOM and task.round else ""
        data = dataclasses.replace(data, reason=f"{earlier}; then {reason}"[:1000] if earlier else reason)
    if event is Event.NEXT and data.host:
        data = dataclasses.replace(data, excluded=tuple(sorted({*data.excluded, data.host})))
    task = dataclasses.replace(task, data=data, attempt=0, not_before_s=now_s, error="")
    if go.stage == DECIDE and data.again and task.round + 1 < rounds_max:
        return dataclasses.replace(task, stage=next(iter(stages)), round=task.round + 1)
    if go.stage in (DONE, FAILED, DECIDE):
        return _close(task, TaskState.DONE if go.stage == DONE else TaskState.FAILED, now_s)
    return dataclasses.replace(task, stage=go.stage)


def cancel(task: TaskRecord, now_s: float) -> TaskRecord:
    """Return the task as given up where it stands, and marked as cancelled. Whoever cancelled it tidies up."""
    data = dataclasses.replace(task.data, reason="cancelled")
    return _close(dataclasses.replace(task, data=data, cancelled=True), TaskState.FAILED, now_s)


def backoff_s(attempt: int) -> float:
    """Return how long to wait after attempt number `attempt`, counted from 0. It doubles, up to a minute."""
    return waiting.backoff_s(attempt + 1, BACKOFF_FIRST_S, BACKOFF_MAX_S)


def postpone(task: TaskRecord, reason: str, now_s: float, *, refused: bool = False) -> TaskRecord:
    """The task at the same stage, due after a pause."""
    data = dataclasses.replace(task.data, refusals=task.data.refusals + 1 if refused else 0)
    return dataclasses.replace(
        task, data=data, attempt=task.attempt + 1, not_before_s=now_s + backoff_s(task.attempt), error=reason
    )


def _close(task: TaskRecord, state: TaskState, now_s: float) -> TaskRecord:
    failed = state is TaskState.FAILED
    return dataclasses.replace(
        task,
        state=state,
        finished_s=now_s,
        progress=task.progress if failed else 1.0,
        error=task.data.reason if failed else "",
    )
