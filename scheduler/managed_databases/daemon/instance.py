"""The instance as its guest sees it: it converges to the last `Configure`, and answers the controller.

One thread mounts, prepares, starts and reloads. Others maintain the volume, take backups and write moments, so that none
waits for another's long work. Calls only leave requests for them, and read the status.

Invariants:
- The data directory appears by a rename, when it is complete and synced. Nothing here deletes it.
- A digest is reported with a running engine only when that configuration is on the volume and in force.
"""

from __future__ import annotations

import json
import shutil
import time
import zlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from threading import Condition, Event, Thread
from typing import Any, Final

from ringstead_common.waiting import Backoff
from scheduler.managed_databases.daemon import wire
from scheduler.managed_databases.daemon.clock import Clock
from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.jobs import Jobs
from scheduler.managed_databases.daemon.log import Log
from scheduler.managed_databases.daemon.machine import Machine, rename, replace_file
from scheduler.managed_databases.daemon.postgresql import preparation
from scheduler.managed_databases.daemon.postgresql.backups import Backups
from scheduler.managed_databases.daemon.postgresql.contents import Contents
from scheduler.managed_databases.daemon.postgresql.server import Server, check_configuration
from scheduler.managed_databases.daemon.postgresql.transfers import Transfers
from scheduler.managed_databases.daemon.volume import Volume
from scheduler.managed_databases.guest_protocol import (
    AwaitJob,
    CancelTransfer,
    Configure,
    GuestCall,
    Job,
    JobKind,
    Phase,
    ReadLog,
    ReadStatus,
    Source,
    StartExport,
    StartImport,
    StartJob,
    Status,
)

POLL_S: Final = 2.0
RETRY_S_MAX: Final = 60.0
WAIT_S_MAX: Final = 60.0
PREPARATION_COUNT_MAX: Final = 3
"""pgBackRest's errors don't tell a store that was away from a damaged backup. So only repeated failures are final."""
BACKUP_COUNT_MAX: Final = 100
_UP: Final = (Phase.RUNNING, Phase.STOPPED)


