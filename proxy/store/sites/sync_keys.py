"""The key of Swift's container sync, as a container's metadata holds it.

The key grants nothing: a remote's access keys do. It says which syncs a container accepts. One that never had a key accepts
all, so that two containers can be joined one after the other. One whose key was removed accepts none, as in Swift.

Invariant: pure.
"""

from __future__ import annotations

import hmac
from typing import Final

from proxy.store.model import Metadata

SYNC_KEY: Final = "sys:sync-key"
"""`=KEY`, or `=` after its removal. Only in clusters of data format 3."""


def key_of(metadata: Metadata) -> str:
    """The sync key; empty if there is none."""
    return metadata.get(SYNC_KEY, "")[1:]


def key_change(metadata: Metadata, key: str | None) -> dict[str, str]:
    """The items to write so that the container has this key. None leaves it."""
    return {} if key in (None, key_of(metadata)) else {SYNC_KEY: f"={key}"}


def key_digest(key: str) -> str:
    """What is sent instead of the key; empty for none."""
    return key and hmac.digest(key.encode(), b"ringstead container sync", "sha256").hex()


def accepts(metadata: Metadata, digest: bytes) -> bool:
    """Whether the container takes a sync whose key has this digest."""
    return SYNC_KEY not in metadata or hmac.compare_digest(key_digest(key_of(metadata)).encode(), digest)
