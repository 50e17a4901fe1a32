"""What all requests share: their transaction, their errors and their common checks.

Problem: an invalid request must be refused at once and change nothing; a valid one must be carried out even if the
controller that accepted it crashes.

Idea: everything that needs no pool is validated first (names, states, running tasks, references). Then the record's new
state and the task are written together. The `*_operations` modules beside this one do so, each for one subject.

Rule: at most one task works on a server, and a second is refused with the first one's name; but a deletion cancels
whatever is open and comes after it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from sqlalchemy import Connection, func, select

from ringstead_common.messages import short
from scheduler.drivers.limits import DISK_BYTES_MAX as DISK_BYTES_MAX
from scheduler.drivers.limits import check_disk_bytes as check_disk_bytes
from scheduler.drivers.replication import RING
from scheduler.errors import RequestError, SchedulerError
from scheduler.formats.public_names import zone_label
from scheduler.placement.request import LOCAL, SHARED
from scheduler.placement.resources import Zone, zone_name
from scheduler.pools.links import UUID
from scheduler.pools.placement_requests import parse_zone
from scheduler.pools.zones import RecordedZones
from scheduler.records import store, tables
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import (
    ImageRecord,
    ImageState,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskData,
    TaskRecord,
    TaskState,
    VolumeRecord,
)
from scheduler.records.volume.backups import BackupRecord
from scheduler.tasks import holds, tasks
from scheduler.tasks.task_data.common import Uses
from scheduler.tasks.task_names import stage_text, task_text
from scheduler.transactions import references
from scheduler.transactions.references import find_image

NAME_CHARACTERS_MAX: Final = 63
_SETTLED: Final = frozenset({ServerState.ACTIVE, ServerState.STOPPED, ServerState.PAUSED, ServerState.SUSPENDED})


class Busy(SchedulerError):
    """The caller's: a task is at work on it. Wait for it, or delete the thing."""


class WrongStateForThis(SchedulerError):
    """The caller's: it is in a state in which this means nothing."""


class NoPlace(SchedulerError):
    """The cloud's or the project's: there is no room or no quota for it now. Nothing was done, and nothing is left.

    lacks   `scheduler.tasks.tools.CAPACITY` or `QUOTA`; empty where it is neither
    """

    def __init__(self, message: str, lacks: str = "") -> None:
        super().__init__(message)
        self.lacks = lacks


class InUse(SchedulerError):
    """The caller's: something else depends on it; that goes first."""


@dataclass(frozen=True)
class TransactionContext:
    """What a request is carried out with: a connection in a transaction, the time, new ids, and the zones that there are."""

    connection: Connection
    now_s: float
    new_id: Callable[[], str]
    zones: frozenset[Zone] = frozenset()
    user: str = ""
    """Who asks, if it is somebody; tasks remember it."""
    request_id: str = ""
    obeys_locks: bool = False
    by_admin: bool = False
    secrets: PoolSecrets | None = None
    ring_problem: str = ""
    """Why no disk can ask for the ring; empty if one can."""
    is_upgraded: Callable[[], bool] = field(default=lambda: True)
    """Whether no node can go back to release 0.3."""

    def require_ring(self) -> None:
        """Raise WrongStateForThis without the ring. Earlier releases would misread a record or task that names it."""
        if self.ring_problem:
            raise WrongStateForThis(self.ring_problem)

    def checked_storage(self, text: str) -> str:
        """A kind of storage that this cloud can have, or empty. RequestError, WrongStateForThis."""
        if text == RING:
            self.require_ring()
        return check_storage(text)

    def checked_conversion(self, text: str) -> str:
        """The kind of storage that disks are converted to, or empty. RequestError, WrongStateForThis."""
        if text not in ("", RING, LOCAL):
            raise RequestError(f"disks are converted to {RING} or {LOCAL}, not to {short(text)!r}")
        if text and self.ring_problem:
            raise WrongStateForThis(f"disks are converted only to and from the ring, but {self.ring_problem}")
        return text

    def submit(self, kind: str, subject: str, project: str, **data: Any) -> TaskRecord:
        """A new task. Pass `**` a value of its class in `scheduler.tasks.task_data`."""
        data |= TaskData(user=self.user, request=self.request_id) if self.user else {}
        return tasks.submit(self.connection, kind, subject, project, data, self.now_s)

    def not_locked(self, server: ServerRecord) -> None:
        """Raise WrongStateForThis if the server is locked against whoever asks."""
        if server.locked_by and self.obeys_locks:
            raise WrongStateForThis(f"server {server.name} is locked; `openstack server unlock` unlocks it")

    def not_busy(self, noun: str, name: str, subject: str) -> None:
        """Raise Busy while `subject` has an open task."""
        task = tasks.open_task(self.connection, subject)
        if task is not None and holds.is_held(task):
            raise Busy(f"{noun} {name} is busy: task {task.id}, {task_text(task)}, is {task.error}")
        if task is not None:
            raise Busy(f"{noun} {name} is busy: task {task.id}, {task_text(task)}, is {stage_text(task)}")


