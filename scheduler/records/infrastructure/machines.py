"""Records of physical machines, and of the installers that run on them; see docs/decisions/orders-name-one-boot.md.

A machine's BMC is a `BmcRecord` under the machine's id.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any, Final

from scheduler.formats.installer_protocol import Caller, Inventory, Report
from scheduler.records.mapping.json_fields import JsonFields

FAKE_DRIVER: Final = "fake-hardware"
"""Ironic's driver for trying clients out: such a machine has no hardware, and each change of its state succeeds at once."""
MANUAL_DRIVER: Final = "manual-management"
DRIVERS: Final = ("redfish", "ipmi", MANUAL_DRIVER, FAKE_DRIVER)


class MachineState(Enum):
    ENROLLED = "enrolled"
    MANAGEABLE = "manageable"
    """Ironic's state between `enroll` and `available`. It differs from AVAILABLE only for Ironic's clients."""
    AVAILABLE = "available"
    INSPECTING = "inspecting"
    INSPECT_FAILED = "inspect failed"
    DEPLOYING = "deploying"
    DEPLOY_FAILED = "deploy failed"
    DEPLOYED = "deployed"
    ERASING = "erasing"
    ERASE_FAILED = "erase failed"
    JOINING = "joining"
    JOIN_FAILED = "join failed"
    NODE = "node"


class CheckResult(Enum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    """It does not apply to this machine, or was not asked for."""
    NOT_TRIED = "not tried"


@dataclass(frozen=True)
class CheckStep:
    name: str
    result: CheckResult
    detail: str = ""


@dataclass(frozen=True, kw_only=True, eq=False)
class Check(JsonFields):
    """The report of a `machine check`, and what requests tell its task.

    is_stopping         the operator has aborted it
    has_asked_network   since its power was last cut, the machine has asked what to boot from the network
    """

    started_s: float = 0.0
    steps: tuple[CheckStep, ...] = ()
    is_stopping: bool = False
    has_asked_network: bool = False


@dataclass(frozen=True, kw_only=True, eq=False)
class Hardware(JsonFields):
    """What its last installer and its last check have found."""

    inventory: Inventory | None = None
    check: Check | None = None


@dataclass(frozen=True, kw_only=True, eq=False)
class NodeSetup(JsonFields):
    """What `machine join` installs. Disks are named by their serial numbers.

    address      with its prefix length
    data_disks   are formatted
    kept_disks   keep their devices
    replaces     the dead node whose place it takes
    reinstalls   the node that it is already
    node_port    that node's; 0 for the default
    is_invited   it has had a join token, so the node at its address may be its own
    """

    zone: str = ""
    is_host: bool = False
    mac: str = ""
    address: str = ""
    gateway: str = ""
    dns: tuple[str, ...] = ()
    bridge: str = ""
    system_disk: str = ""
    data_disks: tuple[str, ...] = ()
    kept_disks: tuple[str, ...] = ()
    ssh_keys: tuple[str, ...] = ()
    replaces: str = ""
    reinstalls: str = ""
    node_port: int = 0
    is_invited: bool = False


@dataclass(frozen=True, slots=True)
class MachineRecord:
    """A machine. One that Ironic's API has created without a name has its id as its name.

    driver         one of DRIVERS
    boot_from      `network` or `media`: how its BMC starts the installer; empty for the network, if that is on
    system_uuid    that of SMBIOS, from its BMC or its installer
    approved_key   the last installer that is known to run on it
    power          `on` or `off`, as last seen; empty if unknown
    image_id       what is deployed, or was being deployed
    disks          the serial numbers of the disks that were written since the last `undeploy`
    node           the name of the node that it is
    setup          of its last `machine join`
    nonces         of the tasks that its mark in the store may name; see `scheduler.metal.tasks.marks`
    written_by     the nonce of the last task that has written to it
    log            the installer's, from the last task
    attributes     what only Ironic's clients set and read
    """

    id: str
    name: str
    state: MachineState
    driver: str
    created_s: float
    updated_s: float = 0.0
    state_changed_s: float = 0.0
    inspected_s: float = 0.0
    fault: str = ""
    boot_from: str = ""
    system_uuid: str = ""
    hardware: Hardware = field(default_factory=Hardware)
    approved_key: str = ""
    power: str = ""
    image_id: str = ""
    disks: tuple[str, ...] = ()
    node: str = ""
    setup: NodeSetup = field(default_factory=NodeSetup)
    is_protected: bool = False
    """Against undeploying and deleting."""
    in_maintenance: bool = False
    """No task starts."""
    nonces: tuple[str, ...] = ()
    written_by: str = ""
    log: str = ""
    attributes: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class MachinePortRecord:
    """A NIC by which a machine is recognized. `mac` is in lower case, with colons."""

    id: str
    machine_id: str
    mac: str
    created_s: float
    updated_s: float = 0.0
    attributes: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True, eq=False)
class InstallerStatus(JsonFields):
    """What its last call said. It is bounded and printable, but anybody on the boot network can have sent it."""

    caller: Caller = Caller.RAMDISK
    boot_id: str = ""
    inventory: Inventory = field(default_factory=Inventory)
    report: Report = field(default_factory=Report)


@dataclass(frozen=True, slots=True)
class InstallerRecord:
    """One boot of the ramdisk. `id` is its key.

    call_count     rises while it calls, so that its silence can be seen without a clock
    sealed_order   what it should work on
    """

    id: str
    status: InstallerStatus
    created_s: float
    seen_s: float
    call_count: int = 0
    order_id: str = ""
    sealed_order: bytes | None = None
    log: str = ""


@dataclass(frozen=True, slots=True)
class ChassisRecord:
    """A group of machines for Ironic's clients. A machine names it in `attributes`."""

    id: str
    created_s: float
    updated_s: float = 0.0
    attributes: Mapping[str, Any] = field(default_factory=dict)
