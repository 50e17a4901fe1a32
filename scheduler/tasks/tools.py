"""The dependencies of actions, and their results.

Each action (`scheduler.lifecycle.actions`) is a function of these tools and a task. Everything that is not pure
comes from here: the database, the claims, the pools, the choice of hosts, the images, the clock. So the same actions run
in the controller and, on a pool in memory with a clock that a test turns, in a history of faults.
"""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from scheduler.claims.claim import Claims, Guard
from scheduler.claims.rows import read_claims
from scheduler.drivers.hypervisor import (
    HypervisorError,
    MigrationFailed,
    NextHost,
    NextSr,
    Superseded,
    TryAgain,
    Unreachable,
)
from scheduler.drivers.metrics import MetricStore
from scheduler.drivers.replication import MasterKeyIds
from scheduler.errors import ClaimStateError, Conflict, KeyReused, KeySpent, NoValidHost, QuotaExceeded, SchedulerError
from scheduler.images.library import ImageLibrary as ImageLibrary
from scheduler.images.library import ImageUnreadable as ImageUnreadable
from scheduler.leases.suspects import Suspects
from scheduler.placement.claim import Change as ClaimsChange
from scheduler.placement.claim import Claim, Role
from scheduler.placement.placement import Explanation, VolumePlacement
from scheduler.placement.request import ServerRequest, VolumeRequest
from scheduler.placement.resources import Host, Sr
from scheduler.pools.links import Pools
from scheduler.records.mapping.json_fields import JsonFields
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import TaskData, TaskRecord
from scheduler.sql.database import Database
from scheduler.tasks import task_fence
from scheduler.tasks.machine import Event
from scheduler.tasks.periodic import PeriodicJobs

if TYPE_CHECKING:  # commands import this module, and must not load numpy
    from scheduler.backups.replica import OpenBucket
    from scheduler.backups.store import BackupStore
    from scheduler.claims.booking import Booked
    from scheduler.placement.moves import Move, MovePlan
    from scheduler.tasks.machine_services import MachineServices

LACKS: Final = "lacks"
"""The key of `TaskData.lacks`, which is CAPACITY or QUOTA. A released name."""
CAPACITY: Final = "capacity"
QUOTA: Final = "quota"

D = TypeVar("D", bound=JsonFields)
Change = Callable[[Connection], object]
"""A change of records, made in the transaction in which the task goes on."""


class LostLease(Exception):
    """Another controller has taken the task up: stop, and touch nothing more."""


class Chooser(Protocol):
    """Who chooses hosts and SRs, by what is there and what is claimed now. Calls may block."""

    def book(self, request: ServerRequest, key: str, role: Role = Role.HELD, *, guard: Guard | None = None) -> Booked:
        """Choose where a server goes and claim it. NoValidHost, QuotaExceeded and what else `Booking.book` raises."""
        ...

    def book_volume(self, request: VolumeRequest, key: str, *, guard: Guard | None = None) -> Booked:
        """Choose where a volume goes and claim it. NoValidSr, and as above."""
        ...

    def book_together(self, moves: Sequence[Move], key: str, *, guard: Guard | None = None) -> ClaimsChange:
        """Claim where servers that move together go, for all of them or for none. Conflict, ClaimStateError."""
        ...

    def explain(self, request: ServerRequest) -> Explanation:
        """The choice, with a verdict on every host."""
        ...

    def place_volume(self, request: VolumeRequest) -> VolumePlacement:
        """Return where a volume would go; nothing is claimed. Raises NoValidSr."""
        ...

    def place_copy(
        self,
        size_bytes: int,
        kept: Collection[str],
        *,
        excluded: Collection[str] = (),
        host_id: str | None = None,
        beside: Collection[str] = (),
        taken: Mapping[str, int] | None = None,
    ) -> str:
        """The store for a copy on the ring that replaces another; nothing is claimed. NoValidSr."""
        ...

    def plan_evacuation(self, host_ids: Sequence[str], servers: Mapping[str, ServerRequest]) -> MovePlan:
        """How to empty these hosts of the servers on them; `servers` has what each server would be asked with today."""
        ...

    def reserve_around(self, host_id: str) -> Mapping[str, str]:
        """The `Size.domains` for a server that grows on this host."""
        ...

    def plan_restarts(self, lost: Collection[str], servers: Mapping[str, ServerRequest]) -> MovePlan:
        """Plan where these servers go without the `lost` hosts. They get room in the order given."""
        ...

    def plan_rebalance(self, host_ids: Sequence[str], servers: Mapping[str, ServerRequest]) -> MovePlan:
        """How to level the load of these hosts by moving some of these servers among them."""
        ...

    def hosts(self) -> tuple[Host, ...]:
        """The hosts that it chooses among."""
        ...

    def srs(self) -> tuple[Sr, ...]:
        """All SRs that placement knows."""
        ...

    def claimed_copies(self) -> Mapping[str, tuple[str, ...]]:
        """The stores that are claimed for each disk on the ring, by disk id."""
        ...

    def note_failure(self, host_id: str) -> None:
        """A build failed there: weigh it down for a while."""
        ...


