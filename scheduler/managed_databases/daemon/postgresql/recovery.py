"""Restores a moment into the scratch folder, and checks the result.

Problem: recovery to a time goes on until the first commit after it. `DROP DATABASE` removes the files before it commits,
so if nobody has committed since the moment, recovery replays the damage and then stops.

Idea: check the result. If a database is damaged, restore again and stop right after the last transaction before the moment.

Rejected: always stopping there. Finding that place needs the end of the log, which only a recovery tells.

Invariant: a restore succeeds only if each of its databases accepts a connection, and has a file for each table and index.
"""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError, ProgramError
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql.connection import connect, identifier
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.daemon.postgresql.server import Server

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
SEGMENT_BYTES: Final = 16 << 20
_INVALID: Final = "-2"
"""The connection limit of a database whose DROP has begun."""
_SAFE_RECORD: Final = re.compile(r"lsn: (\w+/\w+), prev \S+ desc: (?:COMMIT|ABORT|PREPARE|BACKUP_END)")
"""In the output of pg_waldump: the end of a transaction, or of the base backup, before which recovery can't stop."""


def restore(machine: Machine, server: Server, moment_s: float, report: Callable[[str], None]) -> list[str]:
    """Restore from the source's repository, and leave the server running.

    Returns the databases that are gone because their DROP had begun before the moment.
    """
    repository = Repository(machine, "source")
    moment = time_text(moment_s)
    _recover(server, repository, moment, {"recovery_target_time": moment}, report)
    if _half_dropped(machine):
        report("finding the last transaction before a database was dropped")
        position = _last_safe_position(repository)
        server.stop()
        shutil.rmtree(machine.scratch)
        machine.make_folder(machine.scratch)
        target = {"recovery_target_lsn": _position_text(position + 1), "recovery_target_inclusive": "off"}
        _recover(server, repository, moment, target, report)
    report("checking the restored databases")
    dropped = _half_dropped(machine)
    with connect(machine, timeout_s=None) as connection:
        for name in dropped:
            connection.query(f"DROP DATABASE {identifier(name)}")
        names = connection.column("SELECT datname FROM pg_database WHERE datallowconn")
    for name in names:
        _check_files(machine, name)
    return dropped


def time_text(moment_s: float) -> str:
    """Write seconds since 1970 as a timestamp of PostgreSQL, in UTC and with microseconds."""
    seconds, microseconds = divmod(round(moment_s * 1e6), 10**6)
    return time.strftime(f"%F %T.{microseconds:06}+00", time.gmtime(seconds))


def _recover(
    server: Server, repository: Repository, moment: str, target: Mapping[str, str], report: Callable[[str], None]
) -> None:
    """Restore the last base backup before the moment, and replay the log up to the target."""
    report("restoring a base backup")
    try:
        repository.run("restore", "--type=time", f"--target={moment}", "--target-timeline=current")
    except ProgramError as error:
        if _says_no_base_backup(error):
            raise GuestError("there is no base backup before that moment; restore an earlier or a later one") from None
        raise
    report("replaying the write-ahead log")
    fetch = repository.shell_command("archive-get", "%f", "%p")
    try:
        server.start_privately(repository.machine.scratch, {**RECOVERY, **target, "restore_command": fetch})
    except GuestError as error:
        if _says_log_ended_early(error):
            raise GuestError(
                "the archive lacks a part of the log before that moment; restore an earlier or a later one"
            ) from None
        raise


def _says_no_base_backup(error: ProgramError) -> bool:
    """Tell whether pgBackRest has found no backup before the target. Only its text says so."""
    return "unable to find backup set" in str(error)


def _says_log_ended_early(error: GuestError) -> bool:
    """Tell whether PostgreSQL ran out of log before the recovery's target. Only the text of its log says so."""
    return "recovery ended before configured recovery target" in str(error)


def _half_dropped(machine: Machine) -> list[str]:
    """Return the databases that the catalog still lists, although they are marked invalid or have lost their files."""
    with connect(machine, timeout_s=None) as connection:
        rows = connection.query(
            "SELECT datname, d.oid, datconnlimit, spcname FROM pg_database d JOIN pg_tablespace t ON t.oid = dattablespace"
        )
    damaged = []
    for name, oid, connection_limit, tablespace in rows:
        has_lost_files = tablespace == "pg_default" and not (machine.scratch / "base" / oid).exists()
        if connection_limit == _INVALID or has_lost_files:
            damaged.append(name)
    return damaged


def _check_files(machine: Machine, database: str) -> None:
    """Raise GuestError unless a restored database accepts a connection, and has a file for each table and index."""
    try:
        with connect(machine, database, timeout_s=None) as inside:
            relations = inside.query(
                "SELECT oid::regclass, pg_relation_filepath(oid) FROM pg_class WHERE relpersistence = 'p'"
            )
    except GuestError as error:
        raise GuestError(f"the restored database {database} can't be opened: {error}") from None
    for name, path in relations:
        if path and not (machine.scratch / path).exists():
            raise GuestError(f"the restored database {database} lacks the file of {name}; restore another moment")


def _last_safe_position(repository: Repository) -> int:
    """Return the position of the last `_SAFE_RECORD` that the finished recovery has replayed."""
    machine = repository.machine
    history = max((machine.scratch / "pg_wal").glob("*.history"))
    last_switch = history.read_text().strip().splitlines()[-1]
    timeline, end_text, _ = last_switch.split("\t")
    end = _position(end_text)
    folder = machine.scratch / "pg_wal" / "searched"
    machine.make_folder(folder)
    fetched: list[Path] = []
    for number in range((end - 1) // SEGMENT_BYTES, 0, -1):
        segment = folder / f"{int(timeline):08X}{number >> 8:08X}{number & 0xFF:08X}"
        repository.run("archive-get", segment.name, str(segment))
        # A record can go on in the next segment, so that one stays. pg_waldump fails where the segments end.
        fetched.append(segment)
        if len(fetched) > 2:
            fetched.pop(0).unlink()
        span = (f"--start={_position_text(number * SEGMENT_BYTES)}", f"--end={_position_text(end)}")
        options = (f"--path={folder}", f"--timeline={timeline}", "--rmgr=Transaction", "--rmgr=XLOG", *span)
        output, _ = machine.start("pg_waldump", *options).communicate()
        if found := _SAFE_RECORD.findall(output.decode(errors="replace")):
            return _position(found[-1])
    raise GuestError("a database was dropped after that moment, and the log has no transaction before it")


def _position(text: str) -> int:
    """Parse a position in the write-ahead log (an LSN), such as `0/16B3748`."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def _position_text(position: int) -> str:
    """Write a position in the write-ahead log (an LSN) as PostgreSQL does."""
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"
