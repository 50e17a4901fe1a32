"""The second half of `ringstead finish-restore`: what the cloud has lost, and bringing back what has a backup.

The controller says what is lost, and restores it. This finds the backups, here and in the buckets that they were
replicated to, and keeps a few restores going at a time. One that fails does not stop the others.
"""

from __future__ import annotations

import uuid
from collections import deque
from collections.abc import Callable, Collection, Generator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Final

import click

from ringstead.commands.cloud.client import WAIT_STEP_S, Controller
from ringstead.commands.cloud.following import REFUSALS_MAX
from ringstead.commands.output import safe_text
from ringstead.commands.progress import Progress
from ringstead.errors import ClusterDown, RingsteadError
from scheduler.backups.losses import Loss, choose_contents
from scheduler.records.types import TaskState
from scheduler.records.volume.backups import BackupRecord, BackupState
from scheduler.requests.backups import RecoverBackup, RestoreLost
from scheduler.requests.databases import CreateDatabase
from scheduler.requests.tasks import WaitForTask
from scheduler.tasks.holds import is_held

RESTORES_MAX: Final = 4
RestoreSteps = Generator[int, None, None]
"""Does one restore. It yields the number of each task that it has to wait for, and raises RingsteadError."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A complete backup. `place` is the bucket that has it; empty if this cluster does. `RecoverBackup` has the rest."""

    record: BackupRecord
    place: str = ""
    allow_unsigned: bool | None = None

    def __str__(self) -> str:
        made = f"{datetime.fromtimestamp(self.record.created_s, UTC):%Y-%m-%d %H:%M} UTC"
        return f"{self.record.name} of {made}" + (f" in {self.place}" if self.place else "")


class Backups:
    """All backups that a restore could use. One that this cluster has is preferred to its replicas."""

    def __init__(self, here: Collection[BackupRecord], elsewhere: Collection[Candidate]) -> None:
        good = [Candidate(each) for each in here if each.state is BackupState.AVAILABLE]
        self._by_id = {each.record.id: each for each in (*elsewhere, *good)}
        self._by_disk: dict[str, set[str]] = {}
        for backup_id, each in self._by_id.items():
            for disk in each.record.disks:
                self._by_disk.setdefault(disk.disk_id, set()).add(backup_id)

    def of(self, loss: Loss) -> dict[str, Candidate]:
        """Return the backup of each lost disk that has one."""
        ids = {backup_id for disk_id in loss.disk_ids for backup_id in self._by_disk.get(disk_id, ())}
        records = (self._by_id[each].record for each in sorted(ids & self._by_id.keys()))
        chosen = choose_contents(loss.disk_ids, loss.project, records)
        return {disk_id: self._by_id[backup.id] for disk_id, (backup, _) in chosen.items()}

    def cover(self, loss: Loss) -> bool:
        """Tell whether a server or volume has all the backups that it needs."""
        return self.of(loss).keys() >= set(loss.needed)

    def note_fetched(self, backup: Candidate) -> None:
        """Record that this cluster has a backup now."""
        self._by_id[backup.record.id] = replace(backup, place="")

    def note_bad(self, backup: Candidate) -> None:
        """Record that a backup can't be fetched, so that it is not chosen again."""
        self._by_id.pop(backup.record.id, None)


def restore_in_place(controller: Controller, loss: Loss, backups: Backups) -> RestoreSteps:
    """Fetch the backups of a server or volume, and restore it. If one is corrupt, the one before it is used."""
    failure = None
    while not loss.task_id:
        elsewhere = [each for each in backups.of(loss).values() if each.place]
        if not elsewhere:
            break
        remote = elsewhere[0]
        try:
            fetch = controller.send(RecoverBackup(remote.record, remote.place, remote.allow_unsigned), typed=True)
            if fetch.task_id:
                yield fetch.task_id
        except TaskFailed as error:
            failure = error
            click.echo(safe_text(f"Backup {remote} can't be fetched: {error}"), err=True)
            backups.note_bad(remote)
        else:
            backups.note_fetched(remote)
    if failure and not backups.cover(loss):
        raise failure
    yield loss.task_id or controller.send(RestoreLost(loss.id), typed=True)


def restored_name(loss: Loss) -> str:
    """Return the name of the instance that takes a lost database's place."""
    return f"{loss.name[:50]}-restored"


def restored_id(loss: Loss) -> str:
    """Return that instance's id. A repeated command finds the instance by it."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, f"restored:{loss.id}"))


def restore_database(controller: Controller, loss: Loss) -> RestoreSteps:
    """Begin a new instance from a lost one's repository. The controller goes on by itself."""
    controller.send(CreateDatabase(restored_name(loss), loss.project, source=loss.id, id=restored_id(loss)))
    yield from ()


class TaskFailed(RingsteadError):
    """A task has failed, or needs the operator. It is thrown into the work that waits for it."""


def work_off(
    controller: Controller, works: Sequence[tuple[Loss, RestoreSteps]], ended: Callable[[Loss, str], None]
) -> None:
    """Run the restores, and report each end with its error, if any. Raises ClusterDown."""
    waiting = deque(works)
    progress = Progress()
    running: deque[tuple[Loss, RestoreSteps, int]] = deque()

    def advance(loss: Loss, work: RestoreSteps, failure: str) -> None:
        """Resume a restore, with the failure of its last task if any. Queue its next task, or report its end."""
        try:
            task_id = work.throw(TaskFailed(failure)) if failure else next(work)
            running.append((loss, work, task_id))
            return
        except StopIteration:
            error = ""
        except ClusterDown:
            raise
        except RingsteadError as refusal:
            error = str(refusal)
        progress.clear()
        ended(loss, error)

    while waiting or running:
        if waiting and len(running) < RESTORES_MAX:
            advance(*waiting.popleft(), "")
            continue
        loss, work, task_id = running.popleft()
        task = controller.send(WaitForTask(task_id, WAIT_STEP_S / (len(running) + 1)), typed=True)
        if task.state is TaskState.OPEN and not is_held(task) and task.data.refusals < REFUSALS_MAX:
            running.append((loss, work, task_id))
            if loss.id == min(each.id for each, _, _ in running):  # the line stays with one restore
                verb = f"fetching its backup, {task.progress:.0%}" if task.kind == "backup-recover" else "restoring"
                progress.show(safe_text(f"{len(waiting) + len(running):,} to go; {loss.kind} {loss.name}: {verb}"))
            continue
        for notice in task.data.notices:
            click.echo(safe_text(f"note: {notice}"), err=True)
        if task.state is TaskState.DONE:
            advance(loss, work, "")
        else:
            advance(loss, work, task.error or f"task {task_id} has failed")
