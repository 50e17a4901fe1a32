"""Whether a ring can hold a layout, and if not, what the operator can do. Pure."""

from __future__ import annotations

import math

from ring.layouts import Groups, Layout, LayoutError, left_without_a_zone
from ring.ring import Ring


def check_layout(ring: Ring, layout: Layout, *, zone_safe: bool) -> None:
    """Check that the ring can place the layout, and with `zone_safe`, so that any one zone may be lost.

    Raises LayoutError.
    """
    records = math.floor(ring.replica_count)
    parity_max = records - 1
    if layout.parity_count > parity_max:
        raise LayoutError(
            f"{layout} would outlive its records: the ring keeps {records} of each, and without its record an "
            f"object is lost; choose at most {parity_max} parity fragments or {records} replicas, or raise the "
            "ring's replica count"
        )
    home = Groups.of(ring).home(layout.groups[0])
    if len(home) < layout.width:
        kind = f"{layout.device_class} devices" if layout.device_class else "devices"
        advice = (
            "set classes with `ringstead node set-class` or `ringstead ring set_class`"
            if layout.device_class
            else "add devices"
        )
        raise LayoutError(
            f"{layout} needs {layout.width} {kind}, and the cluster has {len(home)}; {advice}, or see "
            "`ringstead storage-policy plan`"
        )
    if zone_safe and not survives_a_zone(ring, layout):
        lost = layout.width - left_without_a_zone(home)
        needs = (
            f"it needs {math.ceil(layout.width / layout.parity_count)} zones with enough devices"
            if layout.parity_count
            else "it has no redundancy"
        )
        pieces = "copies" if layout.data_count == 1 else "fragments"
        raise LayoutError(
            f"{layout} would not survive the loss of a zone: one zone would hold {lost} of {layout.width} {pieces}, and "
            f"{needs}; see `ringstead storage-policy plan`, or insist with --force"
        )


def survives_a_zone(ring: Ring, layout: Layout) -> bool:
    """Whether any one zone may be lost. One group tells: all fill the zones equally, and differ only in which get more."""
    return left_without_a_zone(Groups.of(ring).home(layout.groups[0])) >= layout.data_count


def shortcoming(ring: Ring, layout: Layout, *, zone_safe: bool) -> str:
    """What a ring lacks for the layout of a policy that exists already; empty if nothing."""
    home = Groups.of(ring).home(layout.groups[0])
    if len(home) < layout.width:
        return f"needs {layout.width} devices and has {len(home)}"
    if zone_safe and left_without_a_zone(home) < layout.data_count:
        return "does not survive the loss of a zone"
    return ""
