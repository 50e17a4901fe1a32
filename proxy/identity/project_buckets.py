"""The buckets of several projects. Callers check that an administrator asks.

No listing spans accounts, so each project's account is read in turn. All functions raise Unavailable.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple

from proxy.identity.profiles import DEFAULT_PROJECT
from proxy.identity.user_store import UserStore
from proxy.store.bucket_names import BucketNames
from proxy.store.model import ListedContainer, ListQuery, NoSuchAccount
from proxy.store.names import project_of
from proxy.store.store import ObjectStore

_PAGE_NAMES: Final = 1000


class ProjectBucket(NamedTuple):
    """A row of a project's listing. Its totals lag by seconds, and leave out older versions."""

    project: str
    row: ListedContainer

    @property
    def name(self) -> str:
        """The name of the bucket."""
        return self.row.name.decode()


async def possible_owners(store: ObjectStore) -> set[str]:
    """All projects, including those that still have S3 buckets after their last user was deleted."""
    users = UserStore(store)
    with_users = {one.project for record in await users.all() for one in record.profile.assignments}
    with_buckets = map(project_of, await BucketNames(store, store.now_us).owners())
    return with_users.union((await users.registry.read()).projects, with_buckets, [DEFAULT_PROJECT])


async def list_buckets(
    store: ObjectStore,
    projects: Iterable[str],
    *,
    prefix: bytes = b"",
    after: tuple[str, bytes] = ("", b""),
    limit: int | None = None,
) -> list[ProjectBucket]:
    """Sorted by project and name, beginning `after` that project's bucket."""
    found: list[ProjectBucket] = []
    for project in sorted(one for one in projects if one >= after[0]):
        marker, more = after[1] if project == after[0] else b"", True
        with suppress(NoSuchAccount):
            while more and len(found) != limit:
                count = _PAGE_NAMES if limit is None else min(_PAGE_NAMES, limit - len(found))
                page = await store.list_containers(f"AUTH_{project}", ListQuery(prefix, marker=marker, limit=count))
                found += [ProjectBucket(project, row) for row in page.items if isinstance(row, ListedContainer)]
                if more := page.truncated:
                    marker = found[-1].row.name
    return found


async def projects_with_bucket(store: ObjectStore, name: bytes) -> list[str]:
    """The projects that have a bucket of this name. Swift allows several."""
    projects = sorted(await possible_owners(store))
    firsts = [one for project in projects for one in await list_buckets(store, [project], prefix=name, limit=1)]
    return [one.project for one in firsts if one.row.name == name]
