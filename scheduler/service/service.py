"""The one way into the cloud: who asks, for what, and whether they may.

Problem: the command line, several HTTP APIs and a web page offer the same operations. Rules that one of them has and
another lacks are holes, and so is an operation that forgets to ask whether its caller may.

Idea: an operation is a frozen value of `scheduler.requests`, and one function of this package `handles` it.
`CloudService.ask` is all that an API can call. It asks `may` first, then runs the handler, and turns what goes wrong into a
`ServiceError` with a kind. An API translates its requests into these values, and answers and kinds into its own words, and
has no rules of its own.

Rejected: a method for each operation that calls `may` itself. One that forgets looks like all others.

What changes something names its project, and the thing is looked for there. To look, a request may leave the project out: it
means any, `may` is asked just that, and asked again about the project of each thing that is found.
`scheduler.transactions.references` resolves what a request refers to, and `defaults.py` fills in what it leaves out.
"""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, cached_property, partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar, cast

from sqlalchemy import Connection

from old_imports import renamed_in
from scheduler.drivers.hypervisor import Hypervisor, HypervisorError, PoolInventory
from scheduler.errors import ErrorKind, ServiceError
from scheduler.images.library import ImageLibrary
from scheduler.networks import ports
from scheduler.networks.errors import Unenforceable
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.applications.stacks import IN_PROGRESS, ROLLBACK, StackRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.store import NoSuchName
from scheduler.records.types import PoolRecord
from scheduler.requests.base import A, Request, Resource
from scheduler.service.errors import explain, in_other_projects
from scheduler.service.host_names import without_hosts
from scheduler.service.request_limits import check_limits
from scheduler.tasks.tools import Tools
from scheduler.transactions import size_guard
from scheduler.transactions.database_parts import PartGuard, is_guarded
from scheduler.transactions.operations import NoPlace, TransactionContext
from scheduler.transactions.references import other_owners

if TYPE_CHECKING:  # commands import this module, and must not load the controller
    from scheduler.lifecycle.controller import Controller
    from scheduler.managed_databases.engine.runner import DatabaseRunner
    from scheduler.records.applications.databases import DatabaseRecord
    from scheduler.stacks.engine.runner import Engine
    from scheduler.stacks.state import Ask

__getattr__ = renamed_in(__name__)

DEFAULT_PROJECT: Final = "default"
"""Owns what an operator creates without naming a project."""


@dataclass(frozen=True, slots=True)
class Caller:
    """Who asks. `project` is the one that they are logged in to; `admin` says that they run the cloud."""

    user: str
    project: str = ""
    admin: bool = False
    request_id: str = ""
    created_us: int = field(default=0, compare=False)
    """When the user was created. A later user of the same name is somebody else."""
    database_id: str = field(default="", kw_only=True)
    """Set where the controller itself asks, for the parts of this database instance."""
    is_restricted: bool = field(default=False, kw_only=True)
    """They use a restricted application credential, and must not read the secrets that would outlast it."""


May = Callable[[Caller, str, Resource], bool]
"""Whether a caller may do an action (`server.delete`) with a resource. Several threads ask at the same time."""
PresentRights = Callable[[Caller], Awaitable[Caller]]
"""What is left of an earlier caller's rights. Raises ServiceError if they may no longer change their project."""
Guard = Callable[[Connection], None]
Connect = Callable[[PoolRecord, str], Hypervisor]
"""Makes the connection to a pool from its record and password. ValueError where these make no sense."""


class Named(Protocol):
    @property
    def name(self) -> str: ...


N = TypeVar("N", bound=Named)


