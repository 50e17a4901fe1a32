"""Runs a controller with SQLite as the active one or as a standby (`ringstead.control_data.replication`).

A standby opens no database and no pool. Unless it is on a node, it serves the HTTP APIs for users and buckets.
At its control socket it says who is active, and takes `promote`.

A controller that loses its lease ends with an error, so that no thread or session outlives it; its supervisor
starts it again. One that steps down stops in order, and stands by in the same process.
"""

from __future__ import annotations

import importlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from functools import cache, partial
from pathlib import Path
from typing import Any, Final, NoReturn

import structlog
import trio

from proxy.monitoring.node_metrics import GAUGE, Family, leave, take_away
from proxy.store.data_format import has_format_4
from proxy.store.model import StoreError
from proxy.store.records.stored import is_locked
from proxy.store.replicas.locking import LEASE_MS
from proxy.store.store import ObjectStore
from ringstead.control_data.group_commit import GroupCommit
from ringstead.control_data.replication import RENEW_SHARE, Replaced, Replication, read_marker
from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.control_data.stored_database import StoredDatabase
from ringstead.errors import RingsteadError
from ringstead.processes.control import Answer, Operation, Refused, control_path, serve_control
from ringstead.processes.life import Stop, settle
from ringstead.services.controller.watchdog import Watchdog
from ringstead.settings.config import ApiConfig, ControllerConfig
from ringstead.settings.config_file import load
from ringstead_common.cluster_keys import ClusterKeys
from ringstead_common.trio_waiting import polls
from scheduler.drivers.table import DRIVERS
from scheduler.records.schema import outdated_revisions
from storage_node.polling import next_poll, next_poll_s

log = structlog.get_logger("ringstead.controller")

COPY_INTERVAL_S: Final = 1.0
LAST_COPY_S_MAX: Final = 5.0
STORE_WAIT_S: Final = 5.0
"""How long a controller that starts together with the store waits for it, before it stands by."""
LOCK_WAIT_S: Final = LEASE_MS / 1000 + STORE_WAIT_S
"""The wait while the lease is locked. A controller that is killed while it renews the lease leaves its lock behind."""
LOCKED: Final = f"the lease is locked by a write that has not ended; such a lock runs out after {LEASE_MS / 1000:g} s"
STORE_RETRY_S: Final = 0.2
FIGURES_INTERVAL_S: Final = 5.0
HEARTBEATS_PER_LEASE: Final = 6
KILL_SHARE: Final = 0.1
"""A share of the lease. The kernel kills a controller that has not ended itself this long after its deadline."""
STALL_S_MAX: Final = 60.0
"""A controller whose commits wait this long gives way to another, although it can renew its lease."""
_FAILURES: Final = (StoreError, RingsteadError, OSError)


