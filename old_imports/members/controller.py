"""Members of 0.1.0's ServerDesk and CloudDesk: a method for each operation of the control socket.

The socket's operations turn errors into answers. These methods raise them, as the scheduler's own exceptions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from old_imports.members import extension
from ringstead.processes.control import Answer
from ringstead.services.controller import control_api
from ringstead.services.controller.answers import WRITERS
from ringstead.services.controller.old_messages.reading import Message
from ringstead.services.controller.old_messages.table import READERS
from ringstead.services.controller.released import CloudDesk, ServerDesk
from scheduler.errors import ServiceError
from scheduler.records.types import PoolRecord
from scheduler.requests.base import Request
from scheduler.requests.pools import AddPool
from scheduler.service.infrastructure.pools import connect_and_record
from scheduler.service.service import CloudService, Context, handles

_OF_SERVER_DESK: Final = {
    "server": "create list show delete power migrate snapshot snapshot-delete revert console place",
    "group": "create list delete",
    "volume": "create list show attach detach extend snapshot snapshot-delete delete",
    "flavor": "create list delete",
    "image": "register list delete capture",
    "task": "wait list",
}
_OF_CLOUD_DESK: Final = {
    "pool": "add list remove",
    "host": "list disable enable set evacuate rebalance",
    "az": "list",
    "zone": "show drain enable",
    "quota": "show set",
    "": "reconcile statistics",
}


async def _ask(cloud: CloudService, request: Request[Any]) -> Any:
    try:
        return await cloud.ask(control_api.OPERATOR, request)
    except ServiceError as error:
        raise (error.__cause__ or error) from None


def _method(name: str) -> Callable[[ServerDesk | CloudDesk, Message], Awaitable[Answer]]:
    async def method(self: ServerDesk | CloudDesk, request: Message) -> Answer:
        asked = READERS[name](request)
        return WRITERS[type(asked)](await _ask(self._cloud, asked))

    method.__doc__ = f"The operation {name}. Raises SchedulerError, HypervisorError."
    return method


def _add_methods(desk: type, verbs_by_noun: dict[str, str]) -> None:
    """The method of `volume.snapshot-delete` is volume_snapshot_delete. Those of servers leave the noun out."""
    for noun, verbs in verbs_by_noun.items():
        for verb in verbs.split():
            name = f"{noun}.{verb}" if noun else verb
            method = name.removeprefix("server.").replace(".", "_").replace("-", "_")
            setattr(desk, "list_servers" if method == "list" else method, _method(name))


_add_methods(ServerDesk, _OF_SERVER_DESK)
_add_methods(CloudDesk, _OF_CLOUD_DESK)


class _AddRecord(Request[None], action=AddPool.action):
    """Add a pool whose record, and so whose id, the caller has made."""

    record: PoolRecord
    request: AddPool


@handles(_AddRecord)
async def _add_record(asked: _AddRecord, context: Context) -> None:
    await connect_and_record(asked.request, context, asked.record)


@extension
class _CloudDesk(CloudDesk):
    async def add_pool(self, record: PoolRecord, password: str) -> None:
        """Connect to a pool, look at it, and only then record it. Raises SchedulerError, HypervisorError."""
        await _ask(self._cloud, _AddRecord(record, AddPool(record.name, record.url, record.user, password)))
