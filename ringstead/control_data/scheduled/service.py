"""Starts the scheduled backups. It runs in each machine's process of daemons.

Problem: the backups must go on when any machine is lost, and cost neither the controller nor the daemons time or memory.

Idea: every machine reads the ledger now and then. When a backup is due, the machines wait their turns, and the first starts
a process that makes it. The ledger lets only one of them begin.

Invariant: a wrong wall clock can't stop the backups, since a machine also measures the interval on its monotonic clock.
"""

from __future__ import annotations

import math
import os
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import structlog
import trio

from proxy.monitoring.node_metrics import leave, take_away
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.control_data.scheduled.ledger import Ledger, Schedule
from ringstead.control_data.scheduled.records import BackupRecords
from ringstead.control_data.scheduled.report import BackupReport, with_keys
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.control import control_path
from ringstead.settings.config import DaemonsConfig
from storage_node.polling import next_poll

POLL_S: Final = 10.0
TURN_S: Final = 20.0
"""Time for a machine to notice that a backup is due, and to begin it."""
TURNS_MAX: Final = 6
SILENT_S: Final = 120.0
"""A run without a heartbeat for so long is taken for dead. If it is not, the ledger refuses its backup."""
RETRY_S: Final = 300.0

log = structlog.get_logger("ringstead.control_backups")


@dataclass
class _Unchanged:
    """Measures how long a value has been the same."""

    value: object = None
    since_s: float = math.inf

    def for_s(self, value: object, monotonic_s: float) -> float:
        if value != self.value or monotonic_s < self.since_s:
            self.value = value
            self.since_s = monotonic_s
        return monotonic_s - self.since_s


@dataclass
class Turns:
    """Decides when one machine begins a backup. Pure."""

    node: str
    _last: _Unchanged = field(default_factory=_Unchanged)
    _heartbeat: _Unchanged = field(default_factory=_Unchanged)
    _due: _Unchanged = field(default_factory=_Unchanged)
    _ended_s: float = -math.inf

    def is_mine(self, schedule: Schedule, ledger: Ledger, now_s: float, monotonic_s: float, rank: int) -> bool:
        """Whether to begin one now. `rank` is 0 on a machine with a controller; the others follow in some order."""
        last = ledger.last_good(schedule.target)
        watched_s = self._last.for_s(last, monotonic_s)
        silent_s = self._heartbeat.for_s((ledger.number, ledger.heartbeats), monotonic_s)
        age_s = max(watched_s, now_s - last.time_s) if last else math.inf
        is_wanted = age_s >= schedule.interval_s or bool(ledger.failures or ledger.requested)
        is_free = ledger.writing is None or silent_s >= SILENT_S
        is_due = bool(ledger.active_since_s) and is_wanted and is_free
        due_s = self._due.for_s((is_due, ledger.number), monotonic_s)
        # The last one's machine reaches the target. But without the scheduler's records, a controller's machine is better.
        if last and last.node == self.node:
            turn = 0 if last.has_scheduler or rank == 0 else 2
        else:
            turn = 1 if rank == 0 else min(2 + rank, TURNS_MAX)
        has_rested = monotonic_s - self._ended_s >= min(RETRY_S, schedule.interval_s / 2)
        return is_due and has_rested and due_s >= turn * TURN_S

    def ended(self, monotonic_s: float) -> None:
        """Note that this machine's attempt is over."""
        self._ended_s = monotonic_s


class BackupService:
    """One machine's part in the schedule, and the metrics."""

    def __init__(self, config: DaemonsConfig, store: ObjectStore) -> None:
        self._config = config
        self._records = BackupRecords(store)
        self._turns = Turns(config.node)
        self._figures = f"{config.title}.backups"
        self._is_running = False

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        with suppress(StoreError), trio.move_on_after(POLL_S):
                            await self._poll(nursery)
                    except Exception:  # the daemons share this process
                        log.exception("the schedule of control-data backups can't be followed")
                    await next_poll(POLL_S)
        finally:
            with suppress(OSError):
                take_away(self._config.socket_dir, self._figures)

    async def _poll(self, nursery: trio.Nursery) -> None:
        report = BackupReport()
        if schedule := await self._records.schedule():
            ledger, now_s = await self._records.ledger(), self._records.now_s()
            report = await with_keys(
                BackupReport.of(schedule, ledger, now_s), self._records, self._config.cluster_key_file
            )
            is_mine = self._turns.is_mine(schedule, ledger, now_s, trio.current_time(), self._rank())
            if is_mine and not self._is_running and (place := self._place(schedule)):
                self._is_running = True
                nursery.start_soon(self._back_up, [*place, "--after", str(ledger.number)])
        with suppress(OSError):  # the node's other figures report that
            await trio.to_thread.run_sync(leave, self._config.socket_dir, self._figures, report.families(), time.time())

    def _rank(self) -> int:
        if control_path(self._config.socket_dir, "controller").exists():
            return 0
        replicas = self._records.store.cluster.replicas.values()
        return 1 + len({one.device.node for one in replicas if one.reachable and one.device.node < self._config.node})

    def _place(self, schedule: Schedule) -> list[str]:
        """The options that name this machine's cluster; empty if it has no settings to back up."""
        if (directory := DataDirectory(self._config.ring_file.parent)).exists:
            return ["--data", str(directory.path)]
        return ["--config", schedule.proxy_file] if os.path.exists(schedule.proxy_file) else []

    async def _back_up(self, options: list[str]) -> None:
        python = [sys.executable, "-I" if sys.flags.isolated else "-P"]
        command = [*python, "-m", "ringstead", "backup", "control", "run", *options]
        try:
            done = await trio.run_process(command, capture_stdout=True, stderr=subprocess.STDOUT, check=False)
            said = done.stdout.decode(errors="replace").strip()
            if done.returncode:
                log.warning("the control data was not backed up", exit_code=done.returncode, reason=said)
            else:
                log.info("the scheduled backup of control data has ended", outcome=said)
        except OSError as error:
            log.warning("the backup of control data can't be started", reason=str(error))
        finally:
            self._turns.ended(trio.current_time())
            self._is_running = False
