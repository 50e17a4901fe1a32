"""`ringstead pool check`: what is wrong with a pool, and what to do about it. For operators.

`CheckPool` answers at once. An exercise takes many minutes, so it is a task (`scheduler.lifecycle.actions.pool_check`) that
is started, watched and stopped by requests that each answer within seconds.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

import trio
from sqlalchemy import Connection

from scheduler.answers.pools import ExerciseProgress, PoolCheck
from scheduler.drivers.access import KnownHosts, access_verbs
from scheduler.drivers.checks import CONNECTION, Finding, Status, check_verbs
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import RequestError, SchedulerError
from scheduler.images import sandbox
from scheduler.lifecycle.actions.pool_check import KIND, subject_of
from scheduler.networks import nodes
from scheduler.pools import known_hosts
from scheduler.records import store
from scheduler.records.secrets import login_stamp
from scheduler.records.types import ImageState, PoolRecord, SrRecord, TaskRecord, TaskState
from scheduler.requests.pools import CheckPool, ExercisePool, WatchExercise
from scheduler.service.service import Context, handles
from scheduler.tasks.task_data.hosts import PoolCheckData
from scheduler.transactions.operations import TransactionContext
from scheduler.transactions.references import find_image

WATCH_S: Final = 0.5


@handles(CheckPool)
async def check_pool(request: CheckPool, context: Context) -> PoolCheck:
    record = await context.read(lambda connection: store.named(connection, PoolRecord, request.name))
    pools = context.pools
    try:
        pool = pools.link(record)
    except (SchedulerError, HypervisorError, ValueError) as error:
        remedy = f"Give the pool's password or CA file again, with `ringstead pool set {record.name}`."
        return PoolCheck(record.name, False, (Finding(CONNECTION, "settings", Status.FAILURE, str(error), remedy),))
    if access := access_verbs(pool):
        access.remember(await context.read(partial(_known_hosts, context, record)))
    try:
        findings = tuple(await check_verbs(pool).inspect())
    finally:
        with trio.move_on_after(5, shield=True):
            await pool.close()
    for each in await context.read(nodes.conflicts):
        text = "a node or host has this address, and so has a floating IP or port"
        remedy = "Delete the floating IP or port, which `ringstead status` names, or give the machine another address."
        findings += (Finding("networks", each.address, Status.FAILURE, text, remedy),)
    for gap, remedy in sandbox.gaps():
        seen = f"qemu-img can {gap} while it parses uploads"
        findings += (Finding("images", "the controller's machine", Status.WARNING, seen, remedy),)
    usable = any(each.area == CONNECTION and each.status is Status.OK for each in findings)
    return PoolCheck(record.name, usable, findings)


def _known_hosts(context: Context, pool: PoolRecord, connection: Connection) -> KnownHosts:
    """The controller's driver knows of renewals first, but it may not have noticed a `pool set` yet."""
    link = context.pools.links.get(pool.id)
    if link and link.login_stamp == login_stamp(connection, pool.id) and (access := access_verbs(link.hypervisor)):
        return access.known
    return known_hosts.load(connection, context.secrets, pool.id)


@handles(ExercisePool)
async def exercise_pool(request: ExercisePool, context: Context) -> ExerciseProgress:
    vlans = context.controller.self_service.vlans

    def work(transaction: TransactionContext) -> TaskRecord:
        pool = store.named(transaction.connection, PoolRecord, request.name, lock=True)
        subject, run = subject_of(pool.id), transaction.new_id()[-8:]
        transaction.not_busy("pool", pool.name, subject)
        earlier = max(
            store.all_of(transaction.connection, TaskRecord, subject=subject), key=lambda t: t.id, default=None
        )
        last = PoolCheckData(run=run, pool_id=pool.id) if earlier is None else PoolCheckData.of(earlier.data)
        data = PoolCheckData(
            run=run,
            pool_id=pool.id,
            image_id=_image_id(request, transaction.connection),
            sr=_sr_uuid(request, transaction.connection, pool),
            avoided_vlans=(vlans.start, vlans.stop),
            unclean_runs=(*last.unclean_runs, run),
            disowned=last.disowned,
        )
        return transaction.submit(KIND, subject, "", **data)

    return ExerciseProgress.of(await context.request(work))


def _image_id(request: ExercisePool, connection: Connection) -> str:
    if not request.image:
        return ""
    image = find_image(connection, request.image, None)
    if image.is_iso or image.state is not ImageState.READY:
        what = "an ISO" if image.is_iso else "not ready"
        raise RequestError(f"image {image.name} is {what}; name a disk image that has the guest tools installed")
    return image.id


def _sr_uuid(request: ExercisePool, connection: Connection, pool: PoolRecord) -> str:
    if not request.sr:
        return ""
    srs = store.all_of(connection, SrRecord, pool_id=pool.id)
    found = [
        each.id for each in srs if request.sr == each.name or (len(request.sr) >= 8 and each.id.startswith(request.sr))
    ]
    if len(found) != 1:
        choices = ", ".join(f"{each.name!r} ({each.id[:8]})" for each in srs)
        raise RequestError(f"pool {pool.name} has {len(found) or 'no'} SRs called {request.sr!r}; it has {choices}")
    return found[0]


@handles(WatchExercise)
async def watch_exercise(request: WatchExercise, context: Context) -> ExerciseProgress:
    def work(connection: Connection) -> None:
        task = store.find(connection, TaskRecord, request.task_id, lock=request.stop)
        if task is None or task.kind != KIND:
            raise store.NoSuchRecord(f"task {request.task_id} is not a pool check")
        if request.stop and task.state is TaskState.OPEN:
            store.change(connection, TaskRecord, task.id, data=replace(PoolCheckData.of(task.data), stop=True))

    await context.tools.database.transact(work)
    return ExerciseProgress.of(await context.controller.await_task(request.task_id, WATCH_S))
