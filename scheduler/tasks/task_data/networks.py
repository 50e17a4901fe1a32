"""The data of tasks on NICs and networks."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.records.types import TaskData


@dataclass(frozen=True, kw_only=True, eq=False)
class NicData(TaskData):
    """The data of the tasks `nic-add` and `nic-remove`."""

    mac: str


@dataclass(frozen=True, kw_only=True, eq=False)
class VlanData(TaskData):
    """`network-create` and `network-extend`; `network-delete` has no `pools`, and goes to all."""

    pools: tuple[str, ...] | None = None
