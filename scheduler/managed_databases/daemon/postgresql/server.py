"""PostgreSQL's process and its configuration files.

Problem: users choose settings, and root can run ALTER SYSTEM. Neither may weaken durability or archiving.

Invariants:
- What durability and backups rest on is given on the command line, which neither a setting nor ALTER SYSTEM overrides.
- The files are generated in memory, outside the data directory, so that no backup holds a key.
- What ALTER SYSTEM has written is erased at each start and reload. It could keep PostgreSQL from starting.
- A client from the network needs TLS, a password and an allowed address. A reload ends the sessions from other addresses.
- `start` refuses the data of another major version.
- `stop` cuts a shutdown short only once the control file says that the data is shut down.
"""

from __future__ import annotations

import ipaddress
import re
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.log import Log
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql.connection import SUPERUSER, connect, literal
from scheduler.managed_databases.daemon.postgresql.pgbackrest import Repository
from scheduler.managed_databases.daemon.postgresql.startable import startable
from scheduler.managed_databases.guest_protocol import Configure, Status

DEFAULTS: Final = {
    "timezone": "UTC",
    "log_timezone": "UTC",
    "default_text_search_config": "pg_catalog.english",
    "log_checkpoints": "off",
    "log_line_prefix": "%m [%p] %q%u@%d ",
}
FIXED: Final = {
    "fsync": "on",
    "synchronous_commit": "on",
    "full_page_writes": "on",
    "restart_after_crash": "off",  # the daemon does that, and so knows of it
    "logging_collector": "off",
    "log_destination": "stderr",
    "log_parameter_max_length": "0",
    "password_encryption": "scram-sha-256",
    "jit": "off",  # the image has no LLVM
}
PRIVATE: Final = {
    "max_replication_slots": "100",  # recovery needs one for each of the source's subscriptions
    "max_logical_replication_workers": "0",  # they would take changes from publishers
    "track_commit_timestamp": "on",  # or the end of recovery erases the source's
}
"""The defaults while the data is prepared."""
_REASON: Final = re.compile(
    r"(?:FATAL|PANIC):  (?!the database system is|terminating connection)(.+)"
    r"|LOG:  ((?:invalid value|unrecognized conf|.* is outside the valid range|.* was terminated by signal).*)"
    r"|ERROR: (\[\d+\]: .+)"
)
_STATISTICS: Final = f"""
    SELECT current_setting('server_version'),
        (SELECT rolpassword IS NOT NULL FROM pg_authid WHERE rolname = '{SUPERUSER}'),
        (SELECT sum(pg_database_size(oid)) FROM pg_database WHERE NOT datistemplate),
        (SELECT count(*) FROM pg_stat_get_activity(NULL) WHERE client_addr IS NOT NULL),
        (SELECT sum(pg_stat_get_db_xact_commit(oid) + pg_stat_get_db_xact_rollback(oid)) FROM pg_database)"""


def settings_file(settings: Mapping[str, str]) -> str:
    """Return the text of postgresql.conf for these settings. Raises GuestError for a name that can't be set."""
    lines = []
    for name, value in settings.items():
        if not re.fullmatch(r"(?!include|data_directory)[a-z_][a-z0-9_.]*", name, re.IGNORECASE | re.ASCII):
            raise GuestError(f"{name!r} can't be set", "invalid")
        escaped = value.replace("\\", "\\\\").replace("'", "''").replace("\n", "\\n")
        lines.append(f"{name} = '{escaped}'\n")
    return "".join(lines)


def access_file(allowed: Sequence[str]) -> str:
    """Return the text of pg_hba.conf, which lets these networks log in with TLS and a password.

    The local socket needs no password: only the engine's own account can reach it. A role without a password can't log in
    from elsewhere. Raises GuestError for a malformed network.
    """
    without_scopes = [each.partition("%")[0] for each in allowed]
    try:
        networks = [ipaddress.ip_network(each, strict=False) for each in without_scopes]
    except ValueError as error:
        raise GuestError(str(error), "invalid") from None
    remote = "".join(f"hostssl all all {each} scram-sha-256\n" for each in networks)
    return f"local all all trust\n{remote}"


def check_configuration(wanted: Configure) -> None:
    """Raise GuestError if the name of a setting or an allowed network can't go into PostgreSQL's files."""
    settings_file(wanted.settings)
    access_file(wanted.allowed)


def _is_ready(folder: Path, pid: int) -> bool:
    """Tell whether the lock file in a data directory says that this process accepts connections."""
    try:
        lines = (folder / "postmaster.pid").read_text().split("\n")
    except FileNotFoundError:
        return False
    return lines[0] == str(pid) and lines[7:8] == ["ready   "]


def _failure_reasons(log_entries: Sequence[str]) -> list[str]:
    """Return the messages in the log that say why PostgreSQL did not start."""
    matches = [_REASON.search(entry) for entry in log_entries]
    return [match[match.lastindex or 0] for match in matches if match]


