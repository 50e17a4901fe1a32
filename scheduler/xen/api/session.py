"""Calls to a pool: a few sessions in worker threads, wherever the pool's master is.

XenAPI's binding blocks and is not thread-safe, so each call borrows one of a handful of workers: a binding object
with its own connection and its own login, used by one thread at a time. The pool has its own limit of threads: a pool
that hangs holds up nobody else's. A worker that is logged in and connected needs no thread (`exchange`).

Who is master changes. A host that is not answers a login with HOST_IS_SLAVE and the master's address; a master that
stepped down answers with SESSION_INVALID first, since sessions live in its memory; a dead one does not answer, and
then each other known host is asked for the way. `Whereabouts` is what the workers of a pool know together: the
addresses, and which one was the master last.

What is repeated, and what never: after SESSION_INVALID, HOST_IS_SLAVE or a refused connection the call was not done,
so it is sent again by itself. After `NoAnswer` only a message that reads is (`is_read`): the rest is left to the
caller, who can look.

A call that runs into its deadline, or whose task is cancelled, has its connection shut down under it, so the thread
ends at once and no thread is ever left behind waiting.

Secrets: no message, repr or log of this package has the password or a session; XML-RPC bodies are never logged.
"""

from __future__ import annotations

import contextlib
import re
import ssl
import threading
import time
import xmlrpc.client
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, TypeAlias

import trio
import XenAPI

from ringstead_common.control_characters import NOT_IN_XML
from ringstead_common.messages import short
from scheduler.drivers.access import KnownHosts
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.xen.api.connection import HostConnection, NotXenApi, RpcTransport, trust
from scheduler.xen.api.errors import (
    BadArgument,
    CertificateRefused,
    CredentialsRefused,
    NoAnswer,
    NotAXenPool,
    PoolUnreachable,
    SessionLost,
    WrongMaster,
    failure,
)
from scheduler.xen.api.settings import Address, BadPoolSettings, PoolSettings
from scheduler.xen.api.trust import Trust

Value: TypeAlias = "str | int | float | bool | Sequence[Value] | Mapping[str, Value]"
"""What a XenAPI parameter can be."""

API_VERSION = "2.0"
ORIGINATOR = "ringstead"
"""Sessions are counted by originator: a runaway of ours throws out no other tool's."""
TRIES = 3
"""The tries of a call that the pool refuses because of its session, or because it has another master."""
GRACE_S = 1.0
"""What a call gets on top of its deadline before its connection is shut down from outside."""
ADDRESSES_MAX = 64
"""The addresses of hosts of one pool that are remembered; XenServer's own limit for a pool."""
UNPRINTABLE = re.compile(NOT_IN_XML)


_REPEATABLE = frozenset({"event.from", "event.inject", "SR.scan", "host.list_methods"})


def is_read(method: str) -> bool:
    """Whether a message changes nothing, so that it can be sent again whatever became of the first one."""
    verb = method.rpartition(".")[2]
    return verb.startswith(("get_", "assert_", "compute_")) or method in _REPEATABLE


def on_the_wire(value: Any) -> Any:
    """A parameter as XML-RPC has it: integers are strings. Raises BadArgument for text that XML cannot carry."""
    if isinstance(value, str):
        if not value.isprintable() and UNPRINTABLE.search(value):
            raise BadArgument(f"{short(value)!r} holds control characters, which no name or value in XenAPI can have")
        return value
    if isinstance(value, (bool, float)):
        return value
    if isinstance(value, int):
        return str(value)
    if isinstance(value, (dict, Mapping)):
        return {on_the_wire(key): on_the_wire(item) for key, item in value.items()}
    return [on_the_wire(item) for item in value]


