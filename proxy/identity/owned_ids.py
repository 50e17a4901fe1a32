"""IDs of things in a user's record: application credentials and trusts. Each contains its user's ID."""

from __future__ import annotations

import base64
from collections.abc import Callable
from typing import Final

_RANDOM_BYTES: Final = 10


def new_owned_id(random_bytes: Callable[[int], bytes], user_id: str) -> str:
    """An ID that nothing has yet."""
    return base64.b32encode(random_bytes(_RANDOM_BYTES) + user_id.encode()).decode().rstrip("=").lower()


def owner_of(owned_id: str) -> str:
    """The user's ID inside another; empty if the text is no such ID."""
    try:
        return base64.b32decode(owned_id + "=" * (-len(owned_id) % 8), casefold=True)[_RANDOM_BYTES:].decode()
    except ValueError:
        return ""
