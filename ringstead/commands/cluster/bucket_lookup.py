"""Finds the bucket that a command names, or says which project has it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from ringstead.errors import UsageError
from ringstead_common.messages import short

if TYPE_CHECKING:
    from proxy.store.bucket_settings.settings import ContainerSettings
    from proxy.store.store import ObjectStore


async def lookup_bucket(store: ObjectStore, name: str, project: str | None) -> ContainerSettings:
    """The project's bucket; without a project, the one that has the name in S3. Raises UsageError."""
    from proxy.identity.project_buckets import projects_with_bucket
    from proxy.store.bucket_names import BucketNames
    from proxy.store.model import CONTAINER_NAME_BYTES_MAX, NoSuchContainer

    container, advice = name.encode(errors="replace"), "`ringstead bucket list` shows the buckets"
    is_project = not project or (
        project.isprintable() and "/" not in project and len(project) <= CONTAINER_NAME_BYTES_MAX
    )
    if is_project and 0 < len(container) <= CONTAINER_NAME_BYTES_MAX and "/" not in name and container.decode() == name:
        if account := f"AUTH_{project}" if project else await BucketNames(store, store.now_us).owner(container):
            with suppress(NoSuchContainer):
                return await store.settings(account, container)
        if others := [one for one in await projects_with_bucket(store, container) if one != project]:
            advice = f"it is in project {' and in '.join(others[:3])}: add --project {others[0]}"
            if not project:
                raise UsageError(f"{short(name)!r} is a Swift container; {advice}")
    subject = f"project {short(project)!r} has" if project else "there is"
    raise UsageError(f"{subject} no bucket {short(name)!r}; {advice}")
