"""How much more can be stored: until the first disk is full, not the sum of what is free. Pure.

Hashing gives each device its share of the ring's partitions, whatever room it has. So the disk that is smallest beside its
share fills first; from then on its data goes to stand-ins, and copies no longer lie where the ring wants them.

The same holds for each layout of bodies, with placement groups in the place of partitions. Layouts compete for the same
disks, so each figure is the room if all new data had that layout.

Devices that share a file system share its room. Which do is known of this machine. Of others it is taken from their figures:
two devices of a node that report the same size and, but for what was written between two answers, the same free space.
Separate disks that are alike and empty look the same, so the result is a lower bound then (`at_least`).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from proxy.monitoring.health.availability import DeviceState
from ring.layout_plan import home_ids
from ring.layouts import Layout
from ring.ring import NO_DEVICE, Ring
from ring.topology import Device
from storage_node.device.settings import DeviceSettings

ALIKE_BYTES: Final = 16 * 1024**2
"""Free space of one file system, asked twice within seconds, differs by less."""


@dataclass(frozen=True, slots=True)
class Room:
    """What still fits, in bytes that clients write: their copies or parity are counted in."""

    size_bytes: int
    first_full: Device
    """The device that is full first."""
    at_least: bool
    """It may be more: some devices look as if they shared a disk, and perhaps do not."""


def room_of(ring: Ring, devices: Mapping[int, DeviceState]) -> Room | None:
    """What the ring's devices still take; None where none of them tells how much is free.

    What belongs to devices that are down or fenced is counted as written to the others, as it is.
    """
    counts = np.bincount(ring.table[ring.table != NO_DEVICE], minlength=len(ring.devices))
    return _room(ring, devices, counts, ring.part_count)


def layout_room(ring: Ring, devices: Mapping[int, DeviceState], layout: Layout) -> Room | None:
    """Return the room for bodies of one layout, like `room_of`; also None if the ring has too few devices for it."""
    homes = home_ids(ring, layout)
    if homes.shape[1] < layout.width:
        return None
    counts = np.bincount(homes.ravel(), minlength=len(ring.devices))
    return _room(ring, devices, counts, len(homes) * layout.data_count)


def _room(ring: Ring, devices: Mapping[int, DeviceState], counts: NDArray[np.intp], data_count: int) -> Room | None:
    """The room if each device gets its `counts` of equal pieces, and clients' data amounts to `data_count` of them."""
    disks: dict[object, list[Device]] = {}
    guessed: set[object] = set()
    for device in ring.devices:
        state = devices.get(device.id) if device is not None else None
        if device is None or state is None or not state.up or state.fenced or not state.total_bytes:
            continue
        if not counts[device.id]:
            continue
        disk: object = (device.node, state.disk) if state.disk else _disk_like(disks, device, devices)
        if disk in disks and not state.disk:
            guessed.add(disk)
        disks.setdefault(disk, []).append(device)
    if not disks:
        return None
    held = {disk: int(sum(counts[device.id] for device in sharing)) for disk, sharing in disks.items()}
    spread = float(counts.sum()) / sum(held.values())

    def room(disk: object) -> float:
        state = devices[disks[disk][0].id]
        kept_back, _ = DeviceSettings().kept_back_bytes(state.total_bytes)
        free = 0 if state.full else max(0, state.free_bytes - kept_back)
        return free * data_count / (held[disk] * spread)

    fullest = min(disks, key=room)
    return Room(int(room(fullest)), disks[fullest][0], fullest in guessed)


def _disk_like(disks: Mapping[object, list[Device]], device: Device, devices: Mapping[int, DeviceState]) -> object:
    """The disk of a device of the same node that reports the same figures, or one of its own."""
    state = devices[device.id]
    for disk, (first, *_) in disks.items():
        known = devices[first.id]
        alike = known.total_bytes == state.total_bytes and abs(known.free_bytes - state.free_bytes) < ALIKE_BYTES
        if alike and first.node == device.node and not known.disk:
            return disk
    return device.id
