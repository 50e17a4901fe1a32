"""The data of tasks on physical machines."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from scheduler.records.infrastructure.machines import MachineState, NodeSetup
from scheduler.records.mapping.json_fields import JsonFields
from scheduler.records.types import TaskData


@dataclass(frozen=True, kw_only=True, eq=False)
class Earlier(JsonFields):
    """The machine before the task. It is so again after a task that has written nothing."""

    state: MachineState = MachineState.ENROLLED
    disks: tuple[str, ...] = ()
    image_id: str = ""
    setup: NodeSetup = field(default_factory=NodeSetup)


@dataclass(frozen=True, kw_only=True, eq=False)
class MachineData(TaskData):
    """The data of all kinds. Each uses the fields of its request."""

    nonce: str = ""
    """Tells the task from all others, also from one that gets its number after a restore."""
    earlier_mark: str = ""
    """The machine's mark when the task was submitted; see `scheduler.metal.tasks.marks`."""
    is_outdated: bool = False
    """It has failed because the machine's mark belongs to other work: the task is from a restored database."""
    key: str = ""
    """The installer that it works with, once that is known."""
    earlier_calls: Mapping[str, int] = field(default_factory=dict)
    """The `call_count` of each installer that was known when the machine's power was off."""
    has_bmc: bool = False
    boot_device: str = ""
    """What its BMC was told to start the installer from."""
    earlier_served: int | None = None
    """`MachineServices.served_count` for the machine before that."""
    sighting: str = ""
    """What is seen of a machine that is silent for long, and what to try."""
    disk_refusal: str = ""
    """Why its BMC did not make it boot from its disk."""
    ends_as: str = ""
    fails_as: str = ""
    """The machine's state afterwards."""
    earlier: Earlier = field(default_factory=Earlier)
    erase_devices: tuple[str, ...] = ()
    disks: tuple[str, ...] = ()
    empty_disks: tuple[str, ...] = ()
    """Those of `disks` that the operator has seen as empty."""
    is_quick: bool = False
    image: str = ""
    drives: str = ""
    """Sealed; see `scheduler.metal.config_drive`."""
    setup: NodeSetup | None = None
    node: str = ""
    """The node that the machine was before a join, and then the one that it has become."""


@dataclass(frozen=True, kw_only=True, eq=False)
class CheckData(MachineData):
    """The data of `machine check`. Its results are in the machine's record."""

    ways: tuple[str, ...] = ()
    """How the installer is started: `network`, `media`, or both."""
    boot_s_max: float = 0.0
    may_restart: bool = False
    """The operator lets it cut the power of a system that runs."""
    is_known: bool = False
    """The machine has a MAC or UUID, by which its requests from the network are recognized."""
    had_installer: bool = False
    was_on: bool = False
    earlier_device: str = ""
    was_persistent: bool = False
    """These four are the machine before the check."""
    has_taken_power: bool = False
    """It has been off, so whatever runs on it was started by the check, and its boot device may be changed."""
    may_have_media: bool = False
