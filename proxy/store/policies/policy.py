"""Storage policies, and what an object remembers of the one that it was written under.

A policy never changes. So buckets and objects carry the whole policy instead of its name, and neither a write nor a daemon
has to look one up. The built-in policy, the ring's own replicas, is `None` everywhere.

Invariant: pure.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from proxy.store.policies.body import Body
from ring.layouts import Layout
from storage_node.device.files.catalog import POLICY_ITEM

STORAGE_POLICY: Final = POLICY_ITEM.decode()
"""The item of a container's metadata that holds its packed policy."""
STANDARD: Final = "STANDARD"
"""S3's name for the storage class of an object that has none. It means the bucket's policy."""


@dataclass(frozen=True, slots=True)
class StoragePolicy:
    """A named layout for the bodies of large objects."""

    name: str
    layout: Layout
    zone_safe: bool = True
    """False: the operator has insisted on a layout that does not survive the loss of a zone."""


@dataclass(frozen=True, slots=True)
class Storage:
    """How an object is to be stored, and where its bytes are. Like the envelope, clients neither set nor copy it."""

    policy: StoragePolicy | None = None
    storage_class: str = ""
    """What S3 clients are shown; empty for STANDARD."""
    body: Body | None = None
    """None: the record holds the bytes. That is so for small objects and manifests, and for large ones that wait for their
    conversion."""


REPLICATED: Final = Storage()


def pack_policy(policy: StoragePolicy | None) -> str:
    """A policy as it is stored; empty for the built-in one."""
    if policy is None:
        return ""
    layout = policy.layout
    fields = [policy.name, layout.data_count, layout.parity_count, layout.device_class, policy.zone_safe]
    return json.dumps(fields, separators=(",", ":"))


@lru_cache(maxsize=256)
def unpack_policy(text: str) -> StoragePolicy | None:
    """The reverse of `pack_policy`. A damaged text gives the built-in policy."""
    try:
        name, data_count, parity_count, device_class, zone_safe = json.loads(text)
        return StoragePolicy(name, Layout(data_count, parity_count, device_class), zone_safe)
    except (ValueError, TypeError):
        return None
