"""Create requests that can be repeated.

Problem: a client that has lost an answer cannot tell whether its resource exists. If it asks again, it may get two.

Idea: the client chooses the id. If its project has a resource of that kind and id, the request is a repeat. It is answered
with the resource as it is now, and its handler does not run, so no quota, name or state can refuse it. Otherwise each
transaction of the handler begins by locking the id and checking that it is free. Of two requests at once the later one
fails there, and is then answered as a repeat.

Rejected: storing each request with its answer. That needs a table and an expiry, and the record proves the same.
So a repeat's other fields are not compared, and after a deletion the same request may create the resource again.

Invariant: a request without an id costs nothing more. `tests/scheduler/service/test_repeats.py` tries every create request.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial, wraps
from operator import attrgetter
from typing import Any, Final, TypeVar, cast

from sqlalchemy import Connection

from scheduler.errors import ErrorKind, RequestError, SchedulerError, ServiceError
from scheduler.lifecycle.servers.creation_operations import first_task
from scheduler.networks.operations import keeper
from scheduler.records import store
from scheduler.records.network.networks import RouterRecord
from scheduler.records.types import ImageRecord, ServerRecord, SnapshotRecord, TaskRecord, TaskState, VolumeRecord
from scheduler.requests.base import InProject, Request
from scheduler.service.service import Context
from scheduler.service.tasks import await_claim
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.tasks import open_task
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, check_id, check_name

IDS_MAX: Final = 250
"""In one request. Each is looked for in every table and every pool."""
R = TypeVar("R")
H = TypeVar("H", bound=Callable[[Any, Context], Awaitable[Any]])
Find = Callable[[Connection, type[R], Any, str], R | None]
Wait = Callable[[Context, R], Awaitable[object]]
Chosen = Sequence[tuple[Request[Any], str]]
"""The ids of a request, each with the request or the item of a batch that has it."""


def own_record(connection: Connection, kind: type[R], request: Request[Any], chosen: str) -> R | None:
    """The record of that id, if it belongs to the request's project, or like the request to none."""
    record = store.find(connection, kind, chosen)
    return record if getattr(record, "project", "") == request.resource.project else None


def part_of(parent: type, column: str) -> Find[Any]:
    """A `find`: a part of the resource that the request names. `column` has that resource's id."""

    def find(connection: Connection, kind: type[R], request: InProject[Any], chosen: str) -> R | None:
        owner: Any = references.owned(connection, parent, request.name, request.project)
        return next(iter(store.all_of(connection, kind, id=chosen, **{column: owner.id})), None)

    return find


def snapshot_of(parent: type, column: str) -> Find[SnapshotRecord]:
    """Return a function that finds a snapshot of `parent`, like `part_of`.

    A snapshot has no record while its task runs, so a draft stands for it.
    """

    def find(
        connection: Connection, kind: type[SnapshotRecord], request: InProject[Any], chosen: str
    ) -> SnapshotRecord | None:
        owner: Any = references.owned(connection, parent, request.name, request.project)
        task = open_task(connection, owner.id)
        if task and task.kind in ("snapshot", "volume-snapshot") and Uses.of(task.data).snapshot == chosen:
            return replace(SnapshotRecord(chosen, "", "", "", 0, "", 0.0), **{column: owner.id})
        return part_of(parent, column)(connection, kind, request, chosen)

    return find


def id_of(_: TransactionContext, record: Any) -> str:
    """An `answer`, if the request answers with the id alone."""
    return str(record.id)


def task_id_of(transaction: TransactionContext, subject: str, kind: str, **data: str) -> int:
    """The last task of this kind and data, of any subject if that is empty. 0 if it ended long ago and is forgotten."""
    tasks = store.all_of(transaction.connection, TaskRecord, **({"subject": subject} if subject else {}))
    return max((task.id for task in tasks if task.kind == kind and data.items() <= dict(task.data).items()), default=0)


async def placed(context: Context, record: ServerRecord | VolumeRecord | RouterRecord) -> None:
    """A `wait`: until the resource has its claim. NoPlace."""
    if task := await context.request(lambda transaction: first_task(transaction, record.id)):
        await await_claim(context.controller, task.id, f"{store.NOUNS[type(record)]} {record.name} is not created")


