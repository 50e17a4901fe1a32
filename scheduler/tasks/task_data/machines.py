"""The data of tasks on physical machines."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from scheduler.records.machines import NodeSetup
from scheduler.records.types import TaskData


@dataclass(frozen=True, kw_only=True, eq=False)
class MachineData(TaskData):
    """The data of all four kinds. Each uses the fields of its request."""

    nonce: str = ""
    """Tells the task from all others, also from one that gets its number after a restore."""
    earlier_mark: str = ""
    """The machine's mark when the task was submitted; see `scheduler.metal.tasks.marks`."""
    key: str = ""
    """The installer that it works with, once that is known."""
    earlier_calls: Mapping[str, int] = field(default_factory=dict)
    """The `call_count` of each installer that claimed to be the machine when its power was off."""
    has_bmc: bool = False
    was: str = ""
    ends_as: str = ""
    fails_as: str = ""
    """The machine's state before and afterwards."""
    erase_devices: tuple[str, ...] = ()
    disks: tuple[str, ...] = ()
    is_quick: bool = False
    image: str = ""
    drives: str = ""
    """Sealed; see `scheduler.metal.config_drive`."""
    setup: NodeSetup | None = None
    node: str = ""
    """What a join has made of it."""
