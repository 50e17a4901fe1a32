"""The JSON of tasks."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class TaskJson(TypedDict):
    """A task. `state` is `open`, `done` or `failed`."""

    id: int
    verb: str
    action: NotRequired[str]
    subject: str
    subject_name: NotRequired[str]
    stage: str
    stage_text: NotRequired[str]
    state: str
    held: NotRequired[bool]
    attempt: int
    progress: float
    error: str
    notices: NotRequired[list[str]]
    refusals: NotRequired[int]


class AwaitedTaskJson(TaskJson):
    """A task with the number of servers that it has moved, if it empties or rebalances hosts."""

    moved: int


class OneTaskJson(TypedDict):
    task: AwaitedTaskJson


class TaskListJson(TypedDict):
    tasks: list[TaskJson]