def applied(servers: Callable[[Connection, Any], Iterable[str]] = lambda *_: ()) -> Wait[Any]:
    """A `wait`: until the hosts have applied the record, for the `servers` that it concerns. Unreachable."""

    async def wait(context: Context, record: object) -> None:
        concerned = await context.read(lambda connection: servers(connection, record))
        await keeper.apply_for(context.tools, concerned)

    return wait


def repeatable(
    kind: type[R],
    answer: Callable[[TransactionContext, R], object] = lambda _, record: record,
    *,
    find: Find[R] = own_record,
    wait: Wait[R] | None = None,
    several: Callable[[Any], Chosen] | None = None,
    unless: str = "",
) -> Callable[[H], H]:
    """Make a handler repeatable that creates a record of this `kind` under the request's id, through `Context.request`.

    After the insert the handler must use `Context.read` or the controller. Another `Context.request` would find the id
    in use, so the request would pass for a repeat and skip the rest of the handler.

    answer    makes a repeat's answer from the record; None if the record is not what this request creates
    find      looks for the record that an earlier request has created
    wait      waits for what the handler waits for; if it returns something, that is the answer
    several   gives the ids of a request that answers with a tuple. It is a repeat if they all exist
    unless    a field that makes the request use an existing record, so that it takes no id
    """

    def earlier(transaction: TransactionContext, chosen: Chosen) -> list[tuple[R, object]]:
        for _, each_chosen in chosen:
            store.note_use(transaction.connection, None, each_chosen)
        records = [find(transaction.connection, kind, *each) for each in chosen]
        found = [
            (each, made)
            for each in records
            if each and not _is_being_deleted(transaction.connection, each) and (made := answer(transaction, each))
        ]
        return found if len(found) == len(chosen) else []

    def decorate(handler: H) -> H:
        @wraps(handler)
        async def handle(request: Request[Any], context: Context) -> object:
            chosen = (several or each_id)(request)
            if not any(each for _, each in chosen):
                return await handler(request, context)
            if unless and attrgetter(unless)(request):
                raise RequestError(f"with `{unless}` the request creates nothing, so it takes no id")
            _admit(context, chosen)
            guard = partial(_check_free, context, kind, chosen)
            try:
                found = await context.request(lambda each: earlier(each, chosen) or guard(each.connection))
                if not found:
                    return await handler(request, replace(context, check_ids=guard))
            except SchedulerError:
                if not (found := await context.request(partial(earlier, chosen=chosen))):
                    raise
            answers = [(wait and await wait(context, record)) or made for record, made in found]
            return tuple(answers) if several else answers[0]

        return cast("H", handle)

    return decorate


def each_id(request: Any) -> Chosen:
    """What the request has in `ids`, `id` or `wanted.id`."""
    if hasattr(request, "ids"):
        return [(request, each) for each in request.ids or [""]]
    return [(request, request.id if hasattr(request, "id") else request.wanted.id)]


def _is_being_deleted(connection: Connection, record: Any) -> bool:
    """Return whether an open task deletes the record.

    It is false for servers and volumes: their repeats are answered until the record is gone, as in earlier releases.
    """
    subject = getattr(record, "volume_id", "") or getattr(record, "server_id", "") or record.id
    return not isinstance(record, ServerRecord | VolumeRecord) and any(
        task.kind.endswith(("delete", "remove")) and record.id in (subject, *dict(task.data).values())
        for task in store.all_of(connection, TaskRecord, subject=subject, state=TaskState.OPEN)
    )


def _admit(context: Context, chosen: Chosen) -> None:
    if len(chosen) > IDS_MAX:
        raise RequestError(f"one request chooses at most {IDS_MAX} ids; send several")
    if len({check_id(each) for _, each in chosen} - {""}) < len(chosen):
        raise RequestError("give each new resource an id of its own, or leave all ids out")
    for resource in (request.resource for request, _ in chosen):
        context.require(resource.kind, resource.name, resource.project)
        if resource.project:
            check_name("project", resource.project)


def _check_free(context: Context, kind: type, chosen: Chosen, connection: Connection) -> None:
    pools = context.inventories()
    if kind is ImageRecord and len(pools) < len(context.pools.links):
        message = "a pool has not answered yet, so a chosen id can't be checked; leave it out, or try again later"
        raise ServiceError(ErrorKind.UNAVAILABLE, message)
    for request, each in sorted(chosen, key=lambda pair: pair[1]):  # one order of locks, so that batches can't deadlock
        references.check_free(connection, kind, each, request.resource.project, pools)
