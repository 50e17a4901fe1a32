"""Short names for the cluster's keys, which records keep to say under which of them something was made. Pure.

Invariants:
- A mark reveals nothing about a key.
- Until the first rotation all marks are empty, and an empty mark is not stored.
"""

from __future__ import annotations

import hmac
from typing import Final

from ringstead_common.cluster_keys import KeySet

_MARK_BYTES: Final = 6


def present_mark(keys: KeySet) -> str:
    """Return the mark of the present key. A secret with another mark was there before that key."""
    return "" if keys.present == keys.first else _mark_of(keys.present)


def accepted_mark(keys: KeySet) -> str:
    """Return a mark that changes with the present key, and with the set of accepted ones."""
    return "" if keys.accepted == (keys.first,) else _mark_of(b"".join(keys.accepted))


def _mark_of(secret: bytes) -> str:
    return hmac.digest(b"ringstead key mark", secret, "sha256")[:_MARK_BYTES].hex()