@dataclass(frozen=True)
class Context:
    """What an operation is carried out with, and for whom."""

    controller: Controller
    images: ImageLibrary
    secrets: PoolSecrets
    connect: Connect
    may: May
    caller: Caller
    action: str
    check_ids: Callable[[Connection], None] = lambda _: None
    """Locks and checks the ids that the request has chosen; see `scheduler.service.repeats`."""
    service: CloudService = field(default=cast("CloudService", None), kw_only=True)
    """Absent only in a context that code for an earlier release has made."""
    guard: Guard | None = field(default=None, kw_only=True)
    """Raises once the sender has lost the lease under which it asks."""

    @property
    def tools(self) -> Tools:
        return self.controller.tools

    @property
    def pools(self) -> Pools:
        return self.controller.tools.pools

    async def read(self, work: Callable[[Connection], A]) -> A:
        """One transaction that starts no task."""

        def guarded(connection: Connection) -> A:
            if self.guard:
                self.guard(connection)
            return work(connection)

        return await self.controller.read(guarded)

    async def handle(self, request: Request[A]) -> A:
        """Run the handler of a request's class, or of its nearest base class."""
        for kind in type(request).__mro__:
            handler: Handler[A] | None = handlers().get(kind)
            if handler is not None:
                with store.watching(self._part_guard(request)):
                    return await handler(request, self)
        raise NotImplementedError(f"{type(request).__name__} has no handler")

    def _part_guard(self, request: Request[Any]) -> PartGuard | None:
        who = self.caller
        if is_guarded(request.action, is_read=request.is_read, by_admin=who.admin):
            return PartGuard(request.resource.project or who.project, who.admin, who.database_id)
        return None

    async def request(self, work: Callable[[TransactionContext], A]) -> A:
        """One transaction in the caller's name: tasks record who asked, and locks of servers hold."""
        who = self.caller
        return await self.controller.request(
            lambda transaction: self.with_free_ids(work)(
                replace(
                    transaction,
                    user=who.user,
                    request_id=who.request_id,
                    obeys_locks=not who.admin,
                    by_admin=who.admin,
                    secrets=self.secrets,
                )
            )
        )

    def with_free_ids(self, work: Callable[[TransactionContext], A]) -> Callable[[TransactionContext], A]:
        """Return a function that runs `work` after `guard` and `check_ids`. `request` does this by itself."""

        def checked(transaction: TransactionContext) -> A:
            if self.guard:
                self.guard(transaction.connection)
            self.check_ids(transaction.connection)
            return work(transaction)

        return checked

    def require(self, kind: str, name: str, project: str = "") -> None:
        """Go on only if the caller may do this with that, too. ServiceError."""
        if not self.sees(kind, name, project):
            where = f" in project {project}" if project else ""
            what = " ".join(word for word in (kind, name) if word)
            raise ServiceError(ErrorKind.FORBIDDEN, f"{self.caller.user} may not do {self.action} with {what}{where}")

    @property
    def is_operator(self) -> bool:
        """Whether the caller has the right to the pools, and so may use their own names."""
        return self.sees("pool", "")

    def searched(self, project: str) -> str:
        """Return the project that a request searches.

        If it names none, that is the caller's, or for the operator all ("").
        """
        return project or ("" if self.is_operator else self.caller.project)

    def check_addresses(self, connection: Connection, network: str, project: str, *addresses: str) -> None:
        """Run `ports.check_addresses`, unless the operator asks."""
        if not self.is_operator:
            ports.check_addresses(connection, network, project, addresses)

    def inventories(self) -> list[PoolInventory]:
        """The pools as they were last seen."""
        return [link.inventory for link in self.pools.links.values() if link.inventory is not None]

    def readable(self, text: str) -> str:
        """What pools or hosts have said, as the caller may read it."""
        if not text or self.sees("host", ""):
            return text
        return without_hosts(text, [host for pool in self.inventories() for host in pool.hosts])

    def require_operator(self, deed: str) -> None:
        """Require the right to the pools, for what concerns all projects. ServiceError."""
        if not self.is_operator:
            raise ServiceError(ErrorKind.FORBIDDEN, f"only administrators may {deed}")

    def sees(self, kind: str, name: str, project: str = "") -> bool:
        """Whether the caller may have that in an answer."""
        return self.may(self.caller, self.action, Resource(kind, name, project))

    def visible(self, kind: str, things: Iterable[N]) -> tuple[N, ...]:
        """Return those of these records that the caller may have in an answer."""
        return tuple(thing for thing in things if self.sees(kind, thing.name, str(getattr(thing, "project", ""))))


Handler = Callable[[Any, Context], Awaitable[A]]
_HANDLERS: Final[dict[type[Request[Any]], Handler[Any]]] = {}


def handles(kind: type[Request[A]]) -> Callable[[Handler[A]], Handler[A]]:
    """A decorator for the one function that carries out such requests. mypy checks the type of its answer."""

    def register(handler: Handler[A]) -> Handler[A]:
        assert kind not in _HANDLERS, f"{kind.__name__} has two handlers"
        kind.load_types()
        _HANDLERS[kind] = handler
        return handler

    return register


