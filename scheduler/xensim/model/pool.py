"""A pool: its rows, disks, operations on their way and faults; what every message is handed.

`Pool` is the state, `Call` one message's view of it: who asked, the task that it reports to, and the two things that
messages do all the time, taking an operation on an object and taking time.

Time is told from outside (`Pool.clock`), uuids come from the random source given, disks from the store given: a pool is a
function of its calls.
"""

from __future__ import annotations

import contextlib
import datetime
import random
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from scheduler.xensim.model.allowed import refusal
from scheduler.xensim.model.database import Database, Row
from scheduler.xensim.model.disks import Disks
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.faults import Faults
from scheduler.xensim.model.jobs import Job, JobDelay, Jobs, Steps
from scheduler.xensim.model.latency import Latencies
from scheduler.xensim.model.schema import NULL, Stamp
from scheduler.xensim.model.screen import Screen
from scheduler.xensim.model.traffic import Flows

SLICES: Final = 10
"""Steps in which a task that takes long reports its progress."""
MESSAGES_MAX: Final = 1000
TASKS_MAX: Final = 1000
"""Finished tasks that are kept."""


def stamp(seconds: float) -> Stamp:
    """A time since 1970 as pools write it."""
    return Stamp(datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime("%Y%m%dT%H:%M:%SZ"))


@dataclass(frozen=True, slots=True)
class Account:
    user: str = "root"
    password: str = field(default="root", repr=False)
    role: str | None = None
    """One of `roles.ROLES`; None for the local superuser."""


class Pool:
    def __init__(
        self,
        name: str,
        *,
        clock: Callable[[], float],
        disks: Disks,
        seed: str,
        latencies: Latencies,
        account: Account,
        live_lag_s: float = 600.0,
    ) -> None:
        self.name = name
        self.clock = clock
        self.disks = disks
        self.random = random.Random(seed)
        self.latencies = latencies
        self.account = account
        self.users: dict[str, Account] = {}
        """By name, who may log in besides `account`."""
        self.live_lag_s = live_lag_s
        """How long a dead host is still called live."""
        self.database = Database(self.new_uuid)
        self.jobs = Jobs()
        self.faults = Faults()
        self.dead: set[str] = set()
        """References of hosts that do not answer."""
        self.job_of_operation: dict[str, Job] = {}
        """By task, or by the name under which a call without one stands in `current_operations`."""
        self.storage_migrations = 0
        """Storage migrations that this pool sends now."""
        self.listeners: dict[str, tuple[tuple[str, ...], int]] = {}
        """By session, what it hears of by `event.next`, and the generation up to which it was told."""
        self.flows: Flows = {}
        """By host, the rules of traffic that its switch was told."""
        self.read_only_data: set[str] = set()
        """VMs whose guests cannot write below `vm-data` in XenStore."""
        self.screens: dict[str, Screen] = {}
        """By VM, what its console shows; made when somebody looks."""
        self.nbd_servers: dict[str, Callable[[], dict[str, object]]] = {}
        """By host reference, what `VDI.get_nbd_info` says of it."""
        self.certificate_pem = ""
        """The certificate of all hosts, where they were given one."""
        self.certificate_of: Callable[[Row], str] = lambda _host: self.certificate_pem
        """A host's certificate as PEM; whoever serves the pool sets it."""
        self.urls: dict[str, str] = {}
        """By host reference, where it is served."""
        self.jobs.run_due(clock())

    def new_uuid(self) -> str:
        return str(uuid.UUID(int=self.random.getrandbits(128), version=4))

    def now(self) -> Stamp:
        """The time, as records hold it."""
        return stamp(self.clock())

    @property
    def row(self) -> Row:
        return self.database.one("pool")

    @property
    def master(self) -> Row:
        return self.database.get("host", self.row["master"])

    def promote(self, host: Row) -> None:
        """Make a host the master; sessions end with the old one."""
        self.database.set(self.row, master=host.ref)
        for session in self.database.rows("session"):
            self.database.remove(session)

    def renew_certificate(self, host: Row) -> None:
        """Give a host another certificate. Open connections go on, as they do when stunnel reloads."""
        self.database.set(host, certificates=(f"OpaqueRef:{self.new_uuid()}",))

    def is_live(self, host: Row) -> bool:
        """Whether the pool believes that a host lives."""
        metrics = self.database.find("host_metrics", host["metrics"])
        return metrics is not None and bool(metrics["live"])

    def url(self, host: Row) -> str:
        """Return the URL at which a host is served, without a slash at the end."""
        return self.urls.get(host.ref) or f"http://{host['address']}"

    def reach(self, host: Row) -> None:
        """Pass a call on to a host. Raises Failure HOST_OFFLINE or CANNOT_CONTACT_HOST when it is dead."""
        if not self.is_live(host):
            raise Failure("HOST_OFFLINE", host.ref)
        if host.ref in self.dead:
            raise Failure("CANNOT_CONTACT_HOST", host.ref)

    def announce(self, name: str, cls: str, about: Row, body: str = "", priority: int = 5) -> Row:
        """A message of the pool's own to its operators."""
        messages = self.database.rows("message")
        if len(messages) >= MESSAGES_MAX:
            self.database.remove(messages[0])
        return self.database.add(
            "message", name=name, cls=cls, obj_uuid=about.uuid, body=body, priority=priority, timestamp=self.now()
        )

    def later(self, seconds: float, action: Callable[[], None]) -> Job:
        """Do something when a time has passed, on nobody's behalf."""

        def steps() -> Steps:
            yield JobDelay(seconds)
            action()

        return self.jobs.start("later", steps(), lambda _result, _failure: None)

    def trim_tasks(self) -> None:
        """Forget the oldest finished tasks beyond what is kept."""
        tasks = self.database.rows("task")
        excess = len(tasks) - TASKS_MAX
        for task in tasks:
            if excess <= 0:
                break
            if task["status"] in ("success", "failure", "cancelled"):
                self.database.remove(task)
                excess -= 1


