"""Granting a project something that the cloud's database records, such as an image or a flavor.

The cloud knows projects only by name, so a later project would inherit a grant that outlasts a deletion. A deletion
marks the project and then clears its grants. A grant is stored and then checks the mark, so one sees the other.
The two stores share no transaction; docs/concepts/identity.md lists what that leaves open.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, TypeVar

from proxy.identity.projects import Projects
from proxy.identity.users import NotFound
from ringstead.api.core.call import Call
from ringstead.api.core.errors import ApiError
from scheduler.requests.base import Request

T = TypeVar("T")


async def grant_to_project(call: Call, name: str, grant: Request[T], undo: Request[Any]) -> T:
    """Perform `grant`, and `undo` if the project's deletion has begun meanwhile."""
    projects = Projects(call.backend.identity)
    with suppress(NotFound):
        project = await projects.register(name)
        project.check_not_deleting()
        granted = await call.ask(grant)
        if await projects.takes_grants(project):
            return granted
        await call.ask(undo)
    raise ApiError(400, f"there is no project with the ID {name!r}")
