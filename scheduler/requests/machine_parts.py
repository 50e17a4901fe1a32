"""Requests that only Ironic's API sends: a machine's entry as a whole, its ports and VIF, and chassis.

An `edit` is pure and runs in the transaction, so that no concurrent change is lost. With `exist_ok`, a repeat with the same
`id` is answered. Otherwise it is refused, as Ironic's clients expect.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import field
from typing import TYPE_CHECKING, Any

from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.records.infrastructure.machines import ChassisRecord, MachinePortRecord


class CreateMachineEntry(Request[str], action="machine.entry-create"):
    """Enrol a machine, and answer with its id. `entry` is as in `scheduler.service.machine.entries`; no login is tried."""

    entry: Mapping[str, Any] = field(hash=False, repr=False)
    is_available: bool = False
    id: str = ""
    exist_ok: bool = False


class EditMachineEntry(Request[None], action="machine.entry-set"):
    """Change a machine's entry. `edit` gets the entry, and returns the fields that change."""

    name: str
    edit: Callable[[dict[str, Any]], Mapping[str, Any]]


class ListMachinePorts(Request["tuple[MachinePortRecord, ...]"], action="machine-port.list"):
    """List the ports of machines, the oldest first: all, those of one machine, or the one of this id."""

    machine_id: str = ""
    id: str = ""


class CreateMachinePort(Request["MachinePortRecord"], action="machine-port.create"):
    machine: str
    mac: str
    attributes: Mapping[str, Any] = field(default_factory=dict, hash=False)
    id: str = ""
    exist_ok: bool = False


class EditMachinePort(Request["MachinePortRecord"], action="machine-port.set"):
    """Change a machine's port. `edit` may change its machine, its MAC and its attributes."""

    name: str
    edit: Callable[[MachinePortRecord], MachinePortRecord]


class DeleteMachinePort(Request[None], action="machine-port.delete"):
    name: str


class AttachMachineVif(Request[None], action="machine.vif-attach"):
    """Choose the network port whose addresses the machine gets when it is deployed. A machine has one at most."""

    name: str
    port: str
    machine_port_id: str = ""


class DetachMachineVif(Request[None], action="machine.vif-detach"):
    """Detach a machine's VIF; without `port`, whichever it has. A deployed system keeps its addresses."""

    name: str
    port: str = ""


class ListChassis(Request["tuple[ChassisRecord, ...]"], action="chassis.list"):
    """List all chassis, the oldest first, or the one of this id."""

    id: str = ""


class CreateChassis(Request["ChassisRecord"], action="chassis.create"):
    attributes: Mapping[str, Any] = field(hash=False)
    id: str = ""
    exist_ok: bool = False


class EditChassis(Request["ChassisRecord"], action="chassis.set"):
    """Change a chassis. `edit` gets the attributes, and returns those that change."""

    name: str
    edit: Callable[[dict[str, Any]], Mapping[str, Any]]


class DeleteChassis(Request[None], action="chassis.delete"):
    """Delete a chassis. It must have no machines."""

    name: str
