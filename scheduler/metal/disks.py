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
from scheduler.tasks.machine_services import ClusterNode
from scheduler.transactions.operations import WrongStateForThis


def gigabytes(size_bytes: int) -> str:
    """Write a size in decimal GB, as a disk's label does, or in MB if it is smaller."""
    if size_bytes >= 1e9:
        return f"{size_bytes / 1e9:,.1f} GB"
    return f"{size_bytes / 1e6:.0f} MB"


def find_disk(inventory: Inventory, serial: str) -> Disk:
    """Return the disk with this serial number. Raises RequestError if there is none, or more than one."""
    found = [disk for disk in inventory.disks if serial and disk.serial == serial]
    if len(found) > 1:
        raise RequestError(f"{len(found)} disks have the serial number {serial}, so none of them can be written")
    if not found:
        serials = [disk.serial for disk in inventory.disks if disk.serial]
        known = ", ".join(serials) or "no disk with a serial number"
        raise RequestError(
            f"the machine has no disk with the serial number {short(serial)!r}; it has {short(known, 300)}"
        )
    return found[0]


def has_device_of(disk: Disk, node: ClusterNode) -> bool:
    """Tell whether the disk holds one of the node's Ringstead devices."""
    return any(name in node.devices for name in disk.device.split(","))


def seen_as_empty(machine: MachineRecord, serials: Collection[str]) -> tuple[str, ...]:
    """Return those of `serials` whose disks were empty in the machine's last inventory.

    A disk that we have written since, perhaps half, is left out: it is not expected to be empty.
    """
    written = Consent.of(machine, (), ()).own_disks
    unwritten = set(serials) - set(written)
    inventory = machine.hardware.inventory or Inventory()
    return tuple(disk.serial for disk in inventory.disks if disk.serial in unwritten and is_empty(disk))


def check_still_empty(inventory: Inventory, serials: Collection[str]) -> None:
    """Raise WrongStateForThis if one of these disks, which were empty at the last inspection, now holds data.

    Devices and the systems of nodes are left to `Consent`.
    """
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

    nodes: Sequence[ClusterNode]
    erase_devices: Collection[str] = ()
    own_system: str = ""
    own_disks: Collection[str] = ()
    leaving: str = ""
    own_node: str = ""
    data_disks: Collection[str] = ()

    def approve(self, inventory: Inventory, serial: str, bytes_min: int = 0) -> Approval:
        """Check that a disk may be overwritten, and return the approval that the installer needs for it.

        Raises RequestError if it is not found or too small, and WrongStateForThis if it holds something protected.
        """
        disk = find_disk(inventory, serial)
        if disk.size_bytes < bytes_min:
            sizes = f"{gigabytes(disk.size_bytes)}, and {gigabytes(bytes_min)} are needed"
            raise RequestError(f"disk {serial} is too small: it has {sizes}; choose another disk")
        hides_own_system = disk.device == UNKNOWN_DEVICE and serial in self.own_disks
        if disk.device and not hides_own_system and not self.is_unused(disk):
            self._check_device(disk)
        if disk.is_system and serial != self.own_system:
            self._require_named(disk, "holds the system of a Ringstead node")
        return Approval(serial, disk.device, disk.is_system)

    @classmethod
    def of(cls, machine: MachineRecord, nodes: Sequence[ClusterNode], erase_devices: Collection[str]) -> Consent:
        """Make the consent for a machine, from its record and the operator's `--erase-device` options.

        A node's data disks are not among `own_disks`: one that cannot be read probably has its device.
        """
        setup = machine.setup
        own_disks = {*machine.disks} - {*setup.data_disks, *setup.kept_disks}
        return cls(nodes, erase_devices, setup.system_disk, own_disks, data_disks=setup.data_disks)

    def is_unused(self, disk: Disk) -> bool:
        """Tell whether the disk's device was made by an unfinished join of this machine, and so holds nothing.

        The name is not enough for that: another cluster's device can have the same.
        """
        unused = (node for node in self.nodes if node.name == self.own_node and not node.is_in_ring)
        return disk.serial in self.data_disks and any(disk.device in node.devices for node in unused)

    def check_others_up(self, serial: str) -> None:
        """Raise WrongStateForThis if another node of the ring is down. Call it before the disk `serial` loses a device."""
        for node in self._staying():
            if not node.is_up and node.name != self.own_node:
                advice = "bring that back, or use another disk"
                raise WrongStateForThis(
                    f"disk {serial} may have the last copy of some data while {node.name} is down; {advice}"
                )

    def _staying(self) -> list[ClusterNode]:
        """Return the nodes of the ring, without the one that this machine replaces."""
        return [node for node in self.nodes if node.is_in_ring and node.name != self.leaving]

    def _check_device(self, disk: Disk) -> None:
        """Raise WrongStateForThis unless the disk's device may be destroyed.

        For that the ring must not need it, the operator must have named the disk again, and all other nodes must be up.
        """
        for node in self._staying():
            if has_device_of(disk, node):
                raise WrongStateForThis(
                    f"disk {disk.serial} holds the device {disk.device} of node {node.name}, which the ring needs; "
                    "drain it, and let it leave first"
                )
        if disk.device == UNKNOWN_DEVICE:
            self._require_named(disk, "may hold a Ringstead device")
        else:
            self._require_named(disk, f"holds the Ringstead device {disk.device}")
        self.check_others_up(disk.serial)

    def _require_named(self, disk: Disk, what: str) -> None:
        """Raise WrongStateForThis unless `--erase-device` names the disk. `what` says in the message what it holds."""
        if disk.serial not in self.erase_devices:
            raise WrongStateForThis(f"disk {disk.serial} {what}; to destroy that, add --erase-device {disk.serial}")