class Server:
    """Starts, reloads and stops PostgreSQL's process."""

    def __init__(self, machine: Machine, log: Log) -> None:
        self._machine = machine
        self._log = log
        self._process: subprocess.Popen[bytes] | None = None
        self._folder = machine.data
        self._started_with: Mapping[str, str] = {}

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def forget_last_boot(self) -> None:
        """Delete PostgreSQL's lock file from before the mount. Its process id can be another process's by now."""
        (self._machine.data / "postmaster.pid").unlink(missing_ok=True)

    def start(self, wanted: Configure) -> None:
        """Start PostgreSQL on the data directory, and return when clients can connect. Raises GuestError if it fails."""
        machine = self._machine
        found = (machine.data / "PG_VERSION").read_text().strip()
        own = machine.programs.parent.name
        if found != own:
            raise GuestError(f"the volume has data of PostgreSQL {found}, and this image has PostgreSQL {own}")
        self._write_files(wanted)
        options = {
            "listen_addresses": "*" if machine.hosts else "127.0.0.1",
            "ssl": "on",
            "ssl_cert_file": f"{machine.runtime}/server.crt",
            "ssl_key_file": f"{machine.runtime}/server.key",
            "archive_mode": "on" if wanted.bucket else "off",
            "archive_command": Repository(machine, "own").shell_command("archive-push", "%p"),
            "archive_library": "",
        }
        self._launch(machine.data, options)
        self._started_with = wanted.settings

    def start_privately(self, folder: Path, settings: Mapping[str, str]) -> None:
        """Start PostgreSQL on a folder without clients, archiving or the instance's settings. Returns after its recovery."""
        self._write_settings(folder, {**PRIVATE, **settings}, ())
        self._launch(folder, {"listen_addresses": ""})

    def reload(self, wanted: Configure) -> tuple[bool, str]:
        """Put new settings in force without a restart, and end the sessions from addresses that are no longer allowed.

        Returns whether a restart is needed, and what is wrong with the settings.
        """
        self._write_files(wanted)
        self._signal(signal.SIGHUP)
        # The postmaster handles the signal before it accepts this connection, which inherits the result.
        with connect(self._machine) as connection:
            networks = ", ".join(map(literal, wanted.allowed))
            connection.end_sessions(f"NOT client_addr <<= ANY (ARRAY[{networks}]::inet[])")
            pending = connection.column("SELECT name FROM pg_settings WHERE pending_restart")
            errors = connection.query("SELECT name, error FROM pg_file_settings WHERE error IS NOT NULL")
        # PostgreSQL keeps the flag of a setting that was added and removed again.
        needs_restart = any(wanted.settings.get(name) != self._started_with.get(name) for name in pending)
        problems = [f"{name}: {text}".lstrip(": ") for name, text in errors if name not in pending]
        return needs_restart, "; ".join(problems)

    def stop(self) -> None:
        """Shut PostgreSQL down in fast mode, and wait for that.

        It does not wait for a store that is away: unarchived log stays on the volume.
        """
        self._signal(signal.SIGINT)
        while self._process and self.is_running:
            with suppress(subprocess.TimeoutExpired):
                self._process.wait(5)
                return
            control = subprocess.run(
                (self._machine.programs / "pg_controldata", self._folder), capture_output=True, env={}
            )
            if re.search(rb"cluster state: +shut down", control.stdout):
                self._signal(signal.SIGQUIT)

    def with_statistics(self, status: Status) -> Status:
        """Return the status with PostgreSQL's version, root's state, the data's size, and its counts of work and clients."""
        with connect(self._machine, timeout_s=10) as connection:
            ((version, has_root, size, connections, transactions),) = connection.query(_STATISTICS)
        return replace(
            status,
            version=version.split()[0],
            has_root=has_root == "t",
            data_bytes=int(size or 0),
            connection_count=int(connections),
            transaction_count=int(transactions),
        )

    def _signal(self, number: int) -> None:
        """Send a signal to PostgreSQL's main process, if one was started."""
        if self._process:
            self._process.send_signal(number)

    def _write_files(self, wanted: Configure) -> None:
        """Write the certificate, key, settings and allowed networks. A setting that would prevent a start is corrected."""
        machine = self._machine
        machine.write(machine.runtime / "server.crt", wanted.certificate)
        machine.write(machine.runtime / "server.key", wanted.private_key)
        settings, remarks = startable(wanted.settings, machine.data)
        for remark in remarks:
            self._log.write(remark)
        self._write_settings(machine.data, settings, wanted.allowed)

    def _write_settings(self, folder: Path, settings: Mapping[str, str], allowed: Sequence[str]) -> None:
        """Write PostgreSQL's configuration files, and empty what ALTER SYSTEM has written in the data directory `folder`."""
        machine = self._machine
        chosen = {name: value for name, value in {**DEFAULTS, **settings}.items() if name not in FIXED}
        machine.write(machine.runtime / "postgresql.conf", settings_file(chosen))
        machine.write(machine.runtime / "pg_hba.conf", access_file(allowed))
        machine.write(machine.runtime / "pg_ident.conf", "")
        # What ALTER SYSTEM has written could keep PostgreSQL from starting, and nobody could repair that.
        altered = folder / "postgresql.auto.conf"
        if altered.exists() and altered.stat().st_size:
            machine.write(altered, "")

    def _launch(self, folder: Path, options: Mapping[str, str]) -> None:
        """Start the process on a data directory, and wait until it is ready. If it exits, raise GuestError with why."""
        machine = self._machine
        since_bytes = self._log.size_bytes()
        places = {"data_directory": folder, "unix_socket_directories": machine.runtime, "port": machine.port}
        arguments = [f"--{name}={value}" for name, value in {**FIXED, **places, **options}.items()]
        with self._log.open() as log:
            command: tuple[str | Path, ...] = ("postgres", "-D", machine.runtime, *arguments)
            # It would pass a client's options on to the servers that its users connect it to.
            process = machine.start(*command, stdout=log, stderr=log, variables={"PGOPTIONS": ""})
        self._process = process
        self._folder = folder
        while process.poll() is None:
            if _is_ready(folder, process.pid):
                return
            machine.pause(0.2)
        reasons = _failure_reasons(self._log.entries(since_bytes))
        text = "; ".join(reasons[:3]) or f"exit code {process.returncode}"
        raise GuestError(f"PostgreSQL did not start: {text[:500]}")