Desk = TransactionContext
"""The name in earlier versions."""


def check_name(noun: str, name: str) -> str:
    """A name that a person and a shell can handle. RequestError."""
    if not name or name != name.strip() or not name.isprintable():
        raise RequestError(
            f"{noun} name {short(name)!r} is empty, or begins or ends with a space, or cannot be printed"
        )
    if len(name) > NAME_CHARACTERS_MAX:
        raise RequestError(f"{noun} name {name[:20]!r}… is longer than {NAME_CHARACTERS_MAX} characters")
    if name.startswith("-") or "/" in name:
        raise RequestError(f"{noun} name {name!r} begins with a dash or holds a slash")
    return name


def check_zone(transaction: TransactionContext, text: str) -> str:
    """The zone as it is written everywhere (`r1z2`), if a host or a pool is in it. RequestError."""
    zone = parse_zone(text)
    if zone is None:
        return ""
    # A controller that has just started has not heard from the hosts yet.
    if zone not in transaction.zones and zone not in (
        zones := transaction.zones | RecordedZones(transaction.connection).all()
    ):
        known = (
            ", ".join(zone_label(zone_name(known)) for known in sorted(zones)) or "none until you add a host or a pool"
        )
        raise RequestError(f"there is no availability zone {text}; there are {known}")
    return zone_name(zone)


def known_zone(connection: Connection, text: str) -> str:
    """Check a zone's name against the recorded zones, for a look-up; `check_zone` is for the rest.

    Return the name, which is empty for none. Raises RequestError.
    """
    zone = parse_zone(text)
    if zone is None:
        return ""
    known = sorted(RecordedZones(connection).all())
    if zone not in known:
        listed = ", ".join(zone_label(zone_name(each)) for each in known) or "none until you add a host or a pool"
        raise RequestError(f"there is no availability zone {text!r}; there are {listed}")
    return zone_name(zone)


def check_own_root(server: ServerRecord, advice: str) -> None:
    """Raise WrongStateForThis for a server that has no root disk of its own."""
    if server.boots_from_volume:
        raise WrongStateForThis(f"server {server.name} boots from volume {server.options.boot_volume}: {advice}")


def check_storage(text: str) -> str:
    """A kind of storage, or empty. RequestError."""
    if text not in ("", LOCAL, SHARED, RING):
        raise RequestError(f"storage {short(text)!r} is not {LOCAL}, {SHARED} or {RING}")
    return text


def id_for_each(ids: Sequence[str], count: int) -> Sequence[str]:
    """The ids that a client chose for `count` new records, or empty ones. RequestError."""
    if ids and len(ids) != count:
        raise RequestError(f"the request creates {count} resources, but has {len(ids)} ids")
    return ids or [""] * count


def check_id(text: str) -> str:
    """An id that a client chose: a UUID, or empty. RequestError."""
    if text and not UUID.fullmatch(text):
        raise RequestError(f"{short(text)!r} is not a UUID in lower case")
    return text


