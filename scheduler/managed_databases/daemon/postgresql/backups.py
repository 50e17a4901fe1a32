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
    """Tell whether the next backup has to be a full one, because none of the last week is."""
    return not any(each.is_full and now_s - each.ended_s < FULL_EVERY_S for each in backups)


def _archiver_failure_count(connection: Connection) -> int:
    """Return how often PostgreSQL's archiver has failed so far."""
    (count,) = connection.column("SELECT failed_count FROM pg_stat_get_archiver()")
    return int(count)


class Backups:
    """Takes base backups, writes the newest restorable moment, and repairs the instance's repository.

    `known` are the backups that the repository had when it was last read, oldest first.
    """

    def __init__(self, machine: Machine, log: Log) -> None:
        self._machine = machine
        self._log = log
        self.repository = Repository(machine, "own")
        self._backing_up = RLock()
        self._archiving = RLock()
        self._stepped_file = machine.volume / "stepped-back"
        self._archive_status = machine.data / "pg_wal/archive_status"
        self._awaited_segment = ""
        self._failed_backup_segment = ""
        self._moment_due_s = 0.0
        self._check_due_s = 0.0
        self._needs_full = False
        self._needs_reopening = False
        self._verified_moment_s = 0.0
        self.holes = Holes(machine.volume / "holes.json")
        self.known: tuple[Backup, ...] = ()
        self.archive_error = ""
        self.backup_error = ""

    def configure(self, wanted: Configure) -> None:
        """Write pgBackRest's configuration for the instance's bucket, if it has one."""
        if wanted.bucket:
            self.repository.configure(wanted.store, wanted.bucket, REPOSITORY_PATH)

    def note_step_back(self) -> None:
        """Note on the volume that the clock steps back, so that the repository is begun anew before the next moment."""
        if self._machine.data.exists():
            replace_file(self._stepped_file, b"")

    def archive_without_engine(self) -> None:
        """Archive the waiting log while PostgreSQL is down, and delete the segments that its recovery does not need.

        That makes room for recovery. PostgreSQL itself archives and removes its log only after it has recovered.
        """
        log = self._archive_status.parent
        for name in self._unarchived_files():
            if (log / name).exists():
                self.repository.run("archive-push", str(log / name))
            (self._archive_status / f"{name}.ready").rename(self._archive_status / f"{name}.done")
        control = self._machine.run("pg_controldata", self._machine.data)
        first_needed = re.search(r"REDO WAL file: +(\w{24})", control)
        if first_needed and "WARNING" not in control:
            for done in self._archive_status.glob("?" * 24 + ".done"):
                if done.stem < first_needed[1]:
                    (log / done.stem).unlink(missing_ok=True)
                    done.unlink()

    def back_up_if_due(self, every_s: float) -> None:
        """Take a base backup if there is none, the repository needs a full one, or the last is older than `every_s`."""
        with self._backing_up:
            self._open_repository()
            must_be_full = self._needs_full or not self.known
            if must_be_full or time.time() - self.known[-1].ended_s >= every_s:
                if self._is_unarchived(self._failed_backup_segment):
                    raise GuestError("the last backup has failed, and the next waits until its log is archived")
                self.back_up(is_full=is_full_due(self.known, time.time()))
            self.backup_error = ""

    def back_up(self, *, is_full: bool) -> tuple[float, int]:
        """Take a base backup now. Returns the moment that is written after it, and the bytes that it has stored.

        It is a full one also if the repository needs that. After a full one, old backups expire.
        """
        with self._backing_up:
            self._open_repository()
            must_be_full = self._needs_full or not self.known
            kind = "full" if is_full or must_be_full else "incr"
            try:
                self._machine.run(*self.repository.command("backup", f"--type={kind}"), niceness=10)
            except ProgramError as error:
                self._failed_backup_segment = max(self._unarchived_files(), default="")
                if error.code in DAMAGE_CODES:
                    self._needs_full = True
                    self._needs_reopening = True
                raise
            self._needs_full = False
            self.backup_error = ""
            self._log.write(f"a backup has ended ({kind})")
            moment_s = self.write_moment()
            stored_bytes = self.known[-1].stored_bytes
            if kind == "full" and len(self.known) > 1:
                self._expire()
            return moment_s, stored_bytes

    def archive(self) -> float:
        """Make the present restorable, and return that moment. If no base backup leads to it, take one first."""
        if self._is_repository_open() and not self._needs_full:
            try:
                return self.write_moment(is_checked=True)
            except GuestError:
                if not self._needs_full:
                    raise
        self.back_up_if_due(float("inf"))
        return self.write_moment(is_checked=True)

    def write_moment_if_due(self) -> None:
        """Write a new restorable moment, if there is a base backup and the last moment is a minute old."""
        with self._archiving:
            if self.known and time.monotonic() >= self._moment_due_s:
                self.write_moment()

    def write_moment(self, *, is_checked: bool = False) -> float:
        """Archive the log so far, record the present as the newest restorable moment, and return it.

        `is_checked` forces a search of the archive for lost segments. A failure is kept in `archive_error`.
        """
        with self._archiving:
            if is_checked:
                self._check_due_s = 0.0
            try:
                moment_s = self._write_moment()
            except GuestError as error:
                self.archive_error = str(error)
                raise
            self.archive_error = ""
            self._moment_due_s = time.monotonic() + MOMENT_EVERY_S
            return moment_s

    def _write_moment(self) -> float:
        """Note the time, commit, wait until that commit is archived, and write the time to the repository. Returns it."""
        try:
            self.known = self.repository.backups()
        except GuestError:
            self._needs_reopening = True
            raise
        if not self.known:
            self._open_hole("the repository lost its base backups")
            raise GuestError("the repository has lost its base backups; a new one is being taken")
        # pgBackRest compares whole seconds, and wants a backup that ended before the target's.
        until_next_second_s = max(0, self.known[-1].ended_s + 1 - time.time())
        self._machine.pause(min(2, until_next_second_s))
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
        """Note that the moments since the last verified one are lost. After a reboot, the repository tells that moment."""
        if not self._verified_moment_s:
            with suppress(GuestError, ValueError):
                self._verified_moment_s = float(self.repository.run("repo-get", MOMENT_OBJECT))
        if self._verified_moment_s:
            first_s = min(self._verified_moment_s, time.time())  # the clock may have been years ahead
            self.holes.open(first_s, reason)

    def _has_stepped_back(self) -> bool:
        """Tell whether the clock has stepped back: a step was noted, or a backup seems to have ended in the future."""
        return self._stepped_file.exists() or any(each.ended_s > time.time() + 1 for each in self.known)

    def _unarchived_files(self) -> list[str]:
        """Return the names of the log's files that wait for the archiver, oldest first."""
        return sorted(each.stem for each in self._archive_status.glob("*.ready"))

    def _is_unarchived(self, segment: str) -> bool:
        """Tell whether this segment or an earlier one is not archived yet."""
        return any(name[:24] <= segment for name in self._unarchived_files())

    def _await_archive(self, connection: Connection) -> None:
        """Wait until the log is archived up to `_awaited_segment`. Raises GuestError if the archiver fails or stalls."""
        # One failure can be that of an attempt from before.
        tolerated_count = _archiver_failure_count(connection) + 1
        oldest = ""
        give_up_s = 0.0
        while True:
            waiting = self._unarchived_files()
            if not waiting or waiting[0][:24] > self._awaited_segment:
                return
            if waiting[0] != oldest:
                oldest = waiting[0]
                give_up_s = time.monotonic() + STALL_S_MAX
            # A command that dies by a signal is not counted as a failure.
            if _archiver_failure_count(connection) > tolerated_count or time.monotonic() > give_up_s:
                raise GuestError(f"the write-ahead log can't be archived: {self._last_archiver_error()[:500]}")
            self._machine.pause(0.25)

    def _last_archiver_error(self) -> str:
        """Return the latest error that pgBackRest has written to the log, or a hint to read the log."""
        for entry in reversed(self._log.entries()):
            _, _, rest = entry.partition("ERROR: [")
            error, _, _ = rest.partition("\n")
            if error:
                return f"[{error}"
        return "see the log"

    def _is_repository_open(self) -> bool:
        """Tell whether the repository is known to have backups, and nothing has put it in doubt since."""
        return bool(self.known) and not self._needs_reopening and not self._has_stepped_back()

    def _open_repository(self) -> None:
        """Create the repository if it is missing, and read its backups. Does nothing if it is open.

        It is begun anew if it is damaged, or the clock has stepped back. The store keeps the versions that this hides.
        """
        if self._is_repository_open():
            return
        try:
            self.repository.run("stanza-create")
        except ProgramError as error:
            if error.code not in DAMAGE_CODES:
                raise
            self._open_hole("the repository was damaged")
            self._recreate_repository(f"it is damaged: {error}")
        self.known = self.repository.backups()
        self._needs_reopening = False
        if self._has_stepped_back():
            self._open_hole("the guest's clock stepped back")
            self._recreate_repository("the clock has stepped back")
        elif not self.known:
            self._open_hole("the repository lost its base backups")

    def _recreate_repository(self, reason: str) -> None:
        """Remove all backups and archived log from the repository, and create it empty. `reason` goes into the log."""
        self._log.write(f"the repository is begun anew, because {reason}")
        with self._archiving:
            self.known = ()
            for folder in ("backup", "archive"):
                self.repository.run("repo-rm", "--recurse", folder)
            self.repository.run("stanza-create")
            self._stepped_file.unlink(missing_ok=True)

    def _expire(self) -> None:
        """Let pgBackRest remove the backups and log from before the last two full backups."""
        self.repository.run("expire")
        self.known = self.repository.backups()
