"""Devices and failure domains as operators call them: `192.0.2.11/sdb`, `192.0.2.11`, `z2`. Pure.

Every machine has an `sdb`, so a device is named with its node, unless there is only one node. A set of devices is named by
the largest domain that it fills, since that is what went away: a zone of several machines, a machine, a device.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from ring.topology import Device

SHOWN_MAX: Final = 4
"""More names than this are counted."""


class Names:
    """The names of these devices and of the domains that they stand in."""

    def __init__(self, devices: Iterable[Device]) -> None:
        self._devices = sorted(devices, key=lambda device: (device.region, device.zone, device.node, device.id))
        self._one_region = len({device.region for device in self._devices}) == 1
        self._one_node = len({device.node for device in self._devices}) == 1

    def device(self, device: Device) -> str:
        return device.name if self._one_node else f"{device.node}/{device.name}"

    def zone(self, device: Device) -> str:
        return f"z{device.zone}" if self._one_region else f"r{device.region}z{device.zone}"

    def domains(self, ids: Collection[int]) -> dict[str, list[int]]:
        """Group these devices by the domains that can fail or be stopped as a whole: zones, or nodes where there is one
        zone.
        """
        for name in (self.zone, lambda device: device.node, self.device):
            found: dict[str, list[int]] = {}
            for device in self._devices:
                found.setdefault(name(device), []).append(device.id)
            if len(found) > 1:
                break
        kept = {name: [number for number in numbers if number in ids] for name, numbers in found.items()}
        return {name: numbers for name, numbers in kept.items() if numbers}

    def largest(self, ids: Collection[int]) -> dict[str, list[int]]:
        """Group these devices, each under the largest domain of which all devices are among them."""
        found: dict[str, list[int]] = {}
        for device in self._devices:
            if device.id in ids:
                found.setdefault(self._largest(device, ids), []).append(device.id)
        return found

    def _largest(self, device: Device, ids: Collection[int]) -> str:
        zone = [one for one in self._devices if (one.region, one.zone) == (device.region, device.zone)]
        nodes = {one.node for one in zone}
        if (self._one_node or len(nodes) > 1) and len(zone) > 1 and all(one.id in ids for one in zone):
            return self.zone(device)
        if not self._one_node and all(one.id in ids for one in self._devices if one.node == device.node):
            return device.node
        return self.device(device)


def listed(names: Sequence[str], word: str) -> str:
    """`a`, `a or b`, `a, b, c or 5 more`."""
    shown = list(names[:SHOWN_MAX])
    if len(names) > SHOWN_MAX:
        shown[SHOWN_MAX - 1 :] = [f"{len(names) - SHOWN_MAX + 1} more"]
    return f" {word} ".join(filter(None, (", ".join(shown[:-1]), shown[-1]))) if shown else ""
