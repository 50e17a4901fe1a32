"""What the controller needs of the object store for the backups of databases.

Problem: pgBackRest's key must overwrite and delete, so an intruder in the guest can too.

Idea: the bucket keeps every version until the retention ends, and the guest writes the newest restorable moment to an
object after each archived commit. A restore reads a *view*: the repository as it was when its moment first became
restorable. Nothing that is written later changes that view. The controller reads none of pgBackRest's files.

Every method can be repeated, and raises ServiceError; UNAVAILABLE unless a majority answers.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Protocol

from scheduler.records.applications.databases import RepositoryRecord

CheckLease = Callable[[], Awaitable[None]]
"""Raises once another controller has taken over."""


def bucket_of(instance_id: str) -> str:
    """Return the name of the bucket for an instance's backups."""
    return f"database-{instance_id}"


@dataclass(frozen=True, slots=True)
class AccessKey:
    region: str
    access_key: str
    secret_key: str = field(repr=False)


class Repositories(Protocol):
    """The operations on the buckets that hold the instances' backups."""

    async def put(self, repository: RepositoryRecord, check_lease: CheckLease) -> None:
        """Create the bucket unless it exists, and store the description and its retention."""
        ...

    async def grant(self, project: str, instance_id: str, bucket: str, source: tuple[str, str] | None) -> AccessKey:
        """Set what the instance's access key may do, and return the key, which stays the same.

        From now on it writes the repository in `bucket`, unless that is empty, and reads `source`, which is a bucket and a
        view. It can do nothing else.
        """
        ...

    async def revoke(self, project: str, instance_id: str) -> None:
        """End the instance's key."""
        ...

    async def moments(self, repository: RepositoryRecord) -> tuple[float, float]:
        """Return the earliest and the latest restorable moment, or zeros if there is none."""
        ...

    async def view(self, repository: RepositoryRecord, moment_s: float | None) -> str:
        """Return the path in the bucket from which that moment is restored; with None, that of the repository as it is now.

        NOT_FOUND if the moment is not restorable.
        """
        ...

    async def put_piece(self, repository: RepositoryRecord, path: str, content: bytes) -> None:
        """Store a piece of a user's import, below the repository's path. It counts towards the project's quota."""
        ...

    async def read_piece(self, repository: RepositoryRecord, path: str) -> bytes:
        """Return a piece of a user's export. NOT_FOUND if it is missing, or too large to be one."""
        ...

    async def delete_pieces(self, repository: RepositoryRecord, name: str) -> bool:
        """Delete some pieces of the import or export of this name, for good. Returns whether none is left."""
        ...

    async def purge(self, repository: RepositoryRecord, check_lease: CheckLease) -> bool:
        """Delete some of an expired repository's bucket. Returns whether the bucket is gone. CONFLICT if it has to stay.

        It has expired if the description in it says that the instance was deleted, and the retention has ended by the time
        of a majority.
        """
        ...

    async def give_up(self, repository: RepositoryRecord) -> None:
        """Abandon a repository: it has no moments any more, and `purge` deletes it whatever its description says."""
        ...

    async def find(self, project: str) -> list[RepositoryRecord]:
        """Return the repositories and replicas in the buckets of a project, or of all. Don't trust a replica's content."""
        ...
