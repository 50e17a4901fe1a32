"""The cluster key's generations, as the code that seals and signs sees them.

Problem: the key changes while a process runs. What it sealed must stay readable, and what it signed must end one day.

Idea: code holds `ClusterKeys`, which it calls for the `KeySet` of this moment, and never keeps a key itself. `Derived` keeps
what it makes of each key, such as a cipher. Nothing names the key that made it: a reader tries them in turn.

Invariant: `present` and `issuer` are in `accepted`, and `accepted` and `first` are in `known`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeAlias, TypeVar

T = TypeVar("T")


@dataclass(frozen=True, repr=False)
class KeySet:
    """The keys at one moment."""

    present: bytes
    """Seals and signs all that is new."""
    accepted: tuple[bytes, ...]
    """Their signatures count. `present` is the first; the others are earlier ones that have not ended, or staged ones."""
    known: tuple[bytes, ...]
    """They open what is stored. `present` is the first, and the others follow from new to old."""
    issuer: bytes
    """Its authorities sign the servers' certificates. It is the oldest accepted key, which all clients trust already."""
    first: bytes
    """The key that the cluster began with. Lasting names derive from it. Assume that a stranger knows it."""

    @classmethod
    def of(cls, key: bytes) -> KeySet:
        """Return the keys of a cluster that has never rotated."""
        return cls(key, (key,), (key,), key, key)


ClusterKeys: TypeAlias = Callable[[], KeySet]
"""Returns the keys as they are now. It costs about one system call, and does not fail."""


def as_keys(cluster_key: bytes | ClusterKeys) -> ClusterKeys:
    """Return `ClusterKeys` as they are, and a plain key as keys that never change."""
    if not isinstance(cluster_key, bytes):
        return cluster_key
    fixed = KeySet.of(cluster_key)
    return lambda: fixed


class Derived(Generic[T]):
    """What `derive` makes of each generation of the cluster key. It is called once for each."""

    def __init__(self, cluster_key: bytes | ClusterKeys, derive: Callable[[bytes], T]) -> None:
        self.keys = as_keys(cluster_key)
        self._derive = derive
        self._made: dict[bytes, T] = {}

    def present(self) -> T:
        """Return the one that seals and signs."""
        return self.of(self.keys().present)

    def accepted(self) -> list[T]:
        """Return those that verify what a client shows, the present one first."""
        return [self.of(key) for key in self.keys().accepted]

    def known(self) -> list[T]:
        """Return those that open what is stored, the present one first."""
        return [self.of(key) for key in self.keys().known]

    def of(self, key: bytes) -> T:
        """Return the one of this key."""
        if key not in self._made:
            self._made[key] = self._derive(key)
        return self._made[key]