@dataclass(slots=True)
class Call:
    pool: Pool
    session: Row
    method: str
    operation: str
    """The name under which it stands in `current_operations`: its task's reference, if it has one."""
    task: Row | None = None
    reached: float = 0.0
    """Progress, 0 to 1."""
    site: Any = None
    """The other pools of this process, for migrations between them."""

    @property
    def database(self) -> Database:
        return self.pool.database

    @contextlib.contextmanager
    def doing(self, row: Row, operation: str, *, forced: bool = False) -> Iterator[None]:
        """Hold an operation on an object from here to the end of the block; forced, also without the guest's consent.

        Raises the Failure that says why the object does not allow it.
        """
        refused = refusal(self.pool, row, operation)
        if refused is not None and not (forced and refused.code == "VM_LACKS_FEATURE"):
            raise refused
        with self.marking(row, operation):
            yield

    @contextlib.contextmanager
    def marking(self, row: Row, operation: str, database: Database | None = None) -> Iterator[None]:
        """Mark an operation on the object during the block, like `doing` but without asking whether it is allowed.

        An object of another pool comes with its `database`.
        """
        database = database or self.database
        key = self.operation
        while key in row["current_operations"]:
            key += "+"
        database.set(row, current_operations={**row["current_operations"], key: operation})
        try:
            yield
        finally:
            if database.find(row.cls, row.ref) is row:
                rest = {name: what for name, what in row["current_operations"].items() if name != key}
                database.set(row, current_operations=rest)

    def spend(self, seconds: float, *hosts: Row, to: float | None = None, cancellable: bool = True) -> Steps:
        """Take time, in the slices in which progress is reported; `to` is the progress at its end."""
        seconds *= self.pool.latencies.factor
        references = tuple(host.ref for host in hosts)
        slices = SLICES if seconds >= 1.0 or to is not None else 1
        begin = self.reached
        for index in range(slices):
            yield JobDelay(seconds / slices, references, cancellable)
            if to is not None:
                self.progress(begin + (to - begin) * (index + 1) / slices)

    def progress(self, fraction: float) -> None:
        self.reached = fraction
        if self.task is not None and self.database.find("task", self.task.ref) is self.task:
            self.database.set(self.task, progress=round(fraction, 3))


def null_or(row: Row | None) -> str:
    return NULL if row is None else row.ref
