"""Whether a disk may be overwritten. Pure.

This is asked three times: of the last inventory when the request comes, of a fresh one when the order is given, and by the
installer, which reads the disk again just before it writes.

Invariants:
- A disk is found only by a serial number that no other disk of the machine has.
- A device, or the system of a node, is overwritten only if the operator has named that disk a second time.
- A device that the ring needs is never overwritten.
- A disk that was approved as empty is overwritten only if it still is.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.formats.installer_protocol import UNKNOWN_DEVICE, Approval, Disk, Inventory
from scheduler.metal.words import contents_text, is_empty
from scheduler.records.infrastructure.machines import MachineRecord
from scheduler.tasks.machine_site import SiteNode
from scheduler.transactions.operations import WrongStateForThis


def gigabytes(size_bytes: int) -> str:
    """As a disk's label counts."""
    return f"{size_bytes / 1e9:,.1f} GB" if size_bytes >= 1e9 else f"{size_bytes / 1e6:.0f} MB"


def find_disk(inventory: Inventory, serial: str) -> Disk:
    """Raises RequestError."""
    found = [disk for disk in inventory.disks if serial and disk.serial == serial]
    if len(found) > 1:
        raise RequestError(f"{len(found)} disks have the serial number {serial}, so none of them can be written")
    if not found:
        known = ", ".join(disk.serial for disk in inventory.disks if disk.serial) or "no disk with a serial number"
        raise RequestError(
            f"the machine has no disk with the serial number {short(serial)!r}; it has {short(known, 300)}"
        )
    return found[0]


def has_device_of(disk: Disk, node: SiteNode) -> bool:
    return any(name in node.devices for name in disk.device.split(","))


def seen_as_empty(machine: MachineRecord, serials: Collection[str]) -> tuple[str, ...]:
    """By the last inventory. What we have written since, perhaps half, is not expected to be empty."""
    wanted = {*serials} - {*Consent.of(machine, (), ()).own_disks}
    disks = (machine.hardware.inventory or Inventory()).disks
    return tuple(disk.serial for disk in disks if disk.serial in wanted and is_empty(disk))


def check_still_empty(inventory: Inventory, serials: Collection[str]) -> None:
    """Devices and the systems of nodes are left to `Consent`. Raises WrongStateForThis."""
    for disk in inventory.disks:
        if disk.serial in serials and not (is_empty(disk) or disk.device or disk.is_system):
            raise WrongStateForThis(
                f"disk {disk.serial} was empty at the last inspection, and now holds {short(contents_text(disk), 100)}; "
                "repeat the command to see that, and to decide again"
            )


@dataclass(frozen=True)
class Consent:
    """What the operator has allowed beyond naming a disk.

    erase_devices   the disks that may lose a device or a node's system
    own_system      the disk on which we have installed a node's system before
    own_disks       the disks that we have written. Their users may have added LVM or encryption, which hides what is inside
    leaving         the node that this machine replaces
    own_node        the node that this machine is. Its devices hold nothing until a ring has them
    data_disks      the disks that we have formatted for that node
    """

    nodes: Sequence[SiteNode]
    erase_devices: Collection[str] = ()
    own_system: str = ""
    own_disks: Collection[str] = ()
    leaving: str = ""
    own_node: str = ""
    data_disks: Collection[str] = ()

    def approve(self, inventory: Inventory, serial: str, bytes_min: int = 0) -> Approval:
        """Raises RequestError and WrongStateForThis."""
        disk = find_disk(inventory, serial)
        if disk.size_bytes < bytes_min:
            sizes = f"{gigabytes(disk.size_bytes)}, and {gigabytes(bytes_min)} are needed"
            raise RequestError(f"disk {serial} is too small: it has {sizes}; choose another disk")
        is_known = disk.device == UNKNOWN_DEVICE and serial in self.own_disks
        if disk.device and not is_known and not self.is_unused(disk):
            self._check_device(disk)
        if disk.is_system and serial != self.own_system:
            self._require_named(disk, "holds the system of a Ringstead node")
        return Approval(serial, disk.device, disk.is_system)

    @classmethod
    def of(cls, machine: MachineRecord, nodes: Sequence[SiteNode], erase_devices: Collection[str]) -> Consent:
        """A node's data disks are not among `own_disks`: one that cannot be read probably has its device."""
        setup = machine.setup
        own_disks = {*machine.disks} - {*setup.data_disks, *setup.kept_disks}
        return cls(nodes, erase_devices, setup.system_disk, own_disks, data_disks=setup.data_disks)

    def is_unused(self, disk: Disk) -> bool:
        """Whether its device was made by an unfinished join of this machine. Another cluster's can have the same name."""
        unused = (node for node in self.nodes if node.name == self.own_node and not node.is_in_ring)
        return disk.serial in self.data_disks and any(disk.device in node.devices for node in unused)

    def check_others_up(self, serial: str) -> None:
        """Before a disk loses a device. Raises WrongStateForThis."""
        if down := [node.name for node in self._staying() if not node.is_up and node.name != self.own_node]:
            advice = "bring that back, or use another disk"
            raise WrongStateForThis(
                f"disk {serial} may have the last copy of some data while {down[0]} is down; {advice}"
            )

    def _staying(self) -> list[SiteNode]:
        return [node for node in self.nodes if node.is_in_ring and node.name != self.leaving]

    def _check_device(self, disk: Disk) -> None:
        for node in self._staying():
            if has_device_of(disk, node):
                raise WrongStateForThis(
                    f"disk {disk.serial} holds the device {disk.device} of node {node.name}, which the ring needs; "
                    "drain it, and let it leave first"
                )
        is_known = disk.device != UNKNOWN_DEVICE
        self._require_named(
            disk, f"holds the Ringstead device {disk.device}" if is_known else "may hold a Ringstead device"
        )
        self.check_others_up(disk.serial)

    def _require_named(self, disk: Disk, what: str) -> None:
        if disk.serial not in self.erase_devices:
            raise WrongStateForThis(f"disk {disk.serial} {what}; to destroy that, add --erase-device {disk.serial}")
