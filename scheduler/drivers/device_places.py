"""Where a guest finds its disks and NICs, in the words of OpenStack's device metadata. Pure."""

from __future__ import annotations

from collections.abc import Collection

from scheduler.drivers.hypervisor import VmFacts
from scheduler.drivers.traits import place_by_name


def places_in(vm: VmFacts, keys: Collection[str]) -> dict[str, list[str]]:
    """Return the bus, address and path of those of these devices that the VM has. What the pool does not say is empty."""
    disks = {disk.disk_id: place_by_name(disk.device or disk.next_device) for disk in vm.disks}
    bus = max((bus for bus, _, _ in disks.values()), default="")
    found = {mac: [bus, "", ""] for mac, _ in vm.cards} | disks | {key: ["pci", at, ""] for key, at in vm.pci_addresses}
    return {key: place for key, place in found.items() if key in keys}
