"""The task behind `pool check --exercise`: one stage runs `scheduler.exercise`, and the next removes what it made.

Being a task gives it what it needs. Tasks of one subject run one at a time under a lease, so two runs never share a pool.
If the controller dies, the next one goes on to the removal. The reconciler leaves the claim of an open task alone.

The steps are never repeated: a report must describe one run. Findings are stored as they come, for whoever watches.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

import trio
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from scheduler.drivers.checks import Disowned, Finding, Status, check_verbs
from scheduler.drivers.hypervisor import Hypervisor, HypervisorError, TryAgain, Unreachable
from scheduler.errors import Conflict, SchedulerError
from scheduler.exercise.cleanup import Removal, remove_scratch
from scheduler.exercise.places import Place, first_places, second_places
from scheduler.exercise.scratch import MIB, Guest, Problem, Scratch, scratch_id
from scheduler.exercise.server_steps import VCPU_COUNT_MAX
from scheduler.exercise.steps import AREA, STEPS, failed, first_cause, run_steps
from scheduler.lifecycle.servers import from_image
from scheduler.placement.claim import Batch, Claim, DiskShare, HostShare, Role
from scheduler.pools.placement_requests import memory_claim_mib
from scheduler.records import store
from scheduler.records.types import TaskRecord
from scheduler.tasks.machine import DONE, Event, step
from scheduler.tasks.task_data.hosts import PoolCheckData
from scheduler.tasks.task_kinds import TaskKind
from scheduler.tasks.tools import Job, LostLease, Outcome

KIND: Final = "pool-check"
SAVE_EVERY_S: Final = 0.5
IMAGE_MEMORY_MIB_MIN: Final = 1024
REMOVAL_ATTEMPTS_MAX: Final = 5
"""While the pool is busy or silent; about eight seconds of waiting in all."""
REMOVAL: Final = "remove the scratch objects"


def subject_of(pool_id: str) -> str:
    """The subject of a pool's checks, and the owner of their claims."""
    return f"check-{pool_id}"


class _Journal:
    """The state of a running exercise, and its copy in the task."""

    def __init__(self, job: Job) -> None:
        self.state = job.data(PoolCheckData)
        self.scope = trio.CancelScope()
        """Cancelled when the operator stops the exercise."""
        self._job = job
        self._saving = trio.Lock()

    def add(self, finding: Finding) -> None:
        self.state = replace(self.state, findings=(*self.state.findings, finding))
        self._job.progress(len(self.state.findings) / len(STEPS))

    def progress(self, done: float) -> None:
        self.state = replace(self.state, step_done=round(done, 2))

    async def begin(self, step: str) -> None:
        self.state = replace(self.state, step=step, step_done=0.0)
        await self.save()

    async def remember(self, disowned: Disowned) -> None:
        self.state = replace(self.state, disowned=(*self.state.disowned, disowned))
        await self.save()

    async def save(self) -> None:
        """Save the exercise's state in its task, and cancel the exercise if it was asked to stop. Raises LostLease."""

        def write(connection: Connection) -> bool:
            self._job.fenced(connection)
            stored = store.find(connection, TaskRecord, self._job.task.id)
            assert stored is not None
            stop = PoolCheckData.of(stored.data).stop
            store.change(connection, TaskRecord, stored.id, data=replace(self.state, stop=stop))
            return stop

        async with self._saving:
            if await self._job.tools.database.transact(write):
                self.scope.cancel()
        await trio.lowlevel.checkpoint()

    async def keep_saving(self) -> None:
        """Save the journal regularly during a long step. The next `begin`, or the executor, deals with a failure."""
        while True:
            await trio.sleep(SAVE_EVERY_S)
            try:
                await self.save()
            except (LostLease, DBAPIError):
                continue


@asynccontextmanager
async def _scratch_connection(job: Job, pool_id: str) -> AsyncIterator[Hypervisor]:
    """Run a scratch connection to the pool during the block. Errors leave the block as they are, not in a group."""
    pool = check_verbs(job.tools.pools.hypervisor(pool_id)).scratch()
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(pool.run)
            yield pool
            nursery.cancel_scope.cancel()
    except ExceptionGroup as group:
        raise first_cause(group) from None
    finally:
        with trio.move_on_after(5, shield=True):
            await pool.close()


def _failure(job: Job, state: PoolCheckData, subject: str, error: Exception) -> Finding:
    try:
        checks = check_verbs(job.tools.pools.hypervisor(state.pool_id))
    except HypervisorError as missing:
        return Finding(AREA, subject, Status.FAILURE, str(missing), "See what `ringstead pool list` says of the pool.")
    return failed(checks, AREA, subject, error)


async def exercise_pool(job: Job) -> Outcome:
    """Run the steps. It always returns its state: after an exception the executor would store an older one."""
    journal = _Journal(job)
    if journal.state.step:
        remedy = "Run the check again. If the controller stops here again, send the report and the controller's log."
        journal.add(Finding(AREA, journal.state.step, Status.FAILURE, "the controller stopped in this step", remedy))
        return Outcome(data=journal.state)
    try:
        with journal.scope:
            await journal.begin("connect")
            async with _scratch_connection(job, journal.state.pool_id) as pool:
                await _exercise(job, journal, pool)
    except LostLease:
        raise
    except Exception as error:
        journal.add(_failure(job, journal.state, journal.state.step, error))
    if journal.scope.cancelled_caught:
        journal.add(Finding(AREA, "the remaining steps", Status.SKIPPED, "the check was interrupted"))
    return Outcome(data=journal.state)


