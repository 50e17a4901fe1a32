"""Requests about physical machines. Disks are named by their serial numbers.

A request that starts a task is answered at once. The task has ended when `MachineDetails.work` is None; if it has failed,
the record has a `fault`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING, Any, Final

from scheduler.requests.base import AnswerJson, Request

if TYPE_CHECKING:
    from scheduler.answers.as_json.machines import MachineJson, NewcomerJson
    from scheduler.answers.machines import JoinPlan, MachineDetails, Newcomer
    from scheduler.records.infrastructure.machines import NodeSetup

BOOT_MINUTES_MAX: Final = 20
"""An installation waits no longer."""


class AddMachine(Request["MachineDetails"], action="machine.create"):
    """Enrol a machine. Nothing is switched or written. An empty name means the id.

    bmc, user, password, verify   as in `SetHostBmc`; the login is tried
    driver   by default that of the BMC's protocol, or `manual-management`
    macs     by which its installer is recognized, if its BMC does not tell
    key      approves this running installer, whose inventory the machine gets
    node     the node that it is already; found by itself if that host has this BMC
    """

    name: str
    bmc: str = ""
    user: str = ""
    password: str = field(default="", repr=False)
    verify: str = ""
    driver: str = ""
    boot_from: str = ""
    macs: tuple[str, ...] = ()
    key: str = ""
    node: str = ""
    id: str = ""


class SetMachine(Request["MachineDetails"], action="machine.set"):
    """Change what is not None. An empty `bmc` removes the BMC. `macs` are added. `key` is as in `AddMachine`."""

    name: str
    new_name: str | None = None
    bmc: str | None = None
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    verify: str | None = None
    boot_from: str | None = None
    macs: tuple[str, ...] = ()
    key: str | None = None
    node: str | None = None
    is_protected: bool | None = None
    in_maintenance: bool | None = None


class ListMachines(Request["tuple[MachineDetails, ...]", AnswerJson["list[MachineJson]"]], action="machine.list"):
    """List all enrolled machines."""


class ListNewcomers(Request["tuple[Newcomer, ...]", AnswerJson["list[NewcomerJson]"]], action="machine.newcomer-list"):
    """List the running installers that belong to no machine yet."""


class ShowMachine(Request["MachineDetails"], action="machine.show"):
    name: str


class ShowMachineLog(Request[str, AnswerJson[str]], action="machine.log-show"):
    """Read the log of a machine's running installer, or else that of its last task."""

    name: str


class DeleteMachine(Request[None], action="machine.delete"):
    """Forget a machine. Its disks and its power stay as they are. A deployed machine or a node needs `force`."""

    name: str
    force: bool = False


class PowerMachine(Request["MachineDetails"], action="machine.power"):
    """Switch a machine's power, or only read it. It is answered when the BMC confirms it.

    `change` is `on`, `off`, `cycle`, `shutdown`, or empty to ask the BMC. A node is switched off only if it may stop, or
    with `force`. Without a BMC the error says which button to press.
    """

    name: str
    change: str = ""
    force: bool = False


class ShowBootDevice(Request["tuple[str, bool]", AnswerJson["list[str | bool]"]], action="machine.boot-device-show"):
    """Ask a machine's BMC for its boot device, which is empty if none is set, and whether it holds for later boots too."""

    name: str


class SetBootDevice(Request[None], action="machine.set-boot-device"):
    """Tell a machine's BMC what to boot from. `device` is `pxe`, `disk`, `cdrom` or `bios`."""

    name: str
    device: str
    is_persistent: bool = False


class ManageMachine(Request["MachineDetails"], action="machine.manage"):
    """Ironic's `manage`, or with `provide` its `provide`. Only the state changes."""

    name: str
    provide: bool = False


class InspectMachine(Request["MachineDetails"], action="machine.inspect"):
    """Start the installer, unless an approved one runs, and record its inventory. The installer keeps running.

    restart   start it anew in any case. Without this, a machine that may run a system of its own is refused
    provide   end as `available` instead of `manageable`
    replaces  the node that it is to replace afterwards. This is only checked, so that a typo costs no boot
    """

    name: str
    restart: bool = False
    provide: bool = True
    replaces: str = ""


class CheckMachine(Request["MachineDetails"], action="machine.check"):
    """Try the power, boot devices, virtual media and the installer's call of an unused machine. No disk is written.

    The results are in the record's `hardware.check`.

    restart        cut its power even if it may run a system of its own
    boot_from      `network` or `media` to try only that way
    boot_minutes   how long each boot may take
    """

    name: str
    restart: bool = False
    boot_from: str = ""
    boot_minutes: int = 10


class DeployMachine(Request["MachineDetails"], action="machine.deploy"):
    """Write an image to a disk, and boot it. The task waits for an image that is still being imported.

    project         where `image` and `port` are looked for. Without it, an image's name means one that the caller's
                    project can use
    port            a port whose addresses the config drive gives to the machine; without one it uses DHCP
    network_data    OpenStack's `network_data.json`, instead of that
    config_drive    a finished file system, instead of ours
    erase_devices   as in `PlanJoin`
    rebuild         it may be deployed already
    """

    name: str
    image: str
    disk: str
    project: str = ""
    ssh_keys: tuple[str, ...] = ()
    user_data: bytes = field(default=b"", repr=False)
    hostname: str = ""
    port: str = ""
    network_data: Mapping[str, Any] = field(default_factory=dict, hash=False)
    config_drive: bytes = field(default=b"", repr=False)
    erase_devices: tuple[str, ...] = ()
    rebuild: bool = False


class UndeployMachine(Request["MachineDetails"], action="machine.undeploy"):
    """Erase the disks in `MachineRecord.disks` and those named here, and switch it off. It is then `available`.

    is_quick   erase only the signatures
    provide    False: end as `manageable`
    """

    name: str
    disks: tuple[str, ...] = ()
    is_quick: bool = False
    erase_devices: tuple[str, ...] = ()
    provide: bool = True


class PlanJoin(Request["JoinPlan"], action="machine.plan-join", reads=True):
    """Complete what is wanted with defaults, and check it. The machine must have been inspected.

    A machine that is a node is reinstalled, and keeps its data disks.

    data_disks      None: every empty disk
    erase_devices   disks that may be overwritten although they hold a device or a node's system. The ring must not need it
    """

    name: str
    zone: str = ""
    is_host: bool | None = None
    address: str = ""
    gateway: str | None = None
    dns: tuple[str, ...] = ()
    mac: str = ""
    bridge: str = ""
    system_disk: str = ""
    data_disks: tuple[str, ...] | None = None
    ssh_keys: tuple[str, ...] = ()
    replaces: str = ""
    erase_devices: tuple[str, ...] = ()


class JoinMachine(Request["MachineDetails"], action="machine.join"):
    """Carry out the `setup` and `key` of a plan. This approves both: only that installer gets the join token."""

    name: str
    setup: NodeSetup
    key: str = ""
    erase_devices: tuple[str, ...] = ()


class AbortMachine(Request["MachineDetails"], action="machine.abort"):
    """Stop its task, which then fails. A check first restores what it has changed."""

    name: str


class ChooseBoot(Request[bool], action="machine.choose-boot", reads=True):
    """Ask whether a machine that boots from the network gets the installer. Otherwise it goes on to its disk."""

    mac: str = ""
    uuid: str = ""


class InstallerCall(Request[str], action="machine.call"):
    """A `scheduler.formats.installer_protocol.Call`, answered with a `Reply`. Both are JSON. A boot server passes it on."""

    call: str = field(repr=False)