@dataclass(frozen=True)
class Tools:
    """Everything that actions need. `lease_clock` tells the time by which leases run out; None: `now_s` does."""

    database: Database
    claims: Claims
    pools: Pools
    chooser: Chooser
    images: ImageLibrary
    now_s: Callable[[], float]
    new_id: Callable[[], str]
    lease_clock: Callable[[Connection], float] | None = None
    backups: BackupStore | None = None
    is_time_agreed: Callable[[], bool] = field(default=lambda: True)
    """Whether the clocks of a majority of the machines agree with `now_s`."""
    secrets: PoolSecrets | None = None
    """Opens guests' passwords for their config drives."""
    replica_buckets: OpenBucket | None = None
    has_format_4: Callable[[], bool] = field(default=lambda: True)
    """Whether no node can go back to release 0.3, which must not see the ring."""
    has_format_5: Callable[[], bool] = field(default=lambda: True)
    """Whether no node can go back to release 0.4. It is also false while no device answers."""
    master_keys: Callable[[], Awaitable[MasterKeyIds]] | None = None
    """Finds the master key that is to wrap the keys of disks."""
    encrypts_backups: Callable[[], Awaitable[bool | None]] | None = None
    """Tells whether new backups are encrypted; None if the store does not say."""
    jobs: PeriodicJobs = field(default_factory=PeriodicJobs)
    buckets: Callable[[Any, str, bool, Callable[[], Awaitable[None]]], Awaitable[Any]] | None = None
    """Carries out a request about a bucket, given its user, whether that is an administrator, and a check of the lease."""
    metrics: MetricStore | None = None
    site: MachineServices | None = None
    """The cluster that installs machines."""
    suspects: Suspects = field(default_factory=Suspects)

    def lease_now_s(self, connection: Connection) -> float:
        """Read the clock by which leases run out."""
        return self.now_s() if self.lease_clock is None else self.lease_clock(connection)


@dataclass(frozen=True)
class Outcome:
    """How an action ended.

    data      the fields that are given in it replace those of the task
    changes   changes of records, committed together with the task's next stage
    """

    event: Event = Event.OK
    reason: str = ""
    data: TaskData = field(default_factory=TaskData)
    changes: Sequence[Change] = ()


@dataclass(frozen=True)
class Job:
    tools: Tools
    task: TaskRecord
    progress: Callable[[float], None]

    def data(self, kind: type[D]) -> D:
        """The task's data as one of the classes of `scheduler.tasks.task_data`. ValueError if it is no such task."""
        return kind.of(self.task.data)

    @property
    def build(self) -> int:
        """The fencing token that a pool sees: later tasks, and later holders of one task, have higher ones."""
        return (self.task.id << 20) | min(self.task.fence, (1 << 20) - 1)

    @property
    def claim_key(self) -> str:
        """The idempotency key of what this attempt claims. Whoever performs the same attempt again has the same one."""
        return f"task{self.task.id}.{self.task.round}.{self.task.attempt}"

    async def holds(self, owner: str) -> tuple[Claim | None, Claim | None]:
        """What an owner holds, and what it moves to."""
        database = self.tools.database
        if getattr(self.tools.claims, "engine", None) is database.engine:
            claims = await database.look_up(lambda connection: read_claims(connection, owner))
        else:
            claims = await database.block_briefly(lambda: self.tools.claims.of(owner))
        held = next((claim for claim in claims if claim.role is Role.HELD), None)
        return held, next((claim for claim in claims if claim.role is Role.TARGET), None)

    def fenced(self, connection: Connection | None) -> None:
        """A guard of changes of claims: LostLease where another controller has taken the task up, however long this one was
        stopped just before. Looked up in the change's own transaction, where claims have one."""
        if connection is None:
            with self.tools.database.engine.begin() as own:
                self.fenced(own)
        elif not task_fence.is_held(connection, self.task):
            raise LostLease(f"task {self.task.id} has another fence than {self.task.fence}")


_EVENTS: tuple[tuple[type[Exception], Event], ...] = (
    (TryAgain, Event.AGAIN),
    (Unreachable, Event.AGAIN),
    (NextHost, Event.NEXT),
    (NextSr, Event.NEXT),
    (MigrationFailed, Event.NEXT),
    (HypervisorError, Event.IMPOSSIBLE),
    (NoValidHost, Event.NO_ROOM),
    (KeyReused, Event.AGAIN),
    (KeySpent, Event.AGAIN),
    (ClaimStateError, Event.AGAIN),
    (ImageUnreadable, Event.AGAIN),
    (DBAPIError, Event.AGAIN),
    (SchedulerError, Event.IMPOSSIBLE),
)


def outcome_of(error: Exception) -> Outcome | LostLease | None:
    """What a failure means for the task; None for one that nobody foresaw."""
    if isinstance(error, Superseded):
        return LostLease(str(error))
    if isinstance(error, Conflict):
        return Outcome(Event.AGAIN if error.retry else Event.NO_ROOM, str(error))
    for kind, event in _EVENTS:
        if isinstance(error, kind):
            text = str(error.orig) if isinstance(error, DBAPIError) else str(error)
            lacks = QUOTA if isinstance(error, QuotaExceeded) else CAPACITY if isinstance(error, NoValidHost) else ""
            return Outcome(event, " ".join(text.split())[:1000], TaskData(lacks=lacks) if lacks else TaskData())
    return None


def mac_of(server_id: str, index: int) -> str:
    """A MAC for a server's interface: locally administered, the same whenever it is asked for."""
    digest = hashlib.sha256(f"{server_id}/{index}".encode()).digest()
    return "02:" + ":".join(f"{byte:02x}" for byte in digest[:5])
