"""When a body is safe enough for its record to be written. Pure."""

from __future__ import annotations

from collections.abc import Collection

from proxy.store.policies.policy import StoragePolicy
from ring.layouts import left_without_a_zone
from ring.topology import Device


def is_safe(policy: StoragePolicy, holders: Collection[Device]) -> bool:
    """Whether different fragments on these distinct devices survive the loss of any one zone.

    Where the operator has given that up, they must survive the loss of any one device, if the layout has parity at all.
    """
    layout = policy.layout
    if policy.zone_safe:
        return left_without_a_zone(holders) >= layout.data_count
    return len(holders) >= min(layout.width, layout.data_count + 1)