async def _exercise(job: Job, journal: _Journal, pool: Hypervisor) -> None:
    await journal.begin("remove what earlier checks left")
    state = journal.state
    removal = await remove_scratch(pool, state.unclean_runs, state.disowned, journal.save)
    if removal.removed_count:
        noun = "objects" if removal.removed_count > 1 else "object"
        journal.add(Finding(AREA, state.step, Status.OK, f"{removal.removed_count} {noun}"))
    await journal.begin("reserve room")
    guest = await _guest(job, state.image_id)
    place, other = await _claim(job, state, pool, guest)
    journal.add(Finding(AREA, journal.state.step, Status.OK, str(place)))
    avoided = range(*state.avoided_vlans)
    scratch = Scratch(pool, state.run, guest, place, other, avoided, journal.remember, journal.progress)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(journal.keep_saving)
        await run_steps(scratch, journal.begin, journal.add)
        nursery.cancel_scope.cancel()


async def _guest(job: Job, image_id: str) -> Guest:
    if not image_id:
        return Guest()
    image = await from_image.read_image(job, image_id)
    return Guest(
        job.tools.images.source(image),
        max(image.disk_bytes, image.min_disk_bytes),
        max(image.min_ram_mib, IMAGE_MEMORY_MIB_MIN) * MIB,
        from_image.hardware(image.firmware, image),
    )


async def _claim(job: Job, state: PoolCheckData, pool: Hypervisor, guest: Guest) -> tuple[Place, Place | None]:
    """Claim a place, and a second one as the target of a move. Raises Problem."""
    owner, claims, inventory = job.task.subject, job.tools.claims, await pool.inventory(fresh=True)
    needs = memory_claim_mib(guest.memory_bytes_max // MIB, VCPU_COUNT_MAX) * MIB, guest.disk_bytes_max

    def first_granted(places: list[Place], role: Role) -> Place | None:
        for place in places:
            host = HostShare(place.host.uuid, needs[0] // MIB, VCPU_COUNT_MAX)
            claim = Claim(owner, "", host, (DiskShare(owner, place.sr.uuid, needs[1]),), role=role)
            try:
                claims.commit(Batch(scratch_id(state.run, role.value), (claim,)), guard=job.fenced)
            except Conflict:
                continue
            return place
        return None

    block = job.tools.database.block
    await block(lambda: claims.release([owner], guard=job.fenced))
    place = await block(lambda: first_granted(first_places(inventory, *needs, state.sr), Role.HELD))
    if place is None:
        raise Problem(
            f"no open host has {needs[0] // MIB} MiB of memory and an SR with {needs[1] // MIB} MiB free",
            "Make room, or enable a host. `ringstead host list` shows what is claimed of each.",
        )
    return place, await block(lambda: first_granted(second_places(inventory, *needs, place), Role.TARGET))


async def clean_pool(job: Job) -> Outcome:
    """Remove the scratch objects and release the claim. What stays counts as foreign, so it needs no claim."""
    journal = _Journal(job)
    await journal.begin(REMOVAL)
    state, began_at = journal.state, trio.current_time()
    try:
        async with _scratch_connection(job, state.pool_id) as pool:
            removal = await remove_scratch(pool, state.unclean_runs, state.disowned, journal.save)
    except (HypervisorError, SchedulerError, ValueError) as error:
        removal = Removal(0, ("any objects that the check created",), error)
    if isinstance(removal.error, TryAgain | Unreachable) and job.task.attempt + 1 < REMOVAL_ATTEMPTS_MAX:
        return Outcome(Event.AGAIN, "the scratch objects cannot be removed yet", state)
    await job.tools.database.block(lambda: job.tools.claims.release([job.task.subject], guard=job.fenced))
    journal.add(replace(_removal_finding(job, state, removal), took_s=round(trio.current_time() - began_at, 2)))
    if removal.error is None and not removal.left:
        journal.state = replace(journal.state, unclean_runs=(), disowned=())
    return Outcome(data=journal.state)


def _removal_finding(job: Job, state: PoolCheckData, removal: Removal) -> Finding:
    left = f"left: {', '.join(removal.left) or 'nothing that takes room'}"
    if removal.error is not None:
        finding = _failure(job, state, REMOVAL, removal.error)
        remedy = f"{finding.remedy} The next `pool check --exercise` removes what is left."
        return replace(finding, seen=f"{finding.seen}; {left}", remedy=remedy)
    if removal.left:
        remedy = (
            "They look like copies of scratch objects, but nothing proves it. Look at them, and delete them by hand."
        )
        return Finding(AREA, REMOVAL, Status.WARNING, left, remedy)
    return Finding(AREA, REMOVAL, Status.OK, "nothing is left")


KINDS: Final = (
    TaskKind(KIND, "check pool", PoolCheckData, destructive=False).with_stages(
        exercise=step(exercise_pool, "testing operations", "clean", "clean", exhausted=Event.NEXT),
        clean=step(clean_pool, "cleaning up", DONE, attempts_max=10),
    ),
)