def ready_image(connection: Connection, name: str, project: str = "", *, lock: bool = False) -> ImageRecord:
    """The image of that name, if the project can use it. NoSuchRecord, WrongStateForThis."""
    image = find_image(connection, name, project, lock=lock)
    if image.is_deactivated:
        raise RequestError(f"image {image.name} is deactivated")
    if image.state is not ImageState.READY:
        raise WrongStateForThis(f"image {image.name} is {image.state.value}{f': {image.fault}' if image.fault else ''}")
    return image


def idle_server(
    transaction: TransactionContext,
    name: str,
    project: str,
    states: Sequence[ServerState] = (),
    *,
    rescued_too: bool = False,
    cloned_too: bool = False,
) -> ServerRecord:
    """The server of that name, if nobody works on it and it is in one of these states. Busy, WrongStateForThis."""
    server = references.owned(transaction.connection, ServerRecord, name, project, lock=True)
    transaction.not_locked(server)
    transaction.not_busy("server", server.name, server.id)
    if not cloned_too:
        check_not_cloned(transaction.connection, server)
    if server.options.importing:
        raise WrongStateForThis(f"server {server.name} is not fully imported; import its file again, or delete it")
    if server.rescue_image and not rescued_too:
        raise WrongStateForThis(f"server {server.name} is in rescue; unrescue it first")
    if server.state not in (states or _SETTLED):
        may = " or ".join(sorted(state.value for state in states or _SETTLED))
        fault = f" ({server.fault})" if server.fault else ""
        raise WrongStateForThis(f"server {server.name} is {server.state.value}{fault}; this needs one that is {may}")
    return server


def check_not_cloned(connection: Connection, server: ServerRecord) -> None:
    """Raise Busy while a clone is copied from the server."""
    if task := tasks.open_clone(connection, server.id):
        clone = task.data.subject_name
        raise Busy(f"server {server.name} is being cloned; wait for task {task.id}, or delete server {clone}")


def check_no_backup_waits(connection: Connection, source: ServerRecord | VolumeRecord) -> None:
    """Raise InUse until the backups of a server or volume that somebody asked for have their snapshots.

    A backup waits for its source's other tasks, so it would save what an overwrite leaves. A scheduled backup was
    promised no particular content, and delays nothing.
    """
    for task in store.all_of(connection, TaskRecord, state=TaskState.OPEN, stage="snapshot"):
        backup = store.find(connection, BackupRecord, Uses.of(task.data).backup)
        if backup is not None and backup.source_id == source.id and not backup.schedule_id:
            raise InUse(
                f"backup {backup.name} has not taken its snapshots of {source.name} yet; wait until task {task.id} has"
            )


def check_unmarked(noun: str, name: str, marked_status: str) -> None:
    """Raise WrongStateForThis for what has a mark of `scheduler.service.resets`."""
    if marked_status:
        raise WrongStateForThis(
            f"an administrator has reset the status of {noun} {name} to {marked_status}; have it reset again first"
        )


def check_readable(connection: Connection, snapshot: SnapshotRecord) -> None:
    """Check that a volume's snapshot can be copied or backed up now. Raises WrongStateForThis, Busy."""
    check_unmarked("snapshot", snapshot.name, snapshot.marked_status)
    if (task := tasks.open_task(connection, snapshot.volume_id)) and task.kind == "volume-move":
        raise Busy(f"snapshot {snapshot.name} is moving with its volume; wait for task {task.id}")


def check_not_offloaded(server: ServerRecord) -> None:
    """Raise WrongStateForThis if the server is offloaded. Call it for work that needs the server's host."""
    if server.is_offloaded:
        raise WrongStateForThis(f"server {server.name} is offloaded; unshelve or start it first")


def open_task_count(connection: Connection) -> int:
    query = select(func.count()).where(tables.TASKS.c.state == "open")
    return int(connection.execute(query).scalar_one())