class Whereabouts:
    """The hosts of a pool as its workers know them: the likely master first. Thread-safe."""

    def __init__(self, addresses: Sequence[Address]) -> None:
        self._lock = threading.Lock()
        self._known = list(addresses)

    def first(self) -> Address:
        """The address to call first."""
        with self._lock:
            return self._known[0]

    def all(self) -> list[Address]:
        """Return all addresses to ask, the likely master first."""
        with self._lock:
            return list(self._known)

    def is_master(self, address: Address) -> None:
        """Note that this address took a login, so that it is tried first."""
        with self._lock:
            if address in self._known:
                self._known.remove(address)
            self._known.insert(0, address)
            del self._known[ADDRESSES_MAX:]

    def also(self, address: Address) -> None:
        """One more host of the pool."""
        with self._lock:
            if address not in self._known and len(self._known) < ADDRESSES_MAX:
                self._known.append(address)


class _OtherPool(PoolUnreachable):
    """A host took the login, but its pool is not the remembered one."""


class _NoJson(Exception):
    """A host, or a proxy before it, does not speak JSON-RPC. The call only reads, and is sent again as XML-RPC."""


class Worker:
    """One binding object: a connection and a login. Used by one thread at a time; `abort` from any."""

    def __init__(
        self, settings: PoolSettings, context: ssl.SSLContext, whereabouts: Whereabouts, trust: Trust | None = None
    ) -> None:
        self.trust = trust or Trust(settings, context)
        self._settings = settings
        self._context = context
        self._whereabouts = whereabouts
        self._session: XenAPI.Session | None = None
        self._transport: RpcTransport | None = None
        self._address: Address | None = None
        self._aborted = False
        self._tries_json = True

    def call(self, method: str, args: Sequence[Any], deadline: float, *, tries: int = TRIES) -> Any:
        """Call a message of the pool, wherever its master is; `deadline` is of `time.monotonic`."""
        for _ in range(tries):
            session = self._login(deadline)
            try:
                return self._send(session, method, args, deadline)
            except (SessionLost, WrongMaster) as error:
                self.forget()
                if isinstance(error, WrongMaster):
                    self._learn(error)
                problem: Exception = error
            except (PoolUnreachable, CertificateRefused) as error:  # the master that was; nothing was sent
                self.forget()
                problem = error
        message = f"pool {self._settings.name}: new sessions expire before the first call: {problem}"
        if isinstance(
            problem, SessionLost
        ):  # the call was not done, and whose session it is the caller may know better
            raise SessionLost(message, problem.code)
        raise NoAnswer(message)

    @property
    def is_ready(self) -> bool:
        """Whether it can call without connecting or logging in."""
        is_at_master = self._session is not None and self._address == self._whereabouts.first()
        return is_at_master and self._transport is not None and self._transport.is_open

    async def call_in_place(self, method: str, args: Sequence[Any]) -> Any:
        """Make a call like `call`, but from trio, while `is_ready`.

        After SessionLost or WrongMaster the call was not done.
        """
        assert self._transport is not None
        full, as_json = (self.handle()[1], *args), method == "event.from" and self._tries_json
        try:
            if as_json:
                return self._value(await self._transport.request_json(method, full), method)
            answers = await self._transport.request_in_place(xmlrpc.client.dumps(full, method).encode())
            return self._value(answers[0] if len(answers) == 1 else answers, method)
        except NotXenApi as error:
            if as_json:
                self._tries_json = False
                raise _NoJson from None
            raise self._nonsense(False, method, str(error)) from None
        except (SessionLost, WrongMaster) as error:
            self.forget()
            if isinstance(error, WrongMaster):
                self._learn(error)
            raise

    @property
    def is_logged_in(self) -> bool:
        """Whether it has a session, and so probably an open connection."""
        return self._session is not None

    def handle(self) -> tuple[Address, str]:
        """Return where this worker is logged in, and its session. Call it only after a call to the pool."""
        assert self._address is not None
        assert self._session is not None
        return self._address, str(self._session.handle)

    def forget(self) -> None:
        """Drop connection and login."""
        if self._transport is not None:
            self._transport.close()
        self._session = self._transport = self._address = None

    def logout(self, deadline: float) -> None:
        """End the session at the pool, if there is one and the pool answers."""
        if self._session is not None:
            with contextlib.suppress(HypervisorError):  # it ends by itself after a day
                self._send(self._session, "session.logout", (), deadline)
        self.forget()

    def abort(self) -> None:
        """End the call that is under way, for good. Any thread may call it."""
        self._aborted = True
        transport = self._transport
        if transport is not None:
            transport.abort()

    def _learn(self, error: WrongMaster) -> Address | None:
        base = self._address or self._whereabouts.first()
        try:
            master = base.beside(error.master)
        except BadPoolSettings:
            return None
        self._whereabouts.is_master(master)
        return master

    def _login(self, deadline: float) -> XenAPI.Session:
        """A session at the master. Tries what is known, and where that points to."""
        if self._session is not None and self._address == self._whereabouts.first():
            return self._session
        self.forget()
        waiting, asked = self._whereabouts.all(), set[Address]()
        named = set(self._settings.addresses)  # by the operator, or as master by a host that the operator named
        problems: dict[Address, HypervisorError] = {}
        while waiting:
            address = waiting.pop(0)
            if address in asked:
                continue
            asked.add(address)
            try:
                return self._login_at(address, deadline, check_pool=True)
            except WrongMaster as error:
                master = self._learn(error)
                if master is not None:
                    waiting.insert(0, master)
                    named |= {master} if address in named else set()
            except (PoolUnreachable, NoAnswer, CertificateRefused) as error:
                problems[address] = error
        # Every host was asked, and none is in the remembered pool: it was set up anew, or its only host joined another.
        if all(isinstance(each, _OtherPool) for each in problems.values()):
            for address in (each for each in problems if each in named):
                return self._login_at(address, deadline, check_pool=False)
        # The likely master's trouble says most.
        problem = problems.get(self._whereabouts.first()) or next(iter(problems.values()), None)
        if isinstance(problem, CertificateRefused):
            raise problem
        if problem is not None:
            raise PoolUnreachable(str(problem))
        raise PoolUnreachable(
            f"pool {self._settings.name}: the hosts disagree on who is master; a new one is being elected"
        )

    def _login_at(self, address: Address, deadline: float, *, check_pool: bool) -> XenAPI.Session:
        transport = RpcTransport(address, self._settings, self._context, self.trust)
        self._transport = transport
        if self._aborted:
            transport.abort()
        session = XenAPI.Session(f"{address}/", transport=transport)
        self._address = address
        credentials = (self._settings.username, self._settings.password, API_VERSION, ORIGINATOR)
        try:
            handle = self._send(session, "session.login_with_password", credentials, deadline, with_session=False)
        except BaseException as error:
            self.forget()
            if getattr(error, "code", "") in ("SESSION_AUTHENTICATION_FAILED", "SESSION_AUTHORIZATION_FAILED"):
                raise CredentialsRefused(
                    f"pool {self._settings.name}: {address} rejects user {self._settings.username!r} with this "
                    "password",
                    str(getattr(error, "code", "")),
                ) from None
            raise
        if not isinstance(handle, str) or not handle:
            self.forget()
            raise NotAXenPool(f"pool {self._settings.name}: {address} returned no session for the login")
        session._session = handle  # the binding's own login would keep the password, and log in again at the wrong host
        self._session = session
        if check_pool and self.trust.known.pool:
            self._check_pool(session, address, deadline)
        self._whereabouts.is_master(address)
        return session

    def _check_pool(self, session: XenAPI.Session, address: Address, deadline: float) -> None:
        """Log out and raise unless the host belongs to the known pool.

        A host may have left the pool since, and kept its certificate and password.
        """
        try:
            pools = self._send(session, "pool.get_all", (), deadline)
            if not pools or self._send(session, "pool.get_uuid", pools[:1], deadline) != self.trust.known.pool:
                raise _OtherPool(f"pool {self._settings.name}: {address} belongs to another pool now")
        except HypervisorError:
            self.logout(deadline)
            raise

    def _send(
        self, session: XenAPI.Session, method: str, args: Sequence[Any], deadline: float, *, with_session: bool = True
    ) -> Any:
        assert self._transport is not None
        self._transport.until(deadline)
        full = ((session.handle, *args)) if with_session else tuple(args)
        login = method == "session.login_with_password"
        try:
            answer = getattr(session, method)(*full)
        except NotXenApi as error:
            raise self._nonsense(login, method, str(error)) from None
        return self._value(answer, method, login=login)

    def _value(self, answer: object, method: str, *, login: bool = False) -> Any:
        if not isinstance(answer, dict):
            raise self._nonsense(login, method, f"an answer of type {type(answer).__name__}")
        if answer.get("Status") == "Success" and "Value" in answer:
            return answer["Value"]
        description = answer.get("ErrorDescription")
        if answer.get("Status") == "Failure" and isinstance(description, list) and description:
            raise failure(description, self._settings.name)
        raise self._nonsense(login, method, "an answer without result or error")

    def _nonsense(self, login: bool, method: str, what: str) -> Exception:
        where = f"pool {self._settings.name}: {self._address}"
        if login:
            return NotAXenPool(f"{where} is not a Xen pool: {what}")
        return NoAnswer(f"{where} answered {method} with {what}")


