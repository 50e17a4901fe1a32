"""The names of master keys, on which the object store and the hosts agree."""

from __future__ import annotations

import hmac
from typing import Final

MASTER_ID_BYTES: Final = 8


def master_id(master_key: bytes) -> str:
    """Return the name of a master key, which reveals nothing about it."""
    return hmac.digest(master_key, b"ringstead master key id", "sha256")[:MASTER_ID_BYTES].hex()
