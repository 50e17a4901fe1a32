"""Fills the scratch folder with a cluster that was shut down cleanly: a new one, a restored one or an imported one."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError, ProgramError
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql import dumps
from scheduler.managed_databases.daemon.postgresql.connection import SUPERUSER
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.daemon.postgresql.server import Server
from scheduler.managed_databases.guest_protocol import Source, Store

LOCALE: Final = "C.UTF-8"
"""It sorts by code point, so no newer image changes the order of an index."""
RECOVERY: Final = {
    "hot_standby": "off",  # with it, recovery demands limits as high as the source's
    "max_connections": "10",
    "max_prepared_transactions": "1000",
    "max_wal_size": "32MB",  # replayed log is removed at each of the source's checkpoints, so it fits the source's disk
    "min_wal_size": "32MB",
    "checkpoint_completion_target": "0",
    "recovery_target_action": "promote",
    "recovery_target_timeline": "current",
}


def check_source(machine: Machine, store: Store, source: Source) -> None:
    """Raises GuestError unless the store answers for the source."""
    if source.kind != "empty":
        repository = Repository(machine, "source")
        repository.configure(store, source.bucket, source.path)
        repository.run("repo-ls", "backup")  # the key reaches only what is below the path, not the path itself


def prepare(machine: Machine, server: Server, source: Source, report: Callable[[str], None]) -> None:
    repository = Repository(machine, "source")
    try:
        if source.kind == "restore":
            report("restoring a base backup")
            target = time_text(source.moment_s)
            repository.run("restore", "--type=time", f"--target={target}", "--target-timeline=current")
            report("replaying the write-ahead log")
            fetch = repository.shell_command("archive-get", "%f", "%p")
            server.start_privately(
                machine.scratch, RECOVERY | {"restore_command": fetch, "recovery_target_time": target}
            )
        elif source.kind in ("empty", "import"):
            report("creating the database")
            options = ("--data-checksums", "--no-sync", "--auth=reject", "--encoding=UTF8", f"--locale={LOCALE}")
            machine.run("initdb", *options, f"--username={SUPERUSER}", machine.scratch)
            if source.kind == "import":
                report("importing the data")
                server.start_privately(machine.scratch, {"max_wal_size": "256MB"})
                dumps.load(repository, source.name)
        else:
            raise GuestError(f"this image knows no source {source.kind!r}", "invalid")
    except ProgramError as error:
        if "unable to find backup set" in str(error):
            raise GuestError("there is no base backup before that moment; restore an earlier or a later one") from None
        raise
    finally:
        server.stop()


def time_text(moment_s: float) -> str:
    seconds, microseconds = divmod(round(moment_s * 1e6), 10**6)
    return time.strftime(f"%F %T.{microseconds:06}+00", time.gmtime(seconds))
