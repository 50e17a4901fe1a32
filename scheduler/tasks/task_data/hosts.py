"""The data of tasks on hosts and pools."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from scheduler.drivers.checks import Disowned, Finding
from scheduler.records.mapping.json_fields import OMIT_DEFAULT
from scheduler.records.types import TaskData


@dataclass(frozen=True, kw_only=True, eq=False)
class HostsData(TaskData):
    """The base of tasks that move servers off or among hosts, in rounds."""

    hosts: tuple[str, ...]
    any_zone: bool = False
    silent: tuple[str, ...] = field(default=(), metadata=OMIT_DEFAULT)
    """Those that did not answer at `host evacuate`. Their servers on the ring restart elsewhere without a fence."""
    temporary: bool = field(default=False, metadata=OMIT_DEFAULT)
    """The one host is emptied for maintenance."""
    returns_to: str = field(default="", metadata=OMIT_DEFAULT)
    """The host that servers return to. `hosts` is empty then, so an earlier release finds nothing to do."""


@dataclass(frozen=True, kw_only=True, eq=False)
class MovesProgress(TaskData):
    """What those tasks keep from one round to the next."""

    children: tuple[int, ...] = ()
    """The tasks of the moves that are under way."""
    moved: int = 0
    stranded: Mapping[str, str] = field(default_factory=dict)
    """Server id -> why it cannot move."""


@dataclass(frozen=True, kw_only=True, eq=False)
class DrainProgress(MovesProgress):
    """The progress of `drain`."""

    failed: tuple[str, ...] = ()
    """A server's id for each of its moves that failed."""
    looks: int = 0
    """How many rounds were planned."""
    stuck: tuple[str, ...] = ()
    """The groups whose targets were claimed without a task in the last round."""


@dataclass(frozen=True, kw_only=True, eq=False)
class LevelProgress(MovesProgress):
    """The progress of `level`."""

    failed: Mapping[str, str] = field(default_factory=dict)
    """Server id -> why its move failed."""
    asked: tuple[str, ...] = ()
    """The servers that were asked to move."""


@dataclass(frozen=True, kw_only=True, eq=False)
class PoolCheckData(TaskData):
    """The data of the task `pool-check`."""

    run: str
    """A random part of its scratch objects' ids."""
    pool_id: str
    image_id: str = ""
    sr: str = ""
    """The uuid of the SR to use; empty for any."""
    avoided_vlans: tuple[int, int] = (0, 0)
    """The range of the tags that projects get."""
    unclean_runs: tuple[str, ...] = ()
    """The runs that may have objects in the pool, this one included."""
    disowned: tuple[Disowned, ...] = ()
    stop: bool = False
    """The operator wants the steps to end. `cancelled` would skip the removal too."""
    step: str = ""
    """What is being done; empty before the first step."""
    step_done: float = 0.0
    findings: tuple[Finding, ...] = ()
