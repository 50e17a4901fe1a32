"""Fills the scratch folder with a cluster that was shut down cleanly: a new one, a restored one or an imported one."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.log import Log
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql import dumps, recovery
from scheduler.managed_databases.daemon.postgresql.connection import SUPERUSER
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.daemon.postgresql.server import Server
from scheduler.managed_databases.guest_protocol import Source, Store

LOCALE: Final = "C.UTF-8"
"""It sorts by code point, so no newer image changes the order of an index."""
REPORT_EVERY_S: Final = 5.0
"""Each report costs the controller a pass."""


def check_source(machine: Machine, store: Store, source: Source) -> None:
    """Configure pgBackRest for the source's repository, and raise GuestError unless the store answers for it.

    An empty source needs no repository.
    """
    if source.kind != "empty":
        repository = Repository(machine, "source")
        repository.configure(store, source.bucket, source.path)
        repository.run("repo-ls", "backup")  # the key reaches only what is below the path, not the path itself


def prepare(machine: Machine, server: Server, source: Source, report: Callable[[str], None], log: Log) -> None:
    """Fill the scratch folder with a new, restored or imported cluster, check it, and shut it down."""
    try:
        if source.kind == "restore":
            for name in recovery.restore(machine, server, source.moment_s, report):
                log.write(f"the database {name} is not restored, because it was being dropped at that moment")
        elif source.kind in ("empty", "import"):
            report("creating the database")
            options = ("--data-checksums", "--no-sync", "--auth=reject", "--encoding=UTF8", f"--locale={LOCALE}")
            machine.run("initdb", *options, f"--username={SUPERUSER}", machine.scratch)
            if source.kind == "import":
                report("importing the data")
                server.start_privately(machine.scratch, {"max_wal_size": "256MB"})
                summary = dumps.load(Repository(machine, "source"), source.name, _throttled(report))
                log.write(summary)
        else:
            raise GuestError(f"this image knows no source {source.kind!r}", "invalid")
    finally:
        server.stop()


def _throttled(report: Callable[[str], None]) -> Callable[[str], None]:
    """Return a function that passes on the progress of an import, at most every few seconds."""
    due_s = time.monotonic() + REPORT_EVERY_S

    def report_if_due(text: str) -> None:
        nonlocal due_s
        if time.monotonic() >= due_s:
            due_s = time.monotonic() + REPORT_EVERY_S
            report(f"importing {text}")

    return report_if_due