class Instance:
    """The daemon's state, its background threads, and its answers to the controller."""

    def __init__(self, machine: Machine, volume: Volume) -> None:
        self._machine = machine
        self._volume = volume
        self._saved_file = machine.volume / "configuration.json"
        self._finished_file = machine.volume / "finished"
        self._log = Log(machine.volume / "log")
        self._server = Server(machine, self._log)
        self._backups = Backups(machine, self._log)
        self._contents = Contents(machine)
        self._clock = Clock()
        self._changed = Condition()
        self._jobs = Jobs(self._changed)
        self._transfers = Transfers(self._backups.repository, self._jobs, self._log)
        self._status = Status(Phase.STARTING)
        self._is_mounted = False
        # The configuration that the controller sent last, the one on the volume, and the one in force.
        self._wanted: Configure | None = None
        self._saved: Configure | None = None
        self._applied: Configure | None = None
        self._failed_source: Source | None = None
        self._failed_preparation_count = 0
        self._job_requests: list[tuple[JobKind, Event]] = []
        self._wake_engine = Event()
        self._wake_backups = Event()

    def start(self) -> None:
        """Start the background threads."""
        self._machine.make_folder(self._machine.runtime)
        for step, wake in (
            (self._supervise, self._wake_engine),
            (self._back_up, self._wake_backups),
            (self._write_moment, Event()),
            (self._maintain_volume, Event()),
            (self._finish_leftover_work, Event()),
        ):
            Thread(target=self._repeat, args=(step, wake), daemon=True).start()

    def stop(self) -> None:
        """Keep the threads from starting further programs, and shut PostgreSQL down."""
        self._machine.stopping.set()
        self._server.stop()

    def answer(self, call: GuestCall[Any]) -> object:
        """Handle one call of the controller, and return its answer. Raises GuestError for a refusal."""
        match call:
            case Configure():
                check_configuration(call)
                self._check_identity(call)
                with self._changed:
                    self._wanted = call
                self._wake_engine.set()
            case ReadStatus():
                return self._read_status(call)
            case ReadLog():
                return self._log.last_lines(call.line_count)
            case StartJob():
                self._jobs.start(call.id, lambda: self._run_job(call))
            case AwaitJob():
                return self._jobs.wait(call.id, min(call.wait_s, WAIT_S_MAX))
            case StartImport():
                self._check_transferable()
                self._transfers.start_import(call)
            case StartExport():
                self._check_transferable()
                self._transfers.start_export(call)
            case CancelTransfer():
                self._transfers.cancel(call.id)
            case _:
                self._check_up()
                return self._contents.answer(call)
        return None

    def _repeat(self, step: Callable[[], None], wake: Event) -> None:
        """Run a step for ever: every few seconds, or when `wake` is set. While it fails, log that and back off."""
        backoff = Backoff(2 * POLL_S, RETRY_S_MAX)
        last_error = ""
        while True:
            wake.clear()
            try:
                self._machine.check_not_stopping()
                step()
                backoff.reset()
                delay_s = POLL_S
                last_error = ""
            except Exception as error:  # whatever it is, the instance must stay supervised
                is_new = str(error) != last_error
                if self._is_mounted and is_new and not self._machine.stopping.is_set():
                    last_error = str(error)
                    self._log.write(last_error)
                delay_s = backoff.next_s()
            wake.wait(delay_s)

    def _update_status(self, **changes: Any) -> None:
        """Change these fields of the status, and wake the calls that wait for a change."""
        with self._changed:
            self._status = replace(self._status, **changes)
            self._changed.notify_all()

    def _read_status(self, call: ReadStatus) -> Status:
        """Correct the clock, wait for a change as long as the call allows, and return the status with fresh figures."""
        with self._changed:
            if call.now_s:
                self._correct_clock(call.now_s)
            self._changed.wait_for(lambda: self._status_token() != call.seen, min(call.wait_s, WAIT_S_MAX))
            status = replace(self._status, token=self._status_token(), jobs=self._jobs.latest())
        if status.phase in _UP:
            try:
                status = self._server.with_statistics(status)
                self._update_status(version=status.version, has_root=status.has_root, data_bytes=status.data_bytes)
            except GuestError as error:
                status = replace(status, error=str(error))
        capacity_bytes, used_bytes = self._volume.usage() if self._is_mounted else (0, 0)
        return replace(
            status,
            capacity_bytes=capacity_bytes,
            used_bytes=used_bytes,
            archive_error=self._backups.archive_error,
            backup_error=self._backups.backup_error,
            backups=self._backups.known[-BACKUP_COUNT_MAX:],
            holes=self._backups.holes.closed() if self._is_mounted else (),
        )

    def _correct_clock(self, controller_now_s: float) -> None:
        """Step the guest's clock if it is too far from the controller's."""
        step_s = self._clock.step_s(time.time(), controller_now_s)
        if step_s < 0:
            self._backups.note_step_back()
        if step_s:
            time.clock_settime(time.CLOCK_REALTIME, time.time() + step_s)

    def _status_token(self) -> str:
        """Return a checksum of those parts of the status whose change ends the wait of `ReadStatus`."""
        status = self._status
        jobs = [(job.id, job.state) for job in self._jobs.latest()]
        watched = (status.phase, status.digest, status.activity, status.disk_bytes, jobs)
        checksum = zlib.crc32(repr(watched).encode())
        return f"{checksum:x}"

    def _check_up(self) -> None:
        """Raise GuestError unless PostgreSQL runs, with or without clients."""
        status = self._status
        if status.phase not in _UP:
            reason = status.error or status.activity or status.phase
            raise GuestError(f"the database is not running: {reason}")

    def _has_repository(self) -> bool:
        """Tell whether the configuration in force has a bucket for backups. A test restore has none."""
        return self._applied is not None and bool(self._applied.bucket)

    def _check_transferable(self) -> None:
        """Raise GuestError unless an import or export can run: it needs PostgreSQL and a repository."""
        self._check_up()
        if not self._has_repository():
            raise GuestError("this instance has no repository")

    def _check_identity(self, wanted: Configure) -> None:
        """Raise GuestError if the volume has the saved configuration of another instance or volume."""
        saved = self._saved
        if saved and (saved.instance_id != wanted.instance_id or saved.volume_id != wanted.volume_id):
            raise GuestError(f"the volume belongs to the instance {saved.instance_id}", "invalid")

    def _supervise(self) -> None:
        """Run one round of the supervisor: mount, converge, and then release the jobs that waited for this round.

        A failure goes into the status, and is raised again.
        """
        with self._changed:
            job_requests = self._job_requests
            self._job_requests = []
            wanted = self._wanted
        try:
            if self._is_mounted or self._mount(wanted):
                wanted = wanted or self._saved
                self._converge(wanted, {kind for kind, _ in job_requests})
        except Exception as error:
            if self._status.phase in _UP and self._server.is_running:
                self._update_status(error=str(error))
            else:
                digest = wanted.digest if wanted else ""
                self._update_status(phase=Phase.FAILED, error=str(error), activity="", digest=digest)
            raise
        finally:
            for _, done in job_requests:
                done.set()

    def _mount(self, wanted: Configure | None) -> bool:
        """Find and mount the volume, and read its saved configuration. Returns whether it is mounted.

        A blank volume is formatted only if `wanted` has a source of data.
        """
        machine = self._machine
        device = self._volume.find(wanted.volume_id if wanted else "")
        if device is None:
            if wanted:
                self._update_status(phase=Phase.STARTING, activity="waiting for the volume")
            else:
                self._update_status(phase=Phase.UNCONFIGURED, activity="")
            return False
        is_new_mount = not machine.volume.is_mount()
        has_source = wanted is not None and wanted.source is not None
        if not self._volume.mount(device, may_format=has_source):
            self._update_status(phase=Phase.UNCONFIGURED, activity="", digest=wanted.digest if wanted else "")
            return False
        if is_new_mount:
            self._server.forget_last_boot()
        machine.make_folder(machine.home)
        if self._saved_file.exists():
            stored = json.loads(self._saved_file.read_bytes())
            self._saved = wire.decode(Configure, stored)
        self._is_mounted = True
        self._update_status(has_data=machine.data.exists(), disk_bytes=self._volume.size_bytes)
        return True

    def _converge(self, wanted: Configure | None, requested_jobs: set[JobKind]) -> None:
        """Save the wanted configuration, prepare data if there is none, and start, restart or reload PostgreSQL.

        After a job `FINISH`, PostgreSQL runs without clients until a job `RESTART`, also across reboots.
        """
        if wanted is None:
            self._update_status(phase=Phase.UNCONFIGURED)
            return
        if wanted != self._saved:
            self._check_identity(wanted)
            replace_file(self._saved_file, wire.encode(wanted))
            self._saved = wanted
        if not self._status.has_data and not self._prepare(wanted):
            return
        if JobKind.FINISH in requested_jobs:
            replace_file(self._finished_file, b"")
        elif JobKind.RESTART in requested_jobs:
            self._finished_file.unlink(missing_ok=True)
        phase = Phase.RUNNING
        if self._finished_file.exists():
            phase = Phase.STOPPED
            wanted = self._without_clients(wanted)
        # A new phase needs a restart, because a reload would not shut out a client that is still logging in.
        is_new_phase = self._status.phase is not phase
        if JobKind.RESTART in requested_jobs or not self._server.is_running or is_new_phase:
            self._start_engine(wanted, phase)
        elif wanted != self._applied:
            self._reload_engine(wanted)

    def _without_clients(self, wanted: Configure) -> Configure:
        """Return the configuration with no allowed address, and with settings that are known to work.

        The last log must reach the archive even if the wanted settings are unusable.
        """
        if self._status.phase is Phase.FAILED:
            return replace(wanted, allowed=(), settings={})
        in_force = self._applied or wanted
        return replace(wanted, allowed=(), settings=in_force.settings)

    def _reload_engine(self, wanted: Configure) -> None:
        """Put a configuration in force without a restart, and report whether some of it needs one."""
        self._backups.configure(wanted)
        needs_restart, error = self._server.reload(wanted)
        self._applied = wanted
        self._update_status(digest=wanted.digest, needs_restart=needs_restart, error=error)
        self._wake_backups.set()

    def _start_engine(self, wanted: Configure, phase: Phase) -> None:
        """Start or restart PostgreSQL with this configuration, and then report `phase`.

        If it does not start, archive its log anyway: that may free the room that the next attempt needs.
        """
        # A start that is repeated stays FAILED until it succeeds.
        if self._status.phase is not Phase.FAILED or self._status.digest != wanted.digest:
            self._update_status(
                phase=Phase.STARTING, digest=wanted.digest, activity="starting", error="", needs_restart=False
            )
        self._server.stop()
        self._volume.keep_reserve(is_starting=True)
        self._backups.configure(wanted)
        try:
            self._server.start(wanted)
        except GuestError:
            if wanted.bucket and not self._server.is_running:
                with suppress(GuestError):
                    self._backups.archive_without_engine()
            raise
        self._contents.close_system_databases()
        self._applied = wanted
        self._update_status(phase=phase, activity="", error="")
        self._wake_backups.set()

    def _prepare(self, wanted: Configure) -> bool:
        """Try once to create, restore or import the data directory. Returns whether there is data now.

        A source that has failed several times while the store answered raises its error, and is not tried again.
        """
        machine = self._machine
        source = wanted.source
        if source is None:
            self._update_status(phase=Phase.UNCONFIGURED, digest=wanted.digest, activity="", error="")
            return False
        if source == self._failed_source:
            self._update_status(digest=wanted.digest)
            return False
        self._update_status(phase=Phase.PREPARING, digest=wanted.digest)
        if not self._can_reach_source(wanted, source):
            return False
        try:
            if machine.scratch.exists():
                shutil.rmtree(machine.scratch)
            machine.make_folder(machine.scratch)
            preparation.prepare(machine, self._server, source, self._report_activity, self._log)
            machine.run("sync", "-f", machine.scratch)
        except (GuestError, OSError) as error:
            self._log.write(str(error))
            if self._can_reach_source(wanted, source):
                self._failed_preparation_count += 1
            if self._failed_preparation_count < PREPARATION_COUNT_MAX:
                return False
            self._failed_source = source
            self._failed_preparation_count = 0
            raise
        rename(machine.scratch, machine.data)
        self._update_status(has_data=True)
        return True

    def _report_activity(self, activity: str) -> None:
        """Show in the status what the guest is doing, and clear the last error."""
        self._update_status(activity=activity, error="")

    def _can_reach_source(self, wanted: Configure, source: Source) -> bool:
        """Tell whether the object store answers for the source. If not, the status says why."""
        try:
            preparation.check_source(self._machine, wanted.store, source)
        except GuestError as error:
            self._update_status(activity="waiting for the object store", error=str(error))
            return False
        return True

    def _maintain_volume(self) -> None:
        """Adjust the reserve of free space, trim the log, and grow the file system if the volume has grown."""
        if self._is_mounted:
            self._volume.keep_reserve()
            self._log.trim()
            self._volume.grow()
            if self._volume.size_bytes != self._status.disk_bytes:
                self._update_status(disk_bytes=self._volume.size_bytes)
                self._wake_engine.set()  # it may have failed for lack of space

    def _finish_leftover_work(self) -> None:
        """Drop the remains of an interrupted import, and hand over the objects that a grant has left for later."""
        if self._status.phase is Phase.RUNNING:
            self._transfers.clean_up_if_due()
            self._contents.resume_sharing()

    def _back_up(self) -> None:
        """Take a scheduled base backup if one is due. A failure is kept for the status, and raised."""
        if self._status.phase is not Phase.RUNNING:
            return
        applied = self._applied
        if applied and applied.bucket:
            try:
                self._backups.back_up_if_due(applied.backup_every_s)
            except GuestError as error:
                self._backups.backup_error = str(error)
                raise

    def _write_moment(self) -> None:
        """Advance the newest restorable moment, if that is due and the instance is running."""
        if self._status.phase is Phase.RUNNING:
            self._backups.write_moment_if_due()

    def _run_job(self, call: StartJob) -> Job:
        """Do a job in the calling thread, and return its result. Raises GuestError if it fails."""
        # One round of the supervisor comes first: it ends a start, and applies the last `Configure`.
        done = Event()
        with self._changed:
            self._job_requests.append((call.kind, done))
        self._wake_engine.set()
        done.wait()
        self._check_up()
        job = Job(call.id, "done")
        if call.kind is JobKind.RESTART:
            return job
        if call.kind is JobKind.CHECK:
            return replace(job, text=self._contents.check())
        if call.kind is JobKind.FINISH and self._status.phase is not Phase.STOPPED:
            raise GuestError(f"clients can't be shut out: {self._status.error}")
        if not self._has_repository():
            if call.kind is JobKind.FINISH:
                return job
            raise GuestError("this instance has no repository")
        if call.kind is JobKind.EXPORT:
            self._transfers.export_for_upgrade(call.id)
            return job
        if call.kind in (JobKind.ARCHIVE, JobKind.FINISH):
            return replace(job, moment_s=self._backups.archive())
        moment_s, stored_bytes = self._backups.back_up(is_full=call.kind is JobKind.FULL_BACKUP)
        return replace(job, moment_s=moment_s, stored_bytes=stored_bytes)
