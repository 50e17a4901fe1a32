"""A program that runs in a namespace, such as dnsmasq or HAProxy: started, reloaded, and restarted when it dies.

Problem: guests need the program while the agent is down, so it outlives the agent. The next agent must find it, know what it
was last told, and never mistake another process for it.

Idea: a record beside its files has its pid, its start time and digests of its configuration. Pid and start time together
name one process until the host boots, and the record does not survive a boot.

Invariants: the program starts only after its record is written, so no unrecorded copy runs. A digest is recorded only after
the program was given those files.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import astuple, dataclass, field, replace
from pathlib import Path
from typing import Final

import structlog
import trio

from ringstead_common.trio_waiting import polls
from scheduler.libvirt.network.namespaces import ENVIRONMENT, PROGRAM_S_MAX, ProgramFailed
from scheduler.libvirt.network.parts import Place

log = structlog.get_logger("scheduler.libvirt.network")

WATCH_S: Final = 1.0
RETRY_S: Final = 10.0
"""The pause after a restart has failed."""
_POLL_S: Final = 0.01
_GATE: Final = ("/bin/sh", "-c", 'read -r go && exec "$@"', "sh")
"""It runs the program when it gets a line, and exits if the agent dies before sending one."""


@dataclass(frozen=True, slots=True)
class Program:
    """A command that stays in the foreground. Its files are given by their names in `Daemon.folder`.

    ready_file   the program creates it once it serves and handles `reload_signal`; it lies outside `Daemon.folder`
    files        a change of these, or of the arguments, restarts the program
    reloaded     a change of these sends it `reload_signal`
    """

    arguments: tuple[str, ...]
    ready_file: Path
    files: Mapping[str, str] = field(default_factory=dict, repr=False)
    reloaded: Mapping[str, str] = field(default_factory=dict, repr=False)
    reload_signal: signal.Signals = signal.SIGHUP
    file_mode: int = 0o600


@dataclass(frozen=True, slots=True)
class _Record:
    pid: int
    start_ticks: int
    started_digest: str
    reloaded_digest: str

    def runs(self) -> bool:
        return _start_ticks(self.pid) == self.start_ticks


class Daemon:
    """One program in one place. Its output goes to NAME.log, which is emptied at each start."""

    def __init__(self, place: Place, name: str) -> None:
        self.folder = place.folder / name
        self._place = place
        self._record_file = place.folder / f"{name}.json"
        self._log_file = place.folder / f"{name}.log"
        self._record = _read_record(self._record_file)
        self._child: subprocess.Popen[bytes] | None = None
        self._wanted: Program | None = None
        self._changing = trio.Lock()
        place.nursery.start_soon(self._watch)

    @property
    def runs(self) -> bool:
        return self._record is not None and self._record.runs()

    async def apply(self, program: Program | None) -> None:
        """Return when it runs with these files; None stops it. Raises ProgramFailed and OSError."""
        async with self._changing:
            self._wanted = program
            await self._converge()

    def send(self, number: signal.Signals) -> None:
        """Send it a signal if it runs."""
        if self._record is not None and self._record.runs():
            os.kill(self._record.pid, number)

    async def _watch(self) -> None:
        while True:
            await trio.sleep(WATCH_S)
            if self._wanted is None or self.runs:
                continue
            try:
                async with self._changing:
                    await self._converge()
                log.warning("restarted a daemon", daemon=str(self.folder))
            except (ProgramFailed, OSError) as error:
                log.warning("cannot restart a daemon", daemon=str(self.folder), error=str(error))
                await trio.sleep(RETRY_S)

    async def _converge(self) -> None:
        program, record = self._wanted, self._record
        if program is None:
            await self._stop()
            return
        started, reloaded = _digest(program.arguments, dict(program.files)), _digest(dict(program.reloaded))
        if record is None or not record.runs() or record.started_digest != started:
            await self._stop()
            self._write_files(program)
            self._start(program, started, reloaded)
            await self._until_ready(program)
        elif record.reloaded_digest != reloaded:
            await self._until_ready(program)
            self._save(replace(record, reloaded_digest=""))  # the plan may change back while the agent is dead
            self._write_files(program)
            self.send(program.reload_signal)
            self._save(replace(record, reloaded_digest=reloaded))

    def _start(self, program: Program, started: str, reloaded: str) -> None:
        if shutil.which(program.arguments[0], path=ENVIRONMENT["PATH"]) is None:
            raise ProgramFailed(f"the program {program.arguments[0]} is not installed")
        program.ready_file.unlink(missing_ok=True)
        with self._log_file.open("wb") as output, self._place.namespace.entered():
            self._child = child = subprocess.Popen(
                (*_GATE, *program.arguments),
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                env=ENVIRONMENT,
                cwd="/",
                start_new_session=True,
            )
        assert child.stdin is not None
        with child.stdin as gate:
            self._save(_Record(child.pid, _start_ticks(child.pid) or 0, started, reloaded))
            gate.write(b"\n")

    async def _until_ready(self, program: Program) -> None:
        """Wait for the program's ready file. If it ends or takes too long, stop it and raise ProgramFailed."""
        async for _ in polls(PROGRAM_S_MAX, _POLL_S):
            if not self.runs:
                break
            if program.ready_file.exists():
                return
        await self._stop()
        said = " ".join(self._log_file.read_text(errors="replace").split())[-400:]
        raise ProgramFailed(f"{program.arguments[0]} did not start: {said or 'it gave no reason'}")

    async def _stop(self) -> None:
        if self._record is not None and self._record.runs():
            with suppress(ProcessLookupError):
                os.killpg(self._record.pid, signal.SIGKILL)
        async for _ in polls(PROGRAM_S_MAX, _POLL_S):  # an earlier agent's child cannot be waited for
            if not self.runs and (self._child is None or self._child.poll() is not None):
                break
        if self.runs:
            raise ProgramFailed(f"{self.folder.name} does not end")
        self._record = self._child = None

    def _write_files(self, program: Program) -> None:
        files = {**program.files, **program.reloaded}
        self.folder.mkdir(exist_ok=True)
        self.folder.chmod(0o755)
        for name, text in files.items():
            replace_file(self.folder / name, text, program.file_mode)
        for path in self.folder.iterdir():
            if path.name not in files:
                path.unlink()

    def _save(self, record: _Record) -> None:
        replace_file(self._record_file, json.dumps(astuple(record)))
        self._record = record


def replace_file(path: Path, text: str, mode: int = 0o600) -> None:
    """Replace a file's text atomically.

    Readers see the old text or the new one. It is not synced, since a place's files end with the boot.
    """
    partial = path.with_name(f".{path.name}.partial")
    partial.touch(mode)
    partial.chmod(mode)
    partial.write_text(text)
    partial.replace(path)


def _read_record(path: Path) -> _Record | None:
    try:
        return _Record(*json.loads(path.read_text()))
    except FileNotFoundError:
        return None


def _digest(*values: object) -> str:
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()


def _start_ticks(pid: int) -> int | None:
    """Return when the process started, in clock ticks since the boot; None if it has ended. See proc_pid_stat(5)."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if fields[0] in (b"Z", b"X") else int(fields[19])
