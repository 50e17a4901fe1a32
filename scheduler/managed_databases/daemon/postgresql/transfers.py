"""Users' imports and exports, as jobs that show their progress and can be cancelled.

Problem: an import that fails or is interrupted leaves remains, and a backup can have them too. They must be dropped, but
not from under an import that runs.

Invariants:
- One lock covers an import, the removal of remains, and the export for a new major version. So no two of them overlap.
- That export drops the remains first, so the copy has no half of an import.
- A removal is due after each start of the daemon and each failed import, until `clean_up_if_due` has succeeded.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from threading import Lock
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.jobs import Jobs
from scheduler.managed_databases.daemon.log import Log
from scheduler.managed_databases.daemon.postgresql import contents, dumps
from scheduler.managed_databases.daemon.postgresql.connection import connect
from scheduler.managed_databases.daemon.postgresql.loading import imports
from scheduler.managed_databases.daemon.postgresql.loading.script import Script
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.guest_protocol import Job, StartExport, StartImport

NOTE_COUNT_MAX: Final = 30
CANCELLED_COUNT_MAX: Final = 64


class Transfers:
    """Runs the imports and exports of one instance. Only one import runs at a time."""

    def __init__(self, repository: Repository, jobs: Jobs, log: Log) -> None:
        self._repository = repository
        self._machine = repository.machine
        self._jobs = jobs
        self._log = log
        self._importing = Lock()
        self._import_id = ""
        self._cancelled: list[str] = []
        self._may_have_leftovers = True

    def start_import(self, call: StartImport) -> None:
        """Start the job of an import, unless it is running or done."""
        self._start(call.id, lambda: self._import(call))

    def start_export(self, call: StartExport) -> None:
        """Start the job of an export, unless it is running or done. Raises GuestError if its database does not exist."""
        if call.database:
            with connect(self._machine) as connection:
                names = [each.name for each in contents.databases_of(connection)]
            if call.database not in names:
                raise GuestError(f"there is no database {call.database!r}", "missing")
        self._start(call.id, lambda: self._export(call))

    def cancel(self, job_id: str) -> None:
        """Make an import or export fail at its next step. The running statement of an import is interrupted."""
        self._cancelled = [*self._cancelled[-CANCELLED_COUNT_MAX:], job_id]
        if job_id == self._import_id:
            imports.interrupt(self._machine)

    def clean_up_if_due(self) -> None:
        """Drop the remains of an import that was interrupted, here or in the instance that this one was restored from."""
        if self._may_have_leftovers and not self._import_id:
            with self._importing:
                imports.clean_up(self._machine)
                self._may_have_leftovers = False

    def export_for_upgrade(self, name: str) -> None:
        """Export all databases. An import would be in the copy by half, so none may run meanwhile."""
        if self._import_id:
            raise GuestError("an import is running in the old instance; wait for it")
        with self._importing:
            imports.clean_up(self._machine)
            dumps.export(self._repository, name)

    def _start(self, job_id: str, work: Callable[[], Job]) -> None:
        """Start a transfer's work as a job. If it fails after it was cancelled, its error says that instead."""

        def run() -> Job:
            try:
                return work()
            except GuestError:
                self._check_wanted(job_id)
                raise

        self._jobs.start(job_id, run)

    def _check_wanted(self, job_id: str) -> None:
        """Raise GuestError if this transfer was cancelled."""
        if job_id in self._cancelled:
            raise GuestError("it was cancelled")

    def _import(self, call: StartImport) -> Job:
        """Run an import and log its result. After a failure, drop what it has made. Refuses if another one is running."""
        if self._import_id:
            raise GuestError("another import is running in this instance; wait for it")
        self._jobs.show_progress(call.id, "waiting for other work on dumps", lambda: 0)
        with self._importing:
            self._import_id = call.id
            try:
                result = self._load(call)
            except Exception as error:
                self._log.write(f"an import has failed: {error}")
                self._may_have_leftovers = True
                with suppress(GuestError):
                    imports.clean_up(self._machine)
                raise
            finally:
                self._import_id = ""
        for line in (result.text, *result.notes):
            self._log.write(line)
        return Job(call.id, "done", result.text, notes=result.notes[:NOTE_COUNT_MAX])

    def _load(self, call: StartImport) -> imports.Result:
        """Load the pieces of an import as they arrive, and show the job's progress."""

        def check_running() -> None:
            """Raise GuestError if this import was cancelled or has ended, so that the wait for a piece stops."""
            self._check_wanted(call.id)
            if self._import_id != call.id:
                raise GuestError("the import has ended")

        def report(text: str) -> None:
            self._check_wanted(call.id)
            self._jobs.show_progress(call.id, text, lambda: script.read_bytes)

        script = Script(dumps.arriving_pieces(self._repository, call.id, check_running))
        return imports.import_script(self._machine, script, call, report)

    def _export(self, call: StartExport) -> Job:
        """Dump into the repository while showing progress, and return the finished job with the dump's length."""

        def report(done_bytes: int) -> None:
            self._check_wanted(call.id)
            self._jobs.show_progress(call.id, "", lambda: done_bytes)

        return Job(call.id, "done", done_bytes=dumps.export_for_user(self._repository, call, report))
