"""One pool as it is now: the cache, the one reader that keeps it current, and the probes that say which hosts live.

Verbs look before they act, and what they look at must not be older than they are: `now()` returns the cache with all
that the pool had changed up to this moment. `run` beside it waits at the pool for changes, which wakes those who wait for
tasks, and lets `inventory` answer without a call at all.

Only one `event.from` is ever under way. Two readers that share a token overtake each other: in a pool where something
changes 16 times a second, no answer of the second one fits the cache any more, since each takes 50 ms. So while `run`
waits at the pool, `now()` does not read, but sets a mark: `event.inject` reports a change of the pool's record, and returns
a token. The reader comes back with it at once, and when its own token is greater than the mark, all that was before the
mark is in the cache; so the datamodel describes it. Without a reader, or while that pauses after an error, `now()` reads
itself. Those who ask at the same time share one mark or one read.

Liveness: `host_metrics.live` is the master's heartbeat table and says "live" for up to ten minutes after a host died.
So each host is asked itself, every few seconds, whether it speaks HTTP; two silences in a row, and it is not live. It
is not live either where the master says so. A master that is silent, and was not heard since, is a pool that does not
answer, long before the call that it hangs in runs into its deadline. A host whose certificate is refused is not live
either, but it is not silent: it may well run servers.

Nothing here gives up: a pool that does not answer is asked again, more and more slowly, and `trouble` says what is
the matter meanwhile.
"""

from __future__ import annotations

import contextlib
import copy
import http.client
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, TypeVar
from weakref import WeakValueDictionary

import trio

from ringstead_common.waiting import Backoff
from scheduler.drivers.hypervisor import Gone, HypervisorError, Unreachable
from scheduler.xen.api.connection import HostConnection
from scheduler.xen.api.errors import CertificateRefused, EventsLost, NoAnswer, PoolUnreachable
from scheduler.xen.api.session import PoolSession, Worker
from scheduler.xen.api.settings import Address, BadPoolSettings
from scheduler.xen.pool.cache import CLASSES, Miscounted, Nonsense, PoolCache
from scheduler.xen.pool.certificates import Certificates
from scheduler.xen.pool.tags import Record

Result = TypeVar("Result")
LONG_POLL_S = 25.0
"""Under the 30 s after which proxies and pools think a silent connection dead."""
RETRY_S_MIN, RETRY_S_MAX = 0.5, 15.0
PROBE_EVERY_S = 3.0
PROBE_S_MAX = 3.0
SILENCES = 2
"""Probes without an answer, one after the other, after which a host is not live."""
MISCOUNTS_MAX = 3
"""Full reads in a row whose counts do not fit: then the pool's counts are not believed."""