class PoolSession:
    """Calls to one pool, from trio. Any number of tasks may use it at once; `settings.sessions` calls are under way."""

    def __init__(self, settings: PoolSettings) -> None:
        """Prepare the session without connecting.

        It reads the CA file, and raises CertificateRefused if that cannot be used.
        """
        self.settings = settings
        self.whereabouts = Whereabouts(settings.addresses)
        self.context = trust(settings)
        self.trust = Trust(settings, self.context)
        self._limit = trio.CapacityLimiter(settings.sessions + 1)
        self._events_limit = trio.CapacityLimiter(2)
        self._slots = trio.Semaphore(settings.sessions)
        self._idle: list[Worker] = []

    def __repr__(self) -> str:
        return f"PoolSession({self.settings.name!r}, {self.whereabouts.first()})"

    def connection(self, address: Address, deadline: float) -> HostConnection:
        """A connection to a host of the pool, not yet opened; `deadline` is of `time.monotonic`."""
        return HostConnection(address, self.settings, self.context, deadline, self.trust)

    def remember(self, known: KnownHosts) -> None:
        """Trust these hosts, and ask them for the way when the master is gone."""
        self.trust.known = known if self.trust.is_verifying else known.without_trust()
        for host in known.hosts:
            with contextlib.suppress(BadPoolSettings):
                self.whereabouts.also(self.whereabouts.first().beside(host.address))

    def switch_to(self, other: PoolSession) -> None:
        """Use another session's addresses, login and trust from the next call on."""
        self.settings = other.settings
        self.whereabouts = other.whereabouts
        self.context = other.context
        self.trust = other.trust

    async def call(self, method: str, *args: Value, timeout_s: float | None = None) -> Any:
        """Call a message; integers in `args` may be integers. Its answer, as XML-RPC has it: integers are strings.

        Raises the errors of `scheduler.xen.api.errors` and `scheduler.drivers.hypervisor`, and `NoAnswer` when
        `timeout_s` is over.
        """
        return (await self._in_slot(method, args, timeout_s))[1]

    async def call_with_login(self, method: str, *args: Value) -> tuple[Address, str, Any]:
        """Do `login` and `call` in one request. Return the master, the session that it has just accepted, and the answer."""
        worker, result = await self._in_slot(method, args, None)
        return *worker.handle(), result

    async def _in_slot(self, method: str, args: Sequence[Value], timeout_s: float | None) -> tuple[Worker, Any]:
        plain = tuple(map(on_the_wire, args))
        timeout_s = timeout_s or self.settings.call_timeout_s
        await trio.lowlevel.checkpoint_if_cancelled()
        try:
            self._slots.acquire_nowait()  # `acquire` would cost a turn of the event loop, and the call yields anyway
        except trio.WouldBlock:
            await self._slots.acquire()
        try:
            return await self._attempts(self._idle_worker(), method, plain, timeout_s, self._limit)
        finally:
            self._slots.release()

    async def long_poll(self, worker: Worker | None, method: str, *args: Value, timeout_s: float) -> tuple[Worker, Any]:
        """A call outside of the slots, with a worker of its own that is handed back for the next one: events."""
        plain = tuple(on_the_wire(arg) for arg in args)
        return await self._attempt(self._current(worker), method, plain, timeout_s, self._events_limit)

    async def login(self) -> tuple[Address, str]:
        """Return the master's address and a session there, for raw HTTP. The session is a secret."""
        return (await self.call_with_login("pool.get_all"))[:2]

    async def close(self) -> None:
        """End the sessions at the pool, as far as it answers within some seconds."""
        idle = self._idle
        self._idle = []
        with trio.CancelScope(deadline=trio.current_time() + 2 * GRACE_S, shield=True):
            async with trio.open_nursery() as nursery:
                for worker in idle:
                    nursery.start_soon(self.end, worker)

    async def end(self, worker: Worker) -> None:
        deadline = time.monotonic() + GRACE_S
        try:
            await trio.to_thread.run_sync(worker.logout, deadline, abandon_on_cancel=True, limiter=self._limit)
        finally:
            worker.abort()

    def _worker(self) -> Worker:
        return Worker(self.settings, self.context, self.whereabouts, self.trust)

    def _idle_worker(self) -> Worker:
        return self._current(self._idle.pop() if self._idle else None)

    def _current(self, worker: Worker | None) -> Worker:
        """The worker, or a new one if it has an earlier login. That session is left to expire: a transfer may use it."""
        if worker is not None and worker.trust is self.trust:
            return worker
        if worker is not None:
            worker.forget()
        return self._worker()

    async def _attempts(
        self, worker: Worker, method: str, args: tuple[Any, ...], timeout_s: float, limit: trio.CapacityLimiter
    ) -> tuple[Worker, Any]:
        """A call, repeated once within its time if it only reads and no answer came; the worker is idle again
        afterwards."""
        deadline = trio.current_time() + timeout_s
        try:
            return await self._attempt(worker, method, args, timeout_s, limit)
        except CertificateRefused:
            # Nothing was sent. After the master's renewal, connections that were verified before it still work.
            left_s = deadline - trio.current_time()
            if left_s <= 0 or not (self._idle and self._idle[-1].is_logged_in):
                raise
            return await self._attempts(self._idle_worker(), method, args, left_s, limit)
        except NoAnswer:
            left_s = deadline - trio.current_time()
            if not is_read(method) or left_s <= 0:
                raise
            return await self._attempt(self._worker(), method, args, left_s, limit)

    async def _attempt(
        self, worker: Worker, method: str, args: tuple[Any, ...], timeout_s: float, limit: trio.CapacityLimiter
    ) -> tuple[Worker, Any]:
        deadline = time.monotonic() + timeout_s
        answered = False
        try:
            with trio.move_on_after(timeout_s) as timeout:
                call = worker.call
                if worker.is_ready:
                    call = partial(worker.call, tries=TRIES - 1)
                    with contextlib.suppress(SessionLost, WrongMaster, _NoJson):
                        result = await worker.call_in_place(method, args)
                        answered = True
                        return worker, result
                timeout.deadline += GRACE_S
                result = await trio.to_thread.run_sync(
                    call, method, args, deadline, abandon_on_cancel=True, limiter=limit
                )
                answered = True
                return worker, result
            raise NoAnswer(f"pool {self.settings.name}: {method} took longer than {timeout_s:.0f} s")
        except (NoAnswer, NotAXenPool):
            raise
        except Exception:
            answered = True
            raise
        finally:
            if not answered:
                worker.abort()
            elif limit is self._limit:
                self._idle.insert(len(self._idle) if worker.is_logged_in else 0, worker)
