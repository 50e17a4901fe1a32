"""What the commands for users, projects and roles share: reaching the users, and finding one by what was typed."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from ringstead.commands.running import PROXY, ask_running
from ringstead.errors import ClusterDown, RingsteadError, UsageError

if TYPE_CHECKING:
    from proxy.identity.identity import Identity

T = TypeVar("T")
ROLES = ("guest", "reader", "member", "service", "ResellerAdmin", "admin")
LOOKUP_TIMEOUT_S = 3.0
"""Commands for servers work without the object store, so they don't wait long for it."""


def with_identity(
    data: Path, config: Path | None, work: Callable[[Identity], Awaitable[T]], *, timeout_s: float = math.inf
) -> T:
    """Run `work` with a running cluster's users, and return its result. Raises RingsteadError."""
    import trio

    from ringstead.commands.access import Target, open_identity, run_command

    settings = Target(data, config).settings()

    async def run() -> T:
        with trio.move_on_after(timeout_s):
            async with open_identity(settings) as identity:
                return await work(identity)
        raise ClusterDown(f"the object store does not answer within {timeout_s:g} s")

    return run_command(run)


def project_id(data: Path, config: Path | None, name: str) -> str:
    """Return the ID of the project that was renamed to `name`; otherwise, or if the store does not answer, `name`."""
    if answer := ask_running(data, config, PROXY, "project_id", name=name):
        return str(answer["id"])
    import trio

    from proxy.identity.registry import RegistryStore
    from ringstead.commands.access import cluster_settings, open_store, run_command

    async def find() -> str:
        with trio.move_on_after(LOOKUP_TIMEOUT_S):
            async with open_store(settings) as store:
                return (await RegistryStore(store).read()).project_named(name) or name
        return name

    try:
        settings = cluster_settings(data, config)
        return run_command(find)
    except RingsteadError:
        return name


async def user_id(identity: Identity, name: str, project: str | None = None) -> str:
    """Return the ID for PROJECT:NAME, or for a NAME: the user created in `project` or in NAME, else the only one so
    called.
    """
    guess = name if ":" in name else f"{project or name}:{name}"
    if ":" in name or await identity.users.find(guess):
        return guess
    users, registry = [record.user for record in await identity.users.all()], await identity.registry()
    found = [user.full_name for user in users if name in (user.name, registry.user_name(user))]
    if len(found) > 1:
        raise UsageError(f"several users are called {name}; write {' or '.join(found)}")
    return found[0] if found else guess


@asynccontextmanager
async def naming_namesakes(identity: Identity, full_name: str) -> AsyncIterator[None]:
    """Add the users of the same name in other projects to an UnknownUser error, which becomes a RingsteadError.

    None of them is chosen: a repeated `user remove alice` must not remove another project's alice.
    """
    from proxy.identity.users import UnknownUser

    try:
        yield
    except UnknownUser as error:
        name = full_name.partition(":")[2]
        found = {record.user.full_name for record in await identity.users.all() if record.user.name == name}
        if others := sorted(found - {full_name}):
            raise RingsteadError(f"{error}; did you mean {' or '.join(others[:3])}?") from None
        raise
