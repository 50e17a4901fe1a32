"""Marks that tell whether a credential was made under the present generation of the cluster key. Pure.

A seal tells that by itself. A password's hash has no seal, and a console profile is sealed anew at each sign-in. So these
get a short HMAC beside them. A mark gives no right: it only keeps a credential off the operator's list of old secrets.

Invariant: a cluster that has never rotated stores no mark.
"""

from __future__ import annotations

import hmac
from dataclasses import replace
from typing import Final

from ringstead_common.cluster_keys import KeySet

SALT_BYTES: Final = 16
_MARK_BYTES: Final = 8


def mark_of(keys: KeySet, value: bytes) -> bytes:
    """Return the mark of a value that is made now. It is empty before the first rotation."""
    if keys.present == keys.first:
        return b""
    return hmac.digest(keys.present, b"ringstead key mark 1" + value, "sha256")[:_MARK_BYTES]


def marked_salt(keys: KeySet, random: bytes) -> bytes:
    """Return the salt for a new hash, from `SALT_BYTES` random bytes."""
    return random + mark_of(keys, random)


def is_old_mark(keys: KeySet, value: bytes, mark: bytes) -> bool:
    """Whether a known key other than the present one made this mark. An unknown key may be a newer one."""
    return any(mark == mark_of(replace(keys, present=key), value) for key in keys.known[1:])


def is_old_salt(keys: KeySet, salt: bytes) -> bool:
    """Whether a hash with this salt was made before the present generation."""
    return is_old_mark(keys, salt[:SALT_BYTES], salt[SALT_BYTES:])
