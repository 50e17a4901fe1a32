"""Keys that a host stores, wrapped by one of the cluster's master keys. Pure.

Invariant: a wrapped key names its master key, and no master key is ever removed. So it opens on every host that has the
cluster's key files, however old it is.

Source: RFC 3394, AES key wrap.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeAlias

from cryptography.hazmat.primitives.keywrap import InvalidUnwrap, aes_key_unwrap, aes_key_wrap

from scheduler.drivers.hypervisor import Refused

MasterKeys: TypeAlias = Mapping[str, bytes]
"""A host's master keys, by the ids that `ringstead key master list` shows."""
LoadMasterKeys: TypeAlias = Callable[[], MasterKeys]
"""Reads them from the host's files. It blocks, and raises Refused if it can read none."""


class PartialKeys(dict[str, bytes]):
    """The master keys that a host has while its master key file is unusable."""

    def __init__(self, keys: MasterKeys, problem: str) -> None:
        super().__init__(keys)
        self.problem = problem
        """What is wrong with that file."""


class KeyMissing(Refused):
    """This host lacks a master key."""

    def __init__(self, master_id: str, problem: str = "") -> None:
        remedy = problem or "copy the master key file to it from another node, for the node's user and with mode 600"
        super().__init__(f"this host lacks master key {master_id}; {remedy}")


@dataclass(frozen=True, slots=True)
class WrappedKey:
    """A key as it is stored."""

    master_id: str
    wrapped: bytes


def no_master_keys() -> MasterKeys:
    """Return the master keys of a host that was given none."""
    return {}


def with_known(loaded: MasterKeys, known: MasterKeys) -> MasterKeys:
    """Return the keys that were just read, and those that were read earlier. A problem of the file is kept."""
    keys = {**known, **loaded}
    return PartialKeys(keys, loaded.problem) if isinstance(loaded, PartialKeys) else keys


def wrap(key: bytes, master_id: str, masters: MasterKeys) -> WrappedKey:
    """Wrap a key of at least 16 bytes by that master key. Raises KeyMissing."""
    return WrappedKey(master_id, aes_key_wrap(_wrapping_key(master_id, masters), key))


def unwrap(key: WrappedKey, masters: MasterKeys) -> bytes:
    """Return a wrapped key. Raises KeyMissing, and Refused if it is damaged."""
    try:
        return aes_key_unwrap(_wrapping_key(key.master_id, masters), key.wrapped)
    except InvalidUnwrap:
        raise Refused(f"a key that master key {key.master_id} has wrapped is damaged") from None


def _wrapping_key(master_id: str, masters: MasterKeys) -> bytes:
    """Derive the key for this one use from a master key. Raises KeyMissing."""
    if master_id not in masters:
        raise KeyMissing(master_id, masters.problem if isinstance(masters, PartialKeys) else "")
    return hmac.digest(masters[master_id], b"ringstead wrapping of hosts' keys", "sha256")
