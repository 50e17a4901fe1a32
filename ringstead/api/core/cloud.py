"""What Compute and Block Storage translate alike: zones, whose things are meant, metadata, and work that is waited for."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, TypeVar

from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead_common.trio_waiting import polls
from scheduler.answers.hosts import HostDetails
from scheduler.errors import ErrorKind, ServiceError
from scheduler.formats.public_names import zone_label as zone_label
from scheduler.lifecycle.servers.labels import Labels
from scheduler.records.types import TaskState
from scheduler.requests.base import Request
from scheduler.requests.hosts import ListZones
from scheduler.requests.tasks import WaitForTask
from scheduler.service.tasks import WAIT_S_MAX
from scheduler.tasks.tools import QUOTA

A = TypeVar("A")

BUSY_RETRY_S: Final = 0.25
GIB: Final = 1 << 30
PAGING: Final = ("limit", "marker", "offset", "sort", "sort_key", "sort_dir")


def gibibytes(size_bytes: int) -> int:
    """The size in GiB, rounded up."""
    return -(-size_bytes // GIB)


def wanted_zone(fields: Fields) -> str:
    """Read the availability zone.

    Only a zone's label is taken: Terraform replaces a server whose zone comes back in another spelling.
    """
    zone = fields.text("availability_zone", "")
    if zone != zone_label(zone):
        raise fields.wrong("availability_zone", f"{zone} is called {zone_label(zone)} here")
    return zone


async def availability_zones(call: Call) -> list[Json]:
    """A zone is available while one of its hosts takes servers."""
    zones = await call.ask(ListZones())
    return [{"zoneName": zone_label(each.zone), "zoneState": {"available": each.hosts_up > 0}} for each in zones]


def check_scope(call: Call) -> None:
    """Refuse a path whose project is not the token's."""
    if call.path("scope") != call.project:
        raise ApiError(403, f"the URL names project {call.path('scope')!r}, and the token is for {call.project!r}")


def searched_project(call: Call) -> str:
    """Return the project in which an ID is looked for. It is empty for administrators, who find it in any."""
    return "" if call.admin else call.project


def listed_project(call: Call, switch: str = "all_tenants") -> str:
    """Whose things a list shows; empty for everybody's. The cloud service refuses what the user may not see."""
    query = call.query
    if switch not in query or (query.text(switch) and not query.flag(switch)):
        return call.project
    if not call.admin:
        raise ApiError(403, f"{switch} needs the role admin")
    return query.text("project_id", query.text("tenant_id", ""))


@contextmanager
def references() -> Iterator[None]:
    """Something that a body refers to and that does not exist is a 400. A 404 would be about the URL."""
    try:
        yield
    except ServiceError as error:
        if error.kind is not ErrorKind.NOT_FOUND:
            raise
        raise ApiError(400, str(error)) from None


async def ask_when_idle(
    call: Call, operation: Request[A], timeout_s: float | None = None, interval_s: float = BUSY_RETRY_S
) -> A:
    """Send a request, and again while other work holds the same thing, by default for `WAIT_S_MAX`.

    Clients attach several ports or volumes at once.
    """
    async for _ in polls(WAIT_S_MAX if timeout_s is None else timeout_s, interval_s):
        try:
            return await call.ask(operation)
        except ServiceError as error:
            if error.kind is not ErrorKind.BUSY:
                raise
            refusal = error
    raise refusal


def heartbeat(hosts: Iterable[HostDetails]) -> str | None:
    """Tell when a service on these hosts last gave a sign of life, as its `updated_at` does. None if it never has."""
    time_s = max((host.silent_since_s if host.is_down else time.time() for host in hosts), default=0.0)
    return time_us(time_s) if time_s else None


async def finish(call: Call, task_id: int, project: str) -> None:
    """Wait for short work that clients don't poll for, so that they learn of a failure. Longer work goes on."""
    task = await call.ask(WaitForTask(task_id, WAIT_S_MAX, project))
    if task.state is not TaskState.FAILED:
        return
    if task.data.lacks == QUOTA:  # each API has its own status for that
        raise ServiceError(ErrorKind.QUOTA, task.error)
    raise ApiError(409, task.error)


def add_metadata_routes(
    routes: Routes,
    path: str,
    read: Callable[[Call], Awaitable[Mapping[str, str]]],
    change: Callable[[Call, Labels], Awaitable[Mapping[str, str]]],
    deleted_status: int,
) -> None:
    """The six routes below `path` that servers, volumes and snapshots have."""

    @routes.get(f"{path}/metadata", Rule.READER)
    async def show_all(call: Call) -> Json:
        return {"metadata": await read(call)}

    @routes.post(f"{path}/metadata", Rule.MEMBER)
    @routes.put(f"{path}/metadata", Rule.MEMBER)
    async def set_all(call: Call) -> Json:
        await read(call)
        body = await call.body()
        body.part("metadata")  # required: a PUT without it would delete all
        labels = Labels(metadata=body.text_map("metadata"), clear_metadata=call.request.method == "PUT")
        return {"metadata": await change(call, labels)}

    @routes.get(f"{path}/metadata/{{key:path}}", Rule.READER)
    async def show_one(call: Call) -> Json:
        key, metadata = call.path("key"), await read(call)
        if key not in metadata:
            raise ApiError(404, f"there is no metadata key {key!r}")
        return {"meta": {key: metadata[key]}}

    @routes.put(f"{path}/metadata/{{key:path}}", Rule.MEMBER)
    async def set_one(call: Call) -> Json:
        await read(call)
        item = (await call.body()).text_map("meta")
        if list(item) != [call.path("key")]:
            raise ApiError(400, "meta must have just the key that is in the URL")
        await change(call, Labels(metadata=item))
        return {"meta": item}

    @routes.delete(f"{path}/metadata/{{key:path}}", Rule.MEMBER, deleted_status)
    async def delete_one(call: Call) -> None:
        await show_one(call)
        await change(call, Labels(remove_keys=(call.path("key"),)))
