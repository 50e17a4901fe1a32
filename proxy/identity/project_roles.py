"""Changing what a user has in one generation of a project, and in no later project of that name.

Problem: the project is in the registry and the role is in the user's record. A request can stall between reading one and
writing the other, while the project is deleted and created again.

Idea: look at the user, then at the project, and make the write depend on the first look. A grant first stores a random
*fencing token* in the user's record. A deletion marks the project, then removes roles and fencing tokens. So a grant
either sees the mark, or the deletion sees its token. See docs/decisions/projects-have-generations.md.

Invariants, from data format 3 on:
- No role is stored after the project's deletion has passed that user.
- A grant in a later project stores a new token, so a stalled removal sees a changed record and is refused.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from proxy.identity.identity import Identity
from proxy.identity.registry import Project
from proxy.identity.users import UserRecord, with_profile

Change = Callable[[UserRecord], UserRecord]
_FENCE_BYTES: Final = 8


class _Overtaken(Exception):
    """Another request has changed the user's record since the project was checked."""


async def give(identity: Identity, user_id: str, project: Project, change: Change) -> None:
    """Store a change that adds a role. Raises NotFound if the project was deleted, and Conflict during its deletion."""
    while True:
        write = change
        if identity.can_fence():
            add_fence = partial(_with_fence, project.name, identity.random_bytes(_FENCE_BYTES).hex())
            fenced = await identity.change_profile(user_id, add_fence)
            write = partial(_if_fenced, project.name, fenced.profile.fences[project.name], change)
        (await identity.users.registry.read()).current(project).check_not_deleting()
        with suppress(_Overtaken):
            await identity.change_profile(user_id, write)
            return


async def take(identity: Identity, user_id: str, check: Callable[[], Awaitable[object]], change: Change) -> None:
    """Store a change that removes roles. `check` raises if they may be those of a later project."""
    while True:
        seen = await identity.users.read(user_id)
        await check()
        with suppress(_Overtaken):
            await identity.change_profile(user_id, partial(_if_unchanged, seen, change))
            return


def _with_fence(project: str, fence: str, record: UserRecord) -> UserRecord:
    """An existing token stays, so that concurrent grants don't fail each other."""
    return with_profile(record, fences={project: fence, **record.profile.fences})


def _if_fenced(project: str, fence: str, change: Change, record: UserRecord) -> UserRecord:
    if record.profile.fences.get(project) != fence:
        raise _Overtaken
    return change(record)


def _if_unchanged(seen: UserRecord, change: Change, record: UserRecord) -> UserRecord:
    if replace(record, etag=seen.etag) != seen:
        raise _Overtaken
    return change(record)
