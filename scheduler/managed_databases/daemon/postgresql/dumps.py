"""The whole cluster as SQL, through the repository: the way to another major version.

Invariant: an export that lacks its end is never imported. It is at most 156 GiB after compression.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import IO, Final

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.machine import Machine, Stream, check_exit
from scheduler.managed_databases.daemon.postgresql.connection import SESSION, SUPERUSER
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.guest_protocol import EXPORTS_PATH

END: Final = b"--\n-- PostgreSQL database cluster dump complete\n--\n\n"
EXISTING_ROLE: Final = f'CREATE ROLE "{SUPERUSER}";\n'.encode()
CHUNK_BYTES: Final = 1 << 20
LOCK_WAIT_MS: Final = 120_000
_OPTIONS: Final = " ".join(f"--{k}={v}".replace(" ", r"\ ") for k, v in SESSION.items() if k != "client_encoding")
"""Each database is dumped in its own encoding."""


def export(repository: Repository, name: str) -> None:
    machine = repository.machine
    with _pipeline(machine) as pipeline:
        dump = pipeline.add(
            "pg_dumpall", *_client(machine), "--quote-all-identifiers", f"--lock-wait-timeout={LOCK_WAIT_MS}"
        )
        packer = pipeline.add("zstd", "-q", "-1", stdin=subprocess.PIPE)
        pipeline.add(*repository.command("repo-put", f"{EXPORTS_PATH}/{name}"), stdin=_output(packer))
        _output(packer).close()
        _copy(_output(dump), packer)


def load(repository: Repository, name: str) -> None:
    """Into the running cluster, which is new. The first error ends it."""
    machine = repository.machine
    with _pipeline(machine) as pipeline:
        download = pipeline.add(*repository.command("repo-get", f"{EXPORTS_PATH}/{name}"))
        unpacker = pipeline.add("zstd", "-dq", stdin=_output(download))
        _output(download).close()
        options = ("-Xq", "--set=ON_ERROR_STOP=1", "--set=VERBOSITY=terse", "--output", os.devnull)
        _copy(
            _output(unpacker), pipeline.add("psql", *_client(machine), *options, stdin=subprocess.PIPE), EXISTING_ROLE
        )
    with _pipeline(machine) as pipeline:
        pipeline.add("vacuumdb", *_client(machine), "--all", "--analyze-only", "--quiet")


def _client(machine: Machine) -> tuple[str, ...]:
    return (f"--host={machine.runtime}", f"--port={machine.port}", f"--username={SUPERUSER}")


def _output(process: subprocess.Popen[bytes]) -> IO[bytes]:
    assert process.stdout
    return process.stdout


def _copy(dump: IO[bytes], reader: subprocess.Popen[bytes], dropped_line: bytes = b"") -> None:
    """The reader sees the end of its input only if the dump is complete."""
    assert reader.stdin
    tail = b""
    while dropped_line and (line := dump.readline(CHUNK_BYTES)) not in (dropped_line, b""):
        reader.stdin.write(line)
    while chunk := dump.read(CHUNK_BYTES):
        reader.stdin.write(chunk)
        tail = (tail + chunk[-len(END) :])[-len(END) :]
    if tail != END:
        raise GuestError("the export is incomplete")
    reader.stdin.close()


class _Pipeline:
    def __init__(self, machine: Machine, files: ExitStack) -> None:
        self._machine, self._files = machine, files
        self.stages: list[tuple[str, subprocess.Popen[bytes], IO[bytes]]] = []

    def add(self, *command: str, stdin: Stream = subprocess.DEVNULL) -> subprocess.Popen[bytes]:
        errors = self._files.enter_context(tempfile.TemporaryFile(dir=self._machine.home))  # noqa: SIM115
        process = self._machine.start(*command, stdin=stdin, stderr=errors, variables={"PGOPTIONS": _OPTIONS})
        self.stages.append((command[0], process, errors))
        return process


@contextmanager
def _pipeline(machine: Machine) -> Iterator[_Pipeline]:
    """Waits for all programs. After a failure it kills them, the last first, and raises the most telling error."""
    with ExitStack() as files:
        pipeline, failure = _Pipeline(machine, files), None
        try:
            yield pipeline
        except (GuestError, OSError) as error:
            failure = error
        for _, process, _ in reversed(pipeline.stages):
            if failure:
                process.kill()
            process.wait()
        for _, process, _ in pipeline.stages:
            for stream in filter(None, (process.stdin, process.stdout)):
                with suppress(BrokenPipeError):
                    stream.close()
        for name, process, errors in pipeline.stages:
            errors.seek(max(0, errors.seek(0, os.SEEK_END) - 4096))
            said = errors.read()
            if not failure or (said and b"Broken pipe" not in said):
                check_exit(name, process.returncode, said)
        if failure:
            raise failure