@cache
def handlers() -> Mapping[type[Request[Any]], Handler[Any]]:
    """The handlers in all modules of this package, by the class of their requests."""
    for module in pkgutil.walk_packages(importlib.import_module("scheduler.service").__path__, "scheduler.service."):
        importlib.import_module(module.name)
    return _HANDLERS


class CloudService:
    """One cloud, as every API sees it. `images` is where images are kept, `may` says who may do what."""

    def __init__(
        self, controller: Controller, images: ImageLibrary, secrets: PoolSecrets, connect: Connect, may: May
    ) -> None:
        self._parts = (controller, images, secrets, connect, may)
        self.present_rights: PresentRights | None = None
        """Without it, rights never change."""
        self.has_rights: Callable[[Caller], Awaitable[bool]] | None = None
        """Whether `present_rights` passes, by the newest records instead of a cache."""
        handlers()  # so that the first request does not wait for the imports

    @property
    def tools(self) -> Tools:
        """The tools for `consoles.open_console`, which has a token instead of a caller."""
        return self._parts[0].tools

    @property
    def is_from_before_0_4(self) -> bool:
        return self._parts[0].is_from_before_0_4

    @cached_property
    def stacks(self) -> Engine:
        """Stacks make progress only while somebody runs it."""
        from scheduler.stacks.engine.runner import Engine

        return Engine(self._parts[0].name, self.tools, self._parts[2], self._log_in)

    @cached_property
    def databases(self) -> DatabaseRunner:
        """Managed databases are built and watched only while somebody runs it."""
        from scheduler.managed_databases.engine.runner import DatabaseRunner
        from scheduler.managed_databases.load import report_load

        async def ask(record: DatabaseRecord, guard: Guard, request: Request[A]) -> A:
            user = f"database {record.name}"
            caller = Caller(user, record.project, request_id=record.operation_id, database_id=record.id)
            return await self.ask(caller, request, guard=guard)

        runner = DatabaseRunner(self._parts[0].name, self.tools, self._parts[2], ask)
        runner.on_status = partial(report_load, self._parts[0].monitor.database_reports)
        return runner

    async def _log_in(self, stack: StackRecord, guard: Guard | None) -> Ask:
        actor = stack.actor if stack.status == IN_PROGRESS else stack.author
        caller = Caller(actor.user, stack.project, actor.is_admin, created_us=actor.created_us)
        caller = await self.present_rights(caller) if self.present_rights else caller
        # Any member can cause a signal, so the work between operations never has an administrator's rights.
        # Nor has a rollback from or to a member's template.
        is_by_admin = stack.author.is_admin and (stack.good_by_admin or not stack.good_source_id)
        is_own_work = stack.status == IN_PROGRESS and (stack.action != ROLLBACK or is_by_admin)
        return partial(self.ask, caller if is_own_work else replace(caller, admin=False), guard=guard)

    async def ask(self, caller: Caller, request: Request[A], *, guard: Guard | None = None) -> A:
        """Carry out a request, if its caller may. ServiceError."""
        context = Context(*self._parts, caller, request.action, service=self, guard=None if request.is_read else guard)
        resource = request.resource
        context.require(resource.kind, resource.name, resource.project)
        if not caller.admin:
            await check_limits(request)
        # The parts of a database instance are built, replaced and repaired by the controller.
        is_free = request.is_read or caller.database_id or not size_guard.is_bounded(request.action)
        try:
            with size_guard.guarding("" if is_free else resource.project or ("" if caller.admin else caller.project)):
                return await _perform(request, context)
        except ServiceError:
            raise
        except Exception as error:
            explained = explain(error)
            if explained is None:
                raise
            if isinstance(error, HypervisorError | Unenforceable | NoPlace):
                explained = ServiceError(explained.kind, context.readable(str(explained)))
            raise explained from error


async def _perform(request: Request[A], context: Context) -> A:
    try:
        return await request.perform(context)
    except NoSuchName as missing:
        if context.caller.admin and missing.project:
            projects = await context.read(partial(other_owners, missing=missing))
            if projects:
                raise in_other_projects(missing, projects) from missing
        raise