class Failover:
    """One controller's role. Without a `watchdog`, the loss of the lease raises RingsteadError."""

    def __init__(
        self,
        config: ControllerConfig,
        database: Path,
        store: ObjectStore,
        cluster_key: bytes | ClusterKeys,
        watchdog: Watchdog | None = None,
    ) -> None:
        self._watchdog = watchdog if config.failover == "automatic" else None
        self._config = config
        self._cluster = store.cluster
        self._replication = Replication(
            SqliteFile(database),
            StoredDatabase(store, cluster_key),
            name=f"{config.title} on {config.node}",
            lease_s=config.lease_s,
            automatic=config.failover == "automatic",
            shares_file=config.hosts_file is None,  # a node has one controller
            may_journal=partial(has_format_4, store.cluster),
        )
        self._commits = GroupCommit(self._replication, self._attempt)
        self._in_office = trio.CancelScope()
        """Cancelled when the active controller is to step down."""
        self._interval_s = min(COPY_INTERVAL_S, RENEW_SHARE * config.lease_s)
        self._active = False
        self._problem = ""
        self._is_lease_locked = False
        """Whether `_problem`, if there is one, is a lock on the lease."""
        self._turn = trio.Lock()

    @property
    def active_node(self) -> str:
        """The address of the lease's last holder; empty if there is none, or it has stopped."""
        head = self._replication.seen
        return head.node if head and head.lease_s else ""

    @property
    def follows_crash(self) -> bool:
        """Whether this controller has taken the database from one that did not stop in order."""
        return self._replication.follows_crash

    def operations(self) -> dict[str, Operation]:
        """The operations for the control socket, in both roles."""
        return {
            "controller.role": self._role,
            "controller.promote": self._promote,
            "controller.step_down": self._step_down,
        }

    async def stand_by(self, stop: Stop, ready: Callable[[], None]) -> bool:
        """Wait until this controller is the active one; False if it is told to stop first."""
        if with_api := self._config.serves_api_port:
            import ringstead.api.app  # noqa: F401 (takes seconds, so before a lease has to be renewed)
            from ringstead.api.service import serve_api
        if self._replication.file.exists and not read_marker(self._replication.file.path).standby:
            await self._preload()
        started_s = trio.current_time()
        while not await self._try_to_activate() and self._problem and not stop.asked:
            wait_s = LOCK_WAIT_S if self._is_lease_locked else STORE_WAIT_S
            if trio.current_time() - started_s >= wait_s:
                break
            with trio.move_on_after(STORE_RETRY_S):
                await stop.wait()
        if self._active:
            return True
        log.info("standing by", reason=self._standby_text())
        path = control_path(self._config.socket_dir, self._config.title)
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_control, path, self.operations(), self._refuse)
            if with_api:
                await nursery.start(serve_api, load(ApiConfig, self._config.api_file), self._cluster, None, stop)
            ready()
            heartbeat = self._replication.heartbeat
            while not stop.asked and not await self._try_to_activate():
                # These polls are most of an idle standby's cost, so they are rarer while heartbeats arrive.
                is_alive = self._replication.heartbeat > heartbeat
                heartbeat = self._replication.heartbeat
                if self._replication.holder_overdue and not self._problem:
                    await self._preload()
                with trio.move_on_at(next_poll_s(self._interval_s * (2 if is_alive else 1))):
                    await stop.wait()
            nursery.cancel_scope.cancel()
        return not stop.asked

    @asynccontextmanager
    async def leading(self) -> AsyncIterator[None]:
        """Keep the lease while the block runs as the active controller, and release it afterwards."""
        self._commits = GroupCommit(self._replication, self._attempt)
        async with trio.open_nursery() as nursery:
            if self._replication.automatic:
                await nursery.start(self._watch_lease)
                nursery.start_soon(self._renew_lease)
            try:
                yield
            except Exception:
                self._give_way()  # one that fails at every start must not keep the lease by its restarts
                raise
            nursery.cancel_scope.cancel()
        if self._watchdog is not None:
            self._watchdog.disarm()
        await self.release()
        if self._in_office.cancel_called:
            self._give_way()
        self._active = False
        self._in_office = trio.CancelScope()

    async def until_relieved(self, stop: Stop) -> None:
        """Wait until the active controller is told to stop, or to step down."""
        with self._in_office:
            await stop.wait()

    async def replicated(self, version: object) -> None:
        """Wait until this version is in the store, if changes are journaled. Like a commit, the wait can't be cancelled.

        It is the hook for `scheduler.sql.database.Database`.
        """
        if self._replication.journaling:
            with trio.CancelScope(shield=True):
                await self._commits.wait(version)

    async def replicate(self) -> None:
        """Copy changes until cancelled. Raises RingsteadError when this controller must stop."""
        while True:
            await self._commits.copy()
            if self._replication.journaling:
                await next_poll(self._interval_s)
            else:
                await trio.sleep(self._interval_s)

    async def release(self) -> None:
        """Copy the last changes and give up the lease, so that a standby takes over at once.

        Call it after the last transaction.
        """
        try:
            with trio.fail_after(LAST_COPY_S_MAX):
                await self._replication.copy(release=True)
        except (StoreError, RingsteadError, OSError, trio.TooSlowError) as error:
            self._failed("the last changes were not copied to the store", error)
        self._replication.file.close()

    async def show_figures(self) -> None:
        """Leave metrics for this machine's proxies until cancelled."""
        folder, name = self._config.socket_dir, self._config.title
        try:
            while True:
                active = Family("ringstead_controller_active", "1: the active controller. 0: a standby.", GAUGE)
                lag = Family("ringstead_controller_replication_lag_seconds", "Age of the stored database.", GAUGE)
                active.add(self._active, controller=name)
                if self._active:
                    lag.add(self._replication.lag_s, controller=name)
                with suppress(OSError):
                    await trio.to_thread.run_sync(leave, folder, name, (active, lag), time.time())
                await next_poll(FIGURES_INTERVAL_S)
        finally:
            with suppress(OSError):
                take_away(folder, name)

    async def _preload(self) -> None:
        """Import an active controller's code before it has a lease to renew. A mere standby saves that memory."""
        if self._watchdog is not None:
            await trio.to_thread.run_sync(_load_code, self._config.api_file.exists())

    async def _attempt(self, step: Callable[[], Awaitable[None]]) -> bool:
        """Run one step of copying, and return whether it succeeded. If another controller has taken over, end this one."""
        try:
            await step()
        except Replaced as error:
            self._end(str(error))
        except _FAILURES as error:
            self._failed("the database is not being copied to the store", error)
            return False
        self._problem = ""
        return True

    async def _renew_lease(self) -> None:
        """Keep renewing the lease. End this controller if another has taken over, or its copying has stalled."""
        replication = self._replication
        while not (replication.journaling and self._is_stalled()):
            try:
                await replication.renew()
                self._arm_watchdog()
            except Replaced as error:
                self._end(str(error))
            except _FAILURES as error:
                log.warning("the lease could not be renewed", reason=_reason(error))
                await trio.sleep(self._interval_s / 2)
            else:
                await next_poll(self._config.lease_s / HEARTBEATS_PER_LEASE)
        self._give_way()
        problem = self._problem or "the copy does not end"
        self._end(f"the database could not be stored for {STALL_S_MAX:g} s ({problem}); the controller stops")

    def _is_stalled(self) -> bool:
        """Return whether the database has not been stored for too long.

        Without a reported problem the limit is longer: a disk that hangs reports none, but neither does SQLite's check of a
        large database.
        """
        if self._problem and self._replication.lag_s > STALL_S_MAX:
            return True
        return self._replication.stalled_s > 3 * STALL_S_MAX

    def _arm_watchdog(self) -> None:
        """Have the kernel kill this process shortly after the lease's present deadline."""
        if self._watchdog is not None:
            self._watchdog.arm(self._replication.deadline_s + KILL_SHARE * self._config.lease_s - trio.current_time())

    def _give_way(self) -> None:
        """Give up the right to continue with this machine's database, so that the next start is as a standby.

        That happens only with automatic failover, and if the store has all changes.
        """
        with suppress(OSError):
            self._replication.disown()

    def _end(self, reason: str) -> NoReturn:
        """End this controller at once: by the watchdog if there is one, or else by raising RingsteadError."""
        if self._watchdog is not None:
            self._watchdog.end(reason)
        raise RingsteadError(reason)

    async def _watch_lease(self, task_status: trio.TaskStatus[None]) -> None:
        """End this controller when the lease's deadline passes without a renewal."""
        task_status.started()
        while (left_s := self._replication.deadline_s - trio.current_time()) > 0:
            self._arm_watchdog()
            await next_poll(min(left_s, self._interval_s))
        self._end(
            f"the controller's lease was not renewed in time ({self._problem or 'no answer from the store'}); "
            "it stops, because another one may take over"
        )

    async def _try_to_activate(self) -> bool:
        """Try once to take the lease, and return whether this controller is active. A failure is kept as its problem."""
        async with self._turn:
            try:
                self._active = self._active or await self._replication.activate()
                self._problem = ""
            except _FAILURES as error:
                self._failed("this controller cannot become active", error)
        return self._active

    def _failed(self, event: str, error: Exception) -> None:
        """Keep an error as this controller's problem. Only the first of a series is logged."""
        reason = _reason(error)
        if not self._problem:
            log.warning(event, reason=reason)
        self._problem = reason
        self._is_lease_locked = is_locked(error)

    def _standby_text(self) -> str:
        """Return why this controller stands by, and what the operator can do about it."""
        head = self._replication.seen
        if self._problem and not self._is_lease_locked and self._replication.may_start_without_store:
            advice = "If no other controller has taken over: `ringstead controller promote --keep-local`"
            return f"stands by: {self._problem}. {advice}"
        if self._problem:
            return f"stands by: {self._problem}"
        if head is not None and self._replication.holder_seen_alive:
            return f"stands by; {head.holder} is active"
        if head is not None and not self._replication.expired:
            return f"stands by; {head.holder} had the lease last, and has not renewed it since this one started"
        gone = f"{head.holder} has stopped or is cut off" if head else "none is active"
        if no_copy := self._replication.no_copy_text:
            return f"stands by; {gone}, and {no_copy}"
        if self._replication.has_own_records:
            gone += ", and this machine's records differ from the store's (`--keep-local` keeps them)"
        return f"stands by; {gone}. To take over: `ringstead controller promote`"

    async def _refuse(self, _: Mapping[str, Any]) -> Answer:
        raise Refused(f"this controller {self._standby_text()}")

    async def _role(self, _: Mapping[str, Any]) -> Answer:
        """Answer `controller.role`: whether this controller is active, who holds the lease, and how current the copy is."""
        head = self._replication.seen
        lag_s = self._replication.lag_s
        durable = bool(head and head.complete)
        if not self._active:
            text = self._standby_text()
        elif durable and not self._problem:
            text = "is active; every change is on a majority of the store before it is answered"
        else:
            text = f"is active; the copy of its database in the store is {lag_s:.0f} s old"
            if self._problem:
                text += f": {self._problem}"
        return {
            "active": self._active,
            "holder": self._replication.name if self._active else head and head.holder,
            "holder_alive": self._active or self._replication.holder_seen_alive,
            "node": self.active_node,
            "token": head and f"{head.token}.{self._replication.heartbeat}",
            "durable": durable,
            "stepped_down": read_marker(self._replication.file.path).stepped_down,
            "failover": self._config.failover,
            "lag_s": lag_s if self._active else None,
            "problem": self._problem,
            "text": text,
        }

    async def _step_down(self, message: Mapping[str, Any]) -> Answer:
        """Hand over to a standby, and let the others take over first from now on. `undo` ends the latter."""
        undo = bool(message.get("undo"))
        if not (undo or self._replication.automatic):
            raise Refused(
                'this controller has failover = "manual"; stop it, and run `ringstead controller promote` on a standby'
            )
        async with self._turn:
            try:
                await self._replication.step_down(undo=undo)
            except OSError as error:
                raise Refused(f"this controller cannot write beside its database: {error}") from error
            if self._active and not undo:
                self._in_office.cancel()
        return await self._role(message)

    async def _promote(self, message: Mapping[str, Any]) -> Answer:
        """Try to become the active controller, and answer with the role. Only a lock on the lease is waited for.

        The command repeats this until the lease has run out, or its holder shows that it lives. Raises Refused.
        """
        activate = partial(self._replication.activate, promoted=True, keep_local=bool(message.get("keep_local")))
        until_s = trio.current_time() + LOCK_WAIT_S
        async with self._turn:
            async for _ in polls(until_s - trio.current_time(), STORE_RETRY_S):
                try:
                    self._active = self._active or await activate()
                    return await self._role(message)
                except _FAILURES as error:
                    failure = error
                if not is_locked(failure):
                    break
        raise Refused(f"this controller cannot take over: {_reason(failure)}") from failure


async def require_newest(database: Path, stored: StoredDatabase) -> None:
    """Check `failover = "off"` after automatic failover. It must also start without the store. Raises RingsteadError."""
    marker = read_marker(database)
    if (marker.tokens or marker.standby) and not marker.restored:
        with suppress(StoreError), trio.move_on_after(STORE_WAIT_S):
            if (head := await stored.head()) and head.has_heartbeat and not marker.owns(head):
                raise RingsteadError(
                    f'{head.holder} has newer records than this machine; remove failover = "off" here, '
                    "and restart the node"
                )


@cache
def _load_code(with_api: bool) -> None:
    """Import what an active controller needs: the schema's revisions, all drivers and, if asked, the APIs."""
    outdated_revisions()
    for driver in DRIVERS:
        importlib.import_module(driver.module)
    if with_api:
        importlib.import_module("ringstead.api.app")
    settle()


def _reason(error: Exception) -> str:
    return LOCKED if is_locked(error) else str(error) or type(error).__name__
