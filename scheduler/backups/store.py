"""What backups need of the object store."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol, TypeAlias

from scheduler.backups.sealing import BackupKey

Confirm: TypeAlias = Callable[[], Awaitable[None]]
"""Raises if the caller may no longer delete."""


class BackupStore(Protocol):
    """Objects by name, and their keys. Every method raises TryAgain while the store cannot answer for certain."""

    async def put(self, name: str, data: bytes, *, locked_until_s: float = 0.0, only_new: bool = False) -> None:
        """Store it durably. No deletion that began earlier removes it.

        It is locked from its first moment until `locked_until_s`, and for as long as the version that it replaces. With
        `only_new` it raises TryAgain if the object exists, however long the request has stalled.
        """
        ...

    async def get(self, name: str, *, certain: bool = True) -> bytes | None:
        """Return an object's content, or None if there is no such object.

        Unless `certain`, any replica may answer, though the object may be deleted.
        """
        ...

    async def lock(self, name: str, until_s: float) -> None:
        """Keep anybody from deleting an object before `until_s`. This never shortens a lock. Raises Missing."""
        ...

    async def delete(self, name: str, confirm: Confirm | None = None) -> bool:
        """Whether it is gone: False if it is locked. Deletes only what was stored before `confirm` returned."""
        ...

    async def names(self, prefix: str) -> list[str]:
        """All names that begin with `prefix`."""
        ...

    async def sizes(self, prefix: str) -> dict[str, int]:
        """Return the size in bytes of each object whose name begins with `prefix`."""
        ...

    async def current_key(self) -> BackupKey:
        """Return the key for new backups. It is PLAIN if the cluster does not encrypt them."""
        ...

    async def key(self, key_id: str) -> BackupKey:
        """Return the key with this id, which may be PLAIN's. Raises MissingKey."""
        ...

    async def lock_key(self, key_id: str, until_s: float) -> None:
        """Lock what a recovery needs to get this key, at least until `until_s`."""
        ...
