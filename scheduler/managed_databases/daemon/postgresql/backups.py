"""Base backups, and the newest restorable moment.

Problem: recovery to a time ends only at a commit after that time, and begins with a backup that ended before it.

Idea: note the time, commit, and wait until that commit is archived. Only then write the time to the repository.

Invariants:
- A moment is written only while the repository has a backup that pgBackRest would choose for it.
- Backups expire only after a later moment was written. So whatever moment follows, its view has a backup for it.
- While the archive fails, no further segment is closed for a moment or a scheduled backup: that would fill the disk.
- After the clock has stepped back, the repository is begun anew before the next moment. Recovery from an older backup would
  end early, at a commit from the future. pgBackRest also refuses a backup whose label is not the latest.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from contextlib import suppress
from threading import RLock
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError, ProgramError
from scheduler.managed_databases.daemon.holes import Holes
from scheduler.managed_databases.daemon.log import Log
from scheduler.managed_databases.daemon.machine import Machine, replace_file
from scheduler.managed_databases.daemon.postgresql.connection import Connection, connect
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.guest_protocol import MOMENT_OBJECT, REPOSITORY_PATH, Backup, Configure

MOMENT_EVERY_S: Final = 60.0
CHECK_SHARE_MAX: Final = 0.05
"""The archive is searched for a lost segment before each moment, unless that would take more than this share of the time."""
CHECK_EVERY_S_MAX: Final = 300.0
STALL_S_MAX: Final = 600.0
FULL_EVERY_S: Final = 7 * 86400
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
        self._stepped_file, self._archive_status = (
            machine.volume / "stepped-back",
            machine.data / "pg_wal/archive_status",
        )
        self._awaited_segment = self._failed_backup_segment = ""
        self._moment_due_s = self._check_due_s = 0.0
        self._needs_full = self._needs_reopening = False
        self._verified_moment_s = 0.0
        self.holes = Holes(machine.volume / "holes.json")
        self.known: tuple[Backup, ...] = ()
        self.archive_error = self.backup_error = ""

    def configure(self, wanted: Configure) -> None:
        if wanted.bucket:
            self.repository.configure(wanted.store, wanted.bucket, REPOSITORY_PATH)

    def note_step_back(self) -> None:
        if self._machine.data.exists():
            replace_file(self._stepped_file, b"")

    def archive_without_engine(self) -> None:
        """Makes room for recovery: the engine archives and removes its log only after that."""
        log = self._archive_status.parent
        for name in self._unarchived_files():
            if (log / name).exists():
                self.repository.run("archive-push", str(log / name))
            (self._archive_status / f"{name}.ready").rename(self._archive_status / f"{name}.done")
        control = self._machine.run("pg_controldata", self._machine.data)
        if "WARNING" not in control and (needed := re.search(r"REDO WAL file: +(\w{24})", control)):
            for done in self._archive_status.glob("?" * 24 + ".done"):
                if done.stem < needed[1]:
                    (log / done.stem).unlink(missing_ok=True)
                    done.unlink()

    def back_up_if_due(self, every_s: float) -> None:
        with self._backing_up:
            self._open_repository()
            if not self.known or self._needs_full or time.time() - self.known[-1].ended_s >= every_s:
                if self._is_unarchived(self._failed_backup_segment):
                    raise GuestError("the last backup has failed, and the next waits until its log is archived")
                self.back_up(is_full=is_full_due(self.known, time.time()))
            self.backup_error = ""

    def back_up(self, *, is_full: bool) -> tuple[float, int]:
        """Returns the moment after the backup, and the bytes that it has stored."""
        with self._backing_up:
            self._open_repository()
            kind = "full" if is_full or self._needs_full or not self.known else "incr"
            try:
                self._machine.run(*self.repository.command("backup", f"--type={kind}"), niceness=10)
            except ProgramError as error:
                self._failed_backup_segment = max(self._unarchived_files(), default="")
                if error.code in DAMAGE_CODES:
                    self._needs_full = self._needs_reopening = True
                raise
            self._needs_full, self.backup_error = False, ""
            self._log.write(f"a backup has ended ({kind})")
            moment_s = self.write_moment()
            stored_bytes = self.known[-1].stored_bytes
            if kind == "full" and len(self.known) > 1:
                self._expire()
            return moment_s, stored_bytes

    def archive(self) -> float:
        """Writes a moment. If no base backup leads to it, it waits for one."""
        if self._is_repository_open() and not self._needs_full:
            try:
                return self.write_moment(is_checked=True)
            except GuestError:
                if not self._needs_full:
                    raise
        self.back_up_if_due(float("inf"))
        return self.write_moment(is_checked=True)

    def write_moment_if_due(self) -> None:
        with self._archiving:
            if self.known and time.monotonic() >= self._moment_due_s:
                self.write_moment()

    def write_moment(self, *, is_checked: bool = False) -> float:
        with self._archiving:
            if is_checked:
                self._check_due_s = 0.0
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
            self._needs_reopening = True
            raise
        if not self.known:
            self._open_hole("the repository lost its base backups")
            raise GuestError("the repository has lost its base backups; a new one is being taken")
        # pgBackRest compares whole seconds, and wants a backup that ended before the target's.
        self._machine.pause(min(2, max(0, self.known[-1].ended_s + 1 - time.time())))
        with connect(self._machine) as connection:
            if self._is_unarchived(self._awaited_segment):
                connection.query("SELECT pg_reload_conf()")  # wakes the archiver
                self._await_archive(connection)
            moment = f"{time.time():.6f}"
            if float(moment) < self.known[0].ended_s + 1:
                raise GuestError("the clock is behind the end of every base backup")
            connection.query("SELECT pg_current_xact_id()")
            (self._awaited_segment,) = connection.column("SELECT pg_walfile_name(pg_switch_wal() - 1)")
            self._await_archive(connection)
        if time.monotonic() >= self._check_due_s:
            self._check_log(float(moment))
        if self._has_stepped_back():
            raise GuestError("the clock has stepped back; a new base backup is being taken")
        self.repository.run("repo-put", MOMENT_OBJECT, given=moment.encode())
        self.holes.close(self.known[-1].ended_s + 1)
        return float(moment)

    def _check_log(self, moment_s: float) -> None:
        """Raise GuestError unless the archive has all the log that this moment needs."""
        began_s = time.monotonic()
        if not self.repository.has_log_until(self._awaited_segment):
            self._needs_full = True
            self._open_hole("the archive lost a part of the log")
            raise GuestError("the archive has lost a part of the log; a new base backup is being taken")
        pause_s = (time.monotonic() - began_s) / CHECK_SHARE_MAX
        self._check_due_s = began_s + min(pause_s, CHECK_EVERY_S_MAX)
        self._verified_moment_s = moment_s

    def _open_hole(self, reason: str) -> None:
        """Note that the moments since the last sound one are lost. After a reboot, the repository tells that moment."""
        if not self._verified_moment_s:
            with suppress(GuestError, ValueError):
                self._verified_moment_s = float(self.repository.run("repo-get", MOMENT_OBJECT))
        if self._verified_moment_s:
            self.holes.open(min(self._verified_moment_s, time.time()), reason)  # the clock may have been years ahead

    def _has_stepped_back(self) -> bool:
        return self._stepped_file.exists() or any(each.ended_s > time.time() + 1 for each in self.known)

    def _unarchived_files(self) -> list[str]:
        return sorted(each.stem for each in self._archive_status.glob("*.ready"))

    def _is_unarchived(self, segment: str) -> bool:
        """Whether this segment or an earlier one is not archived yet."""
        return any(name[:24] <= segment for name in self._unarchived_files())

    def _await_archive(self, connection: Connection) -> None:
        failures = "SELECT failed_count FROM pg_stat_get_archiver()"
        # One failure can be that of an attempt from before.
        tolerated = int(connection.column(failures)[0]) + 1
        oldest, give_up_s = "", 0.0
        while (waiting := self._unarchived_files()) and waiting[0][:24] <= self._awaited_segment:
            if waiting[0] != oldest:
                oldest, give_up_s = waiting[0], time.monotonic() + STALL_S_MAX
            # A command that dies by a signal is not counted as a failure.
            if int(connection.column(failures)[0]) > tolerated or time.monotonic() > give_up_s:
                errors = [each.partition("ERROR: [")[2].partition("\n")[0] for each in self._log.entries()]
                reason = next((f"[{each}" for each in reversed(errors) if each), "see the log")
                raise GuestError(f"the write-ahead log can't be archived: {reason[:500]}")
            self._machine.pause(0.25)

    def _is_repository_open(self) -> bool:
        return bool(self.known) and not self._needs_reopening and not self._has_stepped_back()

    def _open_repository(self) -> None:
        """Creates the repository, and begins it anew if it is damaged. The store keeps what this hides."""
        if self._is_repository_open():
            return
        try:
            self.repository.run("stanza-create")
        except ProgramError as error:
            if error.code not in DAMAGE_CODES:
                raise
            self._open_hole("the repository was damaged")
            self._recreate_repository(f"it is damaged: {error}")
        self.known, self._needs_reopening = self.repository.backups(), False
        if self._has_stepped_back():
            self._open_hole("the guest's clock stepped back")
            self._recreate_repository("the clock has stepped back")
        elif not self.known:
            self._open_hole("the repository lost its base backups")

    def _recreate_repository(self, reason: str) -> None:
        self._log.write(f"the repository is begun anew, because {reason}")
        with self._archiving:
            self.known = ()
            for folder in ("backup", "archive"):
                self.repository.run("repo-rm", "--recurse", folder)
            self.repository.run("stanza-create")
            self._stepped_file.unlink(missing_ok=True)

    def _expire(self) -> None:
        self.repository.run("expire")
        self.known = self.repository.backups()
