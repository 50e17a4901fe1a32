"""Whether a project that a command names exists."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringstead.errors import UsageError
from ringstead_common.messages import short

if TYPE_CHECKING:
    from proxy.store.store import ObjectStore


async def check_project(store: ObjectStore, project: str) -> None:
    """Check that the project has an account or a user. Raises UsageError."""
    from proxy.identity.user_store import UserStore

    if not (0 < len(project) <= 256 and project.isprintable()) or (
        await store.account_metadata(f"AUTH_{project}") is None and not await UserStore(store).has_project(project)
    ):
        raise UsageError(
            f"there is no project {short(project)!r}; `ringstead user list` shows PROJECT:NAME of every user"
        )
