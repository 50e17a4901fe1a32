"""A device's class, and devices that hold only bodies. Both are kept in its `meta`, so the ring's format is unchanged.

A *bodies-only* device has weight 0 in the ring, so it gets no partitions, and its weight as `body_weight`. Operators see
and set one weight either way. A drained one keeps the item with the value 0, so that a new weight puts no records on it.

Invariant: pure.
"""

from __future__ import annotations

from dataclasses import replace

from ring.layouts import BODY_WEIGHT_KEY, CLASS_KEY, DEVICE_CLASSES, body_weight
from ring.topology import Device, TopologyError, check_weight


def device_class(device: Device) -> str:
    """`ssd`, `hdd`, or empty. Any other text in the metadata counts as no class."""
    found = device.meta.get(CLASS_KEY, "")
    return found if found in DEVICE_CLASSES else ""


def is_bodies_only(device: Device) -> bool:
    """Whether records and listings are kept off it."""
    return device.weight == 0 and BODY_WEIGHT_KEY in device.meta


def weight_of(device: Device) -> float:
    """The weight that its operator gave it. With 0 it is to hold nothing."""
    return device.weight or body_weight(device)


def class_text(device: Device) -> str:
    """Such as `hdd, bodies only`; empty for a plain device."""
    role = "bodies only" if is_bodies_only(device) else ""
    return ", ".join(filter(None, (device_class(device), role)))


def with_weight(device: Device, weight: float) -> Device:
    """Return the device with another weight for what it holds. 0 drains it of records and bodies. Raises TopologyError."""
    if is_bodies_only(device):
        return _with_item(device, BODY_WEIGHT_KEY, repr(float(check_weight(weight))))
    return replace(device if weight else _with_item(device, BODY_WEIGHT_KEY, ""), weight=weight)


def with_class(device: Device, name: str | None = None, *, bodies_only: bool | None = None) -> Device:
    """Return the device with another class (empty for none) or role, and the same weight.

    None changes nothing. Raises TopologyError.
    """
    if device.kind != "disk" and (name or bodies_only):
        raise TopologyError(f"{device} is not a disk, and only disks have a class")
    if name is not None and name not in DEVICE_CLASSES:
        raise TopologyError(f"the device class {name!r} is neither ssd nor hdd")
    if name is not None:
        device = _with_item(device, CLASS_KEY, name)
    if bodies_only is None or bodies_only == is_bodies_only(device):
        return device
    weight = float(weight_of(device))
    marked = _with_item(device, BODY_WEIGHT_KEY, repr(weight) if bodies_only else "")
    return replace(marked, weight=0.0 if bodies_only else weight)


def _with_item(device: Device, key: str, value: str) -> Device:
    others = {name: text for name, text in device.meta.items() if name != key}
    return replace(device, meta={**others, key: value} if value else others)
