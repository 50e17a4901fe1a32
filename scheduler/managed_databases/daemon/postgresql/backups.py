"""Base backups, and the newest restorable moment.

Problem: recovery to a time ends only at a commit after that time, and begins with a backup that ended before it.

Idea: note the time, commit, and wait until that commit is archived. Only then write the time to the repository.

Invariants:
- A moment is written only while the repository has a backup that pgBackRest would choose for it.
- Backups expire only after a later moment was written. So whatever moment follows, its view has a backup for it.
- While the archive fails, no further segment is closed for a moment: that would fill the disk.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Sequence
from threading import RLock
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError, ProgramError
from scheduler.managed_databases.daemon.log import Log
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql.connection import Connection, connect
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.guest_protocol import EXPORTS_PATH, MOMENT_OBJECT, REPOSITORY_PATH, Backup, Configure

MOMENT_EVERY_S: Final = 60.0
DAY_S: Final = 86400
FULL_EVERY_S: Final = 7 * DAY_S
DAMAGE_CODES: Final = (26, 28, 29, 40, 44, 51, 55)
"""pgBackRest's errors for a wrong checksum, an invalid file or format, leftovers, another cluster, and a missing file."""


def is_full_due(backups: Sequence[Backup], now_s: float) -> bool:
    return not any(each.is_full and now_s - each.ended_s < FULL_EVERY_S for each in backups)


class Backups:
    """`known` are the backups that the repository had when it was last read."""

    def __init__(self, machine: Machine, log: Log) -> None:
        self._machine, self._log = machine, log
        self.repository = Repository(machine, "own")
        self._backing_up, self._archiving = RLock(), RLock()
        self._awaited_segment = ""
        self._moment_due_s = 0.0
        self._needs_full = self._is_doubted = False
        self.known: tuple[Backup, ...] = ()
        self.archive_error = self.backup_error = ""

    def configure(self, wanted: Configure) -> None:
        if wanted.bucket:
            self.repository.configure(wanted.store, wanted.bucket, REPOSITORY_PATH)

    def back_up_if_due(self, every_s: float) -> None:
        with self._backing_up:
            self._open()
            if not self.known or self._needs_full or time.time() - self.known[-1].ended_s >= every_s:
                self.back_up(is_full=is_full_due(self.known, time.time()))
            self.backup_error = ""

    def back_up(self, *, is_full: bool) -> tuple[float, int]:
        """Returns the moment after the backup, and the bytes that it has stored."""
        with self._backing_up:
            self._open()
            kind = "full" if is_full or self._needs_full or not self.known else "incr"
            try:
                self._machine.run(*self.repository.command("backup", f"--type={kind}"), niceness=10)
            except ProgramError as error:
                if error.code in DAMAGE_CODES:
                    self._needs_full = self._is_doubted = True
                raise
            self._needs_full, self.backup_error = False, ""
            self._log.say(f"a backup has ended ({kind})")
            moment_s = self.write_moment()
            stored_bytes = self.known[-1].stored_bytes
            if kind == "full" and len(self.known) > 1:
                self._expire()
            return moment_s, stored_bytes

    def archive(self) -> float:
        """Writes a moment. If there is no base backup yet, it waits for one."""
        if not self.known:
            self.back_up_if_due(float("inf"))
        return self.write_moment()

    def write_moment_if_due(self) -> None:
        with self._archiving:
            if self.known and time.monotonic() >= self._moment_due_s:
                self.write_moment()

    def write_moment(self) -> float:
        with self._archiving:
            try:
                moment_s = self._write_moment()
            except GuestError as error:
                self.archive_error = str(error)
                raise
            self.archive_error, self._moment_due_s = "", time.monotonic() + MOMENT_EVERY_S
            return moment_s

    def _write_moment(self) -> float:
        try:
            self.known = self.repository.backups()
        except GuestError:
            self._is_doubted = True
            raise
        if not self.known:
            raise GuestError("the repository has lost its base backups; a new one is being taken")
        # pgBackRest compares whole seconds, and wants a backup that ended before the target's.
        self._machine.pause(min(2, max(0, self.known[-1].ended_s + 1 - time.time())))
        with connect(self._machine) as connection:
            if self._is_waiting(self._awaited_segment):
                connection.query("SELECT pg_reload_conf()")  # wakes the archiver
                self._await_archive(connection)
            moment = f"{time.time():.6f}"
            if float(moment) < self.known[0].ended_s + 1:
                raise GuestError("the clock is behind the end of every base backup")
            connection.query("SELECT pg_current_xact_id()")
            (self._awaited_segment,) = connection.column("SELECT pg_walfile_name(pg_switch_wal() - 1)")
            self._await_archive(connection)
        self.repository.run("repo-put", MOMENT_OBJECT, given=moment.encode())
        return float(moment)

    def _is_waiting(self, segment: str) -> bool:
        """Whether this segment or an earlier one is not archived yet."""
        names = os.listdir(self._machine.data / "pg_wal/archive_status")
        return any(name.endswith(".ready") and name.partition(".")[0] <= segment for name in names)

    def _await_archive(self, connection: Connection) -> None:
        failures = "SELECT failed_count FROM pg_stat_get_archiver()"
        # One failure can be that of an attempt from before.
        tolerated = int(connection.column(failures)[0]) + 1
        while self._is_waiting(self._awaited_segment):
            if int(connection.column(failures)[0]) > tolerated:
                errors = [each.partition("ERROR: [")[2].partition("\n")[0] for each in self._log.entries()]
                reason = next((f"[{each}" for each in reversed(errors) if each), "see the log")
                raise GuestError(f"the write-ahead log can't be archived: {reason[:500]}")
            self._machine.pause(0.25)

    def _open(self) -> None:
        """Creates the repository, and begins it anew if it is damaged. The store keeps what this hides."""
        if self.known and not self._is_doubted:
            return
        try:
            self.repository.run("stanza-create")
        except ProgramError as error:
            if error.code not in DAMAGE_CODES:
                raise
            self._log.say(f"the repository is damaged, and is begun anew: {error}")
            for folder in ("backup", "archive"):
                self.repository.run("repo-rm", "--recurse", folder)
            self.repository.run("stanza-create")
        self.known, self._is_doubted = self.repository.backups(), False

    def _expire(self) -> None:
        self.repository.run("expire")
        self.known = self.repository.backups()
        for name, found in json.loads(self.repository.run("repo-ls", "--output=json", EXPORTS_PATH)).items():
            if found["type"] == "file" and found["time"] < time.time() - DAY_S:
                self.repository.run("repo-rm", f"{EXPORTS_PATH}/{name}")
