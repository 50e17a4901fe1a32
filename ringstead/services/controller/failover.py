"""Runs a controller with SQLite as the active one or as a standby (`ringstead.control_data.replication`).

A standby opens no database and no pool, and serves the HTTP APIs as a node without a controller does.
At its control socket it says who is active, and takes `promote`.

A controller that loses its lease ends with an error, so that no thread or session outlives it; its supervisor
starts it again.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from proxy.monitoring.node_metrics import GAUGE, Family, leave, take_away
from proxy.store.model import StoreError
from proxy.store.records.stored import is_locked
from proxy.store.replicas.locking import LEASE_MS
from proxy.store.store import ObjectStore
from ringstead.control_data.replication import RENEW_SHARE, Replaced, Replication
from ringstead.control_data.sqlite_file import SqliteFile
from ringstead.control_data.stored_database import StoredDatabase
from ringstead.errors import RingsteadError
from ringstead.processes.control import Answer, Operation, Refused, control_path, serve_control
from ringstead.processes.life import Stop
from ringstead.settings.config import ApiConfig, ControllerConfig
from ringstead.settings.config_file import load

log = structlog.get_logger("ringstead.controller")

COPY_INTERVAL_S: Final = 1.0
LAST_COPY_S_MAX: Final = 5.0
STORE_WAIT_S: Final = 5.0
"""How long a controller that starts together with the store waits for it, before it stands by."""
LOCK_WAIT_S: Final = LEASE_MS / 1000 + STORE_WAIT_S
"""The same while the lease is locked. A controller that is killed while it renews the lease leaves its lock behind."""
LOCKED: Final = f"the lease is locked by a write that has not ended; such a lock runs out after {LEASE_MS / 1000:g} s"
STORE_RETRY_S: Final = 0.2
FIGURES_INTERVAL_S: Final = 5.0
_FAILURES: Final = (StoreError, RingsteadError, OSError)


class Failover:
    """One controller's role."""

    def __init__(self, config: ControllerConfig, database: Path, store: ObjectStore, cluster_key: bytes) -> None:
        self._config = config
        self._cluster = store.cluster
        self._replication = Replication(
            SqliteFile(database),
            StoredDatabase(store, cluster_key),
            name=f"{config.title} on {config.node}",
            lease_s=config.lease_s,
            automatic=config.failover == "automatic",
        )
        self._interval_s = min(COPY_INTERVAL_S, RENEW_SHARE * config.lease_s)
        self._active = False
        self._problem = ""
        self._turn = trio.Lock()

    def operations(self) -> dict[str, Operation]:
        """For the control socket, in both roles."""
        return {"controller.role": self._role, "controller.promote": self._promote}

    async def stand_by(self, stop: Stop, ready: Callable[[], None]) -> bool:
        """Wait until this controller is the active one; False if it is told to stop first."""
        if with_api := self._config.api_file.exists():
            import ringstead.api.app  # noqa: F401 (takes seconds, so before a lease has to be renewed)
            from ringstead.api.service import serve_api
        started_s = trio.current_time()
        while not await self._try_to_activate() and self._problem and not stop.asked:
            if trio.current_time() - started_s >= (LOCK_WAIT_S if self._problem == LOCKED else STORE_WAIT_S):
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
            while not stop.asked and not await self._try_to_activate():
                with trio.move_on_after(self._interval_s):
                    await stop.wait()
            nursery.cancel_scope.cancel()
        return not stop.asked

    async def replicate(self) -> None:
        """Copy changes until cancelled. Raises RingsteadError when this controller must stop."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_lease)
            while True:
                try:
                    await self._replication.copy()
                    self._problem = ""
                except Replaced:
                    raise
                except _FAILURES as error:
                    self._failed("the database is not being copied to the store", error)
                await trio.sleep(self._interval_s)

    async def release(self) -> None:
        """After the last transaction: copy it, and let a standby take over at once."""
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
                await trio.sleep(FIGURES_INTERVAL_S)
        finally:
            with suppress(OSError):
                take_away(folder, name)

    async def _watch_lease(self) -> None:
        while (deadline_s := self._replication.deadline_s) > trio.current_time():  # noqa: ASYNC110 (the deadline moves)
            await trio.sleep_until(deadline_s)
        raise RingsteadError(
            f"the controller's lease was not renewed in time ({self._problem or 'no answer from the store'}); "
            "it stops, because another one may take over"
        )

    async def _try_to_activate(self) -> bool:
        async with self._turn:
            try:
                self._active = self._active or await self._replication.activate()
                self._problem = ""
            except _FAILURES as error:
                self._failed("this controller cannot become active", error)
        return self._active

    def _failed(self, event: str, error: Exception) -> None:
        reason = _reason(error)
        if not self._problem:
            log.warning(event, reason=reason)
        self._problem = reason

    def _standby_text(self) -> str:
        head = self._replication.seen
        if self._problem not in ("", LOCKED) and self._replication.may_start_without_store:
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
        return f"stands by; {gone}. To take over: `ringstead controller promote`"

    async def _refuse(self, _: Mapping[str, Any]) -> Answer:
        raise Refused(f"this controller {self._standby_text()}")

    async def _role(self, _: Mapping[str, Any]) -> Answer:
        head, lag_s = self._replication.seen, self._replication.lag_s
        text = f"is active; the copy of its database in the store is {lag_s:.0f} s old"
        return {
            "active": self._active,
            "holder": self._replication.name if self._active else head and head.holder,
            "holder_alive": self._active or self._replication.holder_seen_alive,
            "token": head and head.token,
            "failover": self._config.failover,
            "lag_s": lag_s if self._active else None,
            "problem": self._problem,
            "text": text + f": {self._problem}" * bool(self._problem) if self._active else self._standby_text(),
        }

    async def _promote(self, message: Mapping[str, Any]) -> Answer:
        """One attempt. The command repeats it until the lease has run out, or its holder shows that it lives."""
        activate = partial(self._replication.activate, promoted=True, keep_local=bool(message.get("keep_local")))
        until_s = trio.current_time() + LOCK_WAIT_S
        async with self._turn:
            while True:
                try:
                    self._active = self._active or await activate()
                    return await self._role(message)
                except _FAILURES as error:
                    if not is_locked(error) or trio.current_time() >= until_s:
                        raise Refused(f"this controller cannot take over: {_reason(error)}") from error
                await trio.sleep(STORE_RETRY_S)


def _reason(error: Exception) -> str:
    return LOCKED if is_locked(error) else str(error) or type(error).__name__
