"""An inventory in words, for the command line and the console. Pure, and quick to import."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from scheduler.formats.installer_protocol import Disk, Inventory
    from scheduler.records.infrastructure.machines import NodeSetup


def product_text(inventory: Inventory) -> str:
    return f"{inventory.vendor} {inventory.product}".strip()


def processors_text(inventory: Inventory) -> str:
    return f"{inventory.cpu_count} x {inventory.cpu_model or 'unknown'} ({inventory.architecture})"


def disk_type(disk: Disk) -> str:
    """Return `removable`, `hdd` or `ssd`."""
    if disk.is_removable:
        return "removable"
    return "hdd" if disk.is_rotational else "ssd"


def is_empty(disk: Disk) -> bool:
    """Tell whether overwriting the disk loses nothing."""
    return not (disk.device or disk.is_system) and (disk.is_spare or not disk.contents)


def contents_text(disk: Disk) -> str:
    """Say in a few words what a disk holds."""
    from scheduler.formats.installer_protocol import UNKNOWN_DEVICE

    if disk.device == UNKNOWN_DEVICE:
        return "unreadable, may hold a Ringstead device"
    ours = []
    if disk.device:
        ours.append(f"Ringstead device {disk.device}")
    if disk.is_system:
        ours.append("a node's system")
    if disk.is_spare and not ours:  # not "empty": a node's inventory is from before its first boot
        return "formatted for a node's data"
    return ", ".join(ours or disk.contents) or "empty"


def disk_uses(setup: NodeSetup) -> dict[str, str]:
    """Say what a join does to each disk that it uses, by serial number."""
    return {
        **dict.fromkeys(setup.kept_disks, "kept"),
        **dict.fromkeys(setup.data_disks, "data (erased)"),
        setup.system_disk: "system (erased)",
    }