class Follower:
    """Keeps a `PoolCache` of one pool."""

    def __init__(self, session: PoolSession) -> None:
        self._session = session
        self.cache = PoolCache()
        self.trouble: HypervisorError | None = None
        """Why the cache is not current, if it is not."""
        self._heard_at = -math.inf
        self._following = False
        self._reading = trio.Lock()
        """Held by whoever asks for events."""
        self._poll: trio.CancelScope | None = None
        """The scope of the reader's poll, the one under way or the next one; None without a reader, and while it pauses."""
        self._turned = trio.Event()
        """The end of a poll."""
        self._catch_up = Together(self._read_on)
        self._news: WeakValueDictionary[str, trio.Event] = WeakValueDictionary()
        """By reference, the next change of each object that is waited for. A batch wakes only those whom it concerns."""
        self._miscounts = 0
        self.changes = 0
        """Batches that changed a host or a VM: what was computed from these is stale when it grows."""
        self._silences: dict[str, int] = {}
        self._silent_since: dict[str, float] = {}
        """When the first probe without an answer was begun."""
        self._problems: dict[str, HypervisorError] = {}
        """By host, why its last probe failed."""
        self._certificates = Certificates(session, lambda: self.cache)
        self._pause = trio.CancelScope()
        self._probed_at = -math.inf
        self._probe_limit = trio.CapacityLimiter(64)

    @property
    def is_current(self) -> bool:
        """Whether events keep the cache: it is filled, and the last answer is no older than a long poll takes."""
        is_kept = self._following and self.trouble is None and self.cache.token != ""
        return is_kept and trio.current_time() - self._heard_at < LONG_POLL_S + 5

    async def now(self) -> PoolCache:
        """The cache with all that the pool had changed when this was called. Raises Unreachable, Refused."""
        for _ in range(MISCOUNTS_MAX + 2):
            await self._catch_up()
            if self.cache.token:  # the reader may have started anew while this task waited for its turn
                return self.cache
        raise NoAnswer(f"pool {self._session.settings.name}: its events keep getting lost")

    async def _read_on(self) -> None:
        """Bring the cache up to this moment."""
        settings = self._session.settings
        while self._poll is not None:
            with trio.move_on_after(settings.call_timeout_s) as timeout:
                if await self._has_passed(await self._mark()):
                    return
            if timeout.cancelled_caught:
                if self._poll is not None:
                    self._poll.cancel()  # its connection is dead, and nobody has told
                raise NoAnswer(f"pool {settings.name}: its events do not arrive")
        async with self._reading:
            await self._read()

    async def _mark(self) -> str:
        """A token that the reader's is greater than once it has seen this moment; empty if none can be had yet."""
        for pool in self.cache.table("pool"):
            with contextlib.suppress(Gone):
                return str(await self._session.call("event.inject", "pool", pool))
        return ""

    async def _has_passed(self, mark: str) -> bool:
        """Wait for the reader to pass a mark; False if it has to be asked again: it broke off, or reads everything anew."""
        cache = self.cache
        while not (mark and self.cache.token > mark):
            if self._poll is None or self.cache is not cache:
                return False
            await self._turned.wait()
            if not mark:
                return False
        return True

    async def _read(self) -> None:
        """Read without waiting for changes. Only with `_reading` held."""
        for _ in range(MISCOUNTS_MAX + 2):
            asked_with = self.cache.token
            try:
                if self._take(await self._session.call("event.from", list(CLASSES), asked_with, 0.0), asked_with):
                    return
            except EventsLost:
                self._forget()
        raise NoAnswer(f"pool {self._session.settings.name}: its object counts do not match its events")

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Follow the pool until cancelled; started after the first attempt, well or not. Raises no HypervisorError."""
        self._following = True
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._follow, task_status)
                nursery.start_soon(self._probe_always)
        finally:
            self._following = False

    async def wait_for_task(self, task: str, seconds: float) -> None:
        """Wait until the cache has news of a task, at most so long."""
        with trio.move_on_after(seconds):
            known = self.cache.record("task", task)
            while self.cache.record("task", task) is known:
                await self._next_change(task)

    async def ended_task(self, task: str, seconds: float) -> Record | None:
        """A task's record, if the cache shows within so many seconds that it has ended. Waits only while events come."""
        return await self.record_once("task", task, _has_ended, seconds)

    async def record_once(
        self, class_name: str, ref: str, holds: Callable[[Record], bool], seconds: float
    ) -> Record | None:
        """An object's record, if `holds` is true of it within so many seconds. Waits only while events come."""
        deadline = trio.current_time() + seconds
        while True:
            record = self.cache.record(class_name, ref)
            if record is not None and holds(record):
                return record
            if not self.is_current or trio.current_time() >= deadline:
                return None
            with trio.move_on_at(deadline):
                await self._next_change(ref)

    async def _next_change(self, ref: str) -> None:
        await self._news.setdefault(ref, trio.Event()).wait()

    def is_live(self, host_ref: str, host: Record) -> bool:
        """Whether a host answers its probes and counts as live at the master."""
        return self._is_live_for_master(host) and self._silences.get(host_ref, 0) < SILENCES

    def _is_live_for_master(self, host: Record) -> bool:
        metrics = self.cache.record("host_metrics", str(host.get("metrics")))
        return metrics is None or metrics.get("live") is not False

    def problem_of(self, host_ref: str) -> HypervisorError | None:
        """Why a host fails its probes, if it does."""
        return self._problems.get(host_ref) if self._silences.get(host_ref, 0) >= SILENCES else None

    def try_again(self) -> None:
        """Forget earlier failures and retry at once, because the login or the trust has changed."""
        self._certificates.forget()
        for ref, problem in self._problems.items():
            if isinstance(problem, CertificateRefused):
                self._silences[ref] = 0
        self._pause.cancel()

    async def following_renewal(self, connect: Callable[[], Awaitable[Result]]) -> Result:
        """Connect to a host; if it is refused, look for renewed certificates and connect once more."""
        try:
            return await connect()
        except CertificateRefused:
            await self.probe_all()
            return await connect()

    def check_master(self) -> None:
        """Raise PoolUnreachable or CertificateRefused if the master has failed its probes, and not answered since."""
        for pool in self.cache.table("pool").values():
            master = str(pool.get("master"))
            silences = self._silences.get(master, 0)
            if silences >= SILENCES and self._heard_at < self._silent_since[master]:
                if isinstance(refusal := self._problems.get(master), CertificateRefused):
                    raise CertificateRefused(str(refusal))
                host = self.cache.record("host", master) or {}
                who = f"{host.get('name_label')} ({host.get('address')})"
                raise PoolUnreachable(
                    f"pool {self._session.settings.name}: its master {who} is silent: no answer to {silences} probes"
                )

    async def probe_all(self, *, max_age_s: float = 0.0) -> None:
        """Probe each host, unless that was done within `max_age_s`."""
        if trio.current_time() - self._probed_at < max_age_s:
            return
        hosts = dict(self.cache.table("host"))
        for gone in set(self._silences) - set(hosts):
            del self._silences[gone]
            self._silent_since.pop(gone, None)
            self._problems.pop(gone, None)
        async with trio.open_nursery() as nursery:
            for ref, host in hosts.items():
                nursery.start_soon(self._probe, ref, host)
        if hosts:
            self._probed_at = trio.current_time()

    async def answers(self, host: Record) -> bool:
        """Whether a host answers HTTP at its own address, tried twice. One whose certificate is refused does."""
        try:
            address = self._session.whereabouts.first().beside(str(host.get("address")))
        except BadPoolSettings:
            return False
        return await self.answers_at(address)

    async def answers_at(self, address: Address) -> bool:
        for _ in range(2):
            if not isinstance(await self._ask(address), Unreachable):
                return True
        return False

    async def _probe(self, ref: str, host: Record) -> None:
        try:
            address = self._session.whereabouts.first().beside(str(host.get("address")))
        except BadPoolSettings:
            return
        began_at = trio.current_time()
        problem = await self._ask(address)
        if isinstance(problem, CertificateRefused):
            problem = await self._ask_after_learning(ref, address)
        elif self._certificates.is_due(ref) and (problem is None or self._is_live_for_master(host)):
            await self._certificates.learn(ref)
        if problem is None:
            self._silences[ref] = 0
            return
        self._problems[ref] = problem
        if not self._silences.get(ref, 0):
            self._silent_since[ref] = began_at
        self._silences[ref] = self._silences.get(ref, 0) + 1

    async def _ask_after_learning(self, ref: str, address: Address) -> HypervisorError | None:
        """Probe a refused host again, once the master has said which certificate it has."""
        self._certificates.suspect(ref)
        await self._certificates.learn(ref)
        problem = await self._ask(address)
        if isinstance(problem, CertificateRefused):
            return CertificateRefused(f"{problem}; {self._certificates.note_on(ref)}")
        return problem

    async def _ask(self, address: Address) -> HypervisorError | None:
        """Why a host does not answer HTTP; None if it does."""
        probe = self._session.connection(address, time.monotonic() + PROBE_S_MAX)
        with trio.move_on_after(PROBE_S_MAX + 0.5), contextlib.suppress(OSError, http.client.HTTPException, ValueError):
            try:
                await trio.to_thread.run_sync(_get_root, probe, abandon_on_cancel=True, limiter=self._probe_limit)
            except HypervisorError as error:
                return error
            finally:
                probe.abort()
            return None
        return NoAnswer(f"pool {self._session.settings.name}: {address} does not answer")

    async def _probe_always(self) -> None:
        while True:
            await self.probe_all()
            await trio.sleep(PROBE_EVERY_S)

    async def _follow(self, task_status: trio.TaskStatus[None]) -> None:
        worker: Worker | None = None
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        started = False
        try:
            while True:
                try:
                    worker = await self._wait_for_changes(worker)
                    self.trouble = None
                    backoff.reset()
                except EventsLost:
                    self._forget()
                except HypervisorError as error:
                    worker = self._poll = None
                    self.trouble = error
                finally:
                    self._turned.set()
                    self._turned = trio.Event()
                if not started:
                    started = True
                    task_status.started()
                if worker is not None:
                    worker = await self._learn_of_master(worker)
                if self.trouble is not None:
                    with trio.move_on_after(backoff.next_s()) as self._pause:
                        await trio.sleep_forever()
        finally:
            self._poll = None
            if worker is not None:
                with trio.move_on_after(3, shield=True):
                    await self._session.end(worker)

    async def _learn_of_master(self, worker: Worker) -> Worker | None:
        """Ask for the master's certificate over the connection for events, which outlasts a renewal; that worker."""
        kept: Worker | None = worker

        async def ask(method: str, host: str, *, timeout_s: float) -> Any:
            nonlocal kept
            try:
                kept, answer = await self._session.long_poll(kept, method, host, timeout_s=timeout_s)
            except Unreachable:
                kept = None
                raise
            return answer

        for master in [str(pool.get("master")) for pool in self.cache.table("pool").values()]:
            if self._certificates.is_stale(master):
                await self._certificates.learn(master, ask)
        return kept

    async def _wait_for_changes(self, worker: Worker | None) -> Worker:
        """One long poll, and its answer taken in; the worker for the next one."""
        scope = self._poll = trio.CancelScope()
        async with self._reading:
            asked_with = self.cache.token
            poll_timeout_s = LONG_POLL_S if asked_with and self.trouble is None else 0.0
            with scope:
                worker, batch = await self._session.long_poll(
                    worker,
                    "event.from",
                    list(CLASSES),
                    asked_with,
                    poll_timeout_s,
                    timeout_s=self._session.settings.call_timeout_s + poll_timeout_s,
                )
                self._take(batch, asked_with)
                return worker
        raise NoAnswer(f"pool {self._session.settings.name}: its events did not arrive")

    def _take(self, batch: object, asked_with: str) -> bool:
        """Take a batch in; False if the cache had moved on, or has to be read anew."""
        try:
            changed = self.cache.apply(batch, asked_with)
        except Nonsense as error:
            self._forget()
            raise NoAnswer(f"pool {self._session.settings.name}: {error}") from None
        except Miscounted:
            self._miscounts += 1
            if self._miscounts < MISCOUNTS_MAX:
                self._forget()
                return False
            changed = [(name, ref) for name in CLASSES for ref in self.cache.table(name)]
        else:
            if changed is None:
                return False
            self._miscounts = 0
        self._heard_at = trio.current_time()
        self._announce(changed)
        return True

    def _announce(self, changed: Sequence[tuple[str, str]]) -> None:
        names = {name for name, _ in changed}
        if names & {"host", "host_metrics", "VM"}:
            self.changes += 1
        if "host" in names:
            self._certificates.update()
        for ref in {ref for _, ref in changed}.intersection(self._news):
            if (news := self._news.pop(ref, None)) is not None:
                news.set()

    def _forget(self) -> None:
        self.cache = PoolCache()


class Together:
    """Runs one action once for all who ask at the same time. Whoever asks while it runs waits for the next run."""

    def __init__(self, act: Callable[[], Awaitable[None]]) -> None:
        self._act = act
        self._one = trio.Lock()
        self._begun = self._ended = 0
        self._problem: HypervisorError | None = None

    async def __call__(self) -> None:
        """Return once it was begun after this call, and done. Raises what that raised."""
        wanted = self._begun + 1
        async with self._one:
            if self._ended < wanted:
                self._begun += 1
                try:
                    await self._act()
                    self._problem = None
                except HypervisorError as error:
                    self._problem = error
                self._ended = self._begun
            if self._problem is not None:
                raise copy.copy(self._problem)


def _has_ended(task: Record) -> bool:
    return task.get("status") in ("success", "failure", "cancelled")


def _get_root(connection: HostConnection) -> None:
    with contextlib.closing(connection):
        connection.request("GET", "/", headers={"User-Agent": "ringstead", "Connection": "close"})
        connection.getresponse().close()
