"""Advice about storage policies, in the words that the command line and the web console share."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import trio

from proxy.store.model import Unavailable
from proxy.store.policies.policy import StoragePolicy
from proxy.store.replicas.cluster import Cluster
from proxy.store.storage_classes.policy_table import PolicyTable
from proxy.store.store import ObjectStore
from ring.device_classes import device_class
from ring.layout_checks import shortcoming
from ring.layout_plan import Assessment, LayoutPlan, plan_layouts
from ring.layouts import Layout, body_weight
from ring.ring import Ring
from storage_node.wire.operations import Statistics

_PATIENCE_S: Final = 5.0
CREATE: Final = "ringstead storage-policy create"


def device_sizes(cluster: Cluster, answers: Mapping[int, Statistics | None]) -> dict[int, float]:
    """The sizes in bytes of the devices that have answered. Folders on one file system of this machine share its size."""
    systems: dict[int, int] = {}
    for number, replica in cluster.replicas.items():
        if replica.path is not None:
            with suppress(OSError):
                systems[number] = os.stat(replica.path).st_dev
    sharing = Counter(systems.values())
    return {
        number: figures.total_bytes / (sharing[systems[number]] if number in systems else 1)
        for number, figures in answers.items()
        if figures is not None and figures.total_bytes
    }


async def known_policies(store: ObjectStore) -> PolicyTable:
    """The table, or an empty one if it can't be read: advice must not stop the repair of a cluster."""
    with trio.move_on_after(_PATIENCE_S), suppress(Unavailable):
        return await store.policies.table()
    return PolicyTable()


def layout_text(one: Assessment) -> str:
    return f"{one.layout} (built-in)" if one.built_in else str(one.layout)


def writes_text(data_count: int, *, kept: bool) -> str:
    """How new objects are stored during an outage."""
    if data_count > 1:
        return "coded" if kept else "replicated"
    return "replicated" if kept else "built-in"


def suggested_name(layout: Layout) -> str:
    """A name such as `ec-4-2`."""
    return f"ec-{layout.data_count}-{layout.parity_count}-{layout.device_class}".removesuffix("-")


def create_command(layout: Layout) -> str:
    """The command that creates a coded policy and makes it the default."""
    code = f"{layout.data_count}+{layout.parity_count}"
    limit = f" --device-class {layout.device_class}" if layout.device_class else ""
    return f"{CREATE} {suggested_name(layout)} --ec {code}{limit} --default"


def recommendation(plan: LayoutPlan) -> str:
    best, built_in = plan.recommended, plan.assessments[0]
    if best is None:
        return (
            "Keep the built-in policy: on these devices no code saves space and survives the loss of a zone or two "
            "devices. 4+2 needs three zones with two devices each, and a ring with three replicas."
        )
    lost = f"{best.devices_survived} devices" if best.devices_survived > 1 else "a device"
    return (
        f"Erasure coding with {best.layout} takes {best.overhead:.3g} bytes on disk for each byte instead of "
        f"{built_in.overhead:g}, and survives the loss of a zone or of {lost}."
    )


def has_code(table: PolicyTable) -> bool:
    """Whether the operator knows about erasure coding already, so that it need not be suggested."""
    return any(policy.layout.data_count > 1 for policy in table.policies)


def suggestion(table: PolicyTable, ring: Ring) -> str:
    """The recommendation with its command, if a code suits the ring and no policy has one; else empty."""
    plan = None if has_code(table) else plan_layouts(ring, {})
    if plan is None or plan.recommended is None:
        return ""
    return f"{recommendation(plan)}\n  {create_command(plan.recommended.layout)}"


def moves_fragments(table: PolicyTable, before: Ring, after: Ring) -> bool:
    """Whether a ring change can move fragments."""
    old, new = (
        {(device.tiers, device_class(device), body_weight(device)) for device in ring.disks if body_weight(device)}
        for ring in (before, after)
    )
    return bool(table.policies or table.deleted) and (old != new or before.balanced_groups != after.balanced_groups)


def problem_of(ring: Ring, policy: StoragePolicy) -> str:
    """What a ring lacks for a policy; empty if nothing."""
    return shortcoming(ring, policy.layout, zone_safe=policy.zone_safe)


def policy_warnings(table: PolicyTable, before: Ring, after: Ring, *, measured: bool = False) -> list[str]:
    """What a ring change means for the policies. Deleted ones count, since buckets may still have them.

    `measured`: the plan knows the sizes of the fragments.
    """
    warnings = []
    if not measured and moves_fragments(table, before, after):
        warnings.append("this plan counts only replicas; fragments of storage policies may move as well")
    return warnings + [
        f"after this change the storage policy {policy.name} ({policy.layout}) {problem}; add devices, or first move "
        "its objects to another policy with `ringstead bucket convert`"
        for policy in (*table.policies, *table.deleted)
        if (problem := problem_of(after, policy)) and problem != problem_of(before, policy)
    ]
