"""Answers about physical machines."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.formats.installer_protocol import Inventory
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.machines import MachineRecord, NodeSetup


@dataclass(frozen=True)
class MachineWork:
    """A machine's open task.

    step         for people, such as "writing the image"
    is_waiting   for the installer to call or to work, not for the controller
    prompt       what the operator must do now, such as pressing the power button
    held         why it waits for `task run` or `task drop`
    failures     the steps of a check that have failed so far
    """

    task_id: int
    step: str
    is_waiting: bool = False
    prompt: str = ""
    done_bytes: int = 0
    total_bytes: int = 0
    held: str = ""
    failures: tuple[str, ...] = ()


@dataclass(frozen=True)
class MachineDetails:
    """A machine as clients see it. `record.log` is empty; `ShowMachineLog` has it.

    key           of the installer that runs on it now; empty if none or several claim to
    is_approved   that installer is known to run on this machine: its BMC has started it, or the operator has named its key
    """

    record: MachineRecord
    bmc: BmcRecord | None = None
    macs: tuple[str, ...] = ()
    image: str = ""
    key: str = ""
    is_approved: bool = False
    work: MachineWork | None = None


@dataclass(frozen=True)
class Newcomer:
    """A running installer that belongs to no machine yet."""

    key: str
    inventory: Inventory
    since_s: float


@dataclass(frozen=True)
class JoinPlan:
    """What `JoinMachine` would do.

    key           of the running installer; empty if the BMC will start one
    is_approved   as in `MachineDetails`; also if the BMC will start it
    """

    machine: str
    setup: NodeSetup
    inventory: Inventory
    key: str = ""
    is_approved: bool = False
    warnings: tuple[str, ...] = ()
