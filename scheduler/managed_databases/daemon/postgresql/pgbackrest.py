"""pgBackRest, configured for one repository in the store."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Literal

from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.machine import Machine, replace_file
from scheduler.managed_databases.guest_protocol import Backup, Store

STANZA: Final = "db"
STORE_NAME: Final = "store.ringstead.internal"
"""pgBackRest 2.45 ignores the addresses in a certificate, and compares only names."""
OPTIONS: Final = {
    "repo1-type": "s3",
    "repo1-s3-uri-style": "path",
    "repo1-bundle": "y",
    "repo1-retention-full": "2",
    "repo1-storage-upload-chunk-size": "16MiB",  # an object has at most 10,000 parts
    "expire-auto": "n",
    "compress-type": "zst",
    "compress-level": "1",
    "start-fast": "y",
    "resume": "n",
    "io-timeout": "30",
    "archive-timeout": "600",
    "db-timeout": "86400",
    "protocol-timeout": "86430",
    "log-level-console": "off",
    "log-level-stderr": "warn",
    "log-level-file": "off",
}


def usable_backups(stanza: dict[str, Any]) -> tuple[Backup, ...]:
    """Return the backups in the output of `info` whose log begins in the archive, oldest first."""
    first_segments = [each["min"] for each in stanza["archive"] if each["min"]]
    if not first_segments:
        return ()
    oldest_segment = min(first_segments)
    return tuple(
        Backup(
            is_full=each["type"] == "full",
            ended_s=each["timestamp"]["stop"],
            stored_bytes=each["info"]["repository"]["delta"],
        )
        for each in stanza["backup"]
        if oldest_segment <= each["archive"]["start"]
    )


def _segment_number(name: str) -> int:
    """Return the position of a log segment in the sequence of all, from its name.

    A repository has one timeline, and segments of 16 MiB.
    """
    return int(name[8:16], 16) * 256 + int(name[16:24], 16)


def _section(title: str, options: Mapping[str, object]) -> str:
    """Return one section of pgBackRest's configuration file."""
    lines = [f"{name}={value}\n" for name, value in options.items()]
    return f"[{title}]\n" + "".join(lines)


@dataclass(frozen=True)
class Repository:
    """The instance's own repository, or the one that its data comes from. Each has a configuration file."""

    machine: Machine
    role: Literal["own", "source"]

    @property
    def _file(self) -> Path:
        """The path of pgBackRest's configuration file for this repository."""
        return self.machine.runtime / f"{self.role}.conf"

    def configure(self, store: Store, bucket: str, path: str) -> None:
        """Write the configuration file for this bucket and path, the store's certificate, and its entry in `hosts`."""
        machine = self.machine
        authority = machine.runtime / "store.crt"
        tls = {"repo1-storage-ca-file": authority} if store.certificate else {"repo1-storage-verify-tls": "n"}
        options = OPTIONS | {
            "repo1-s3-endpoint": STORE_NAME if machine.hosts else store.address,
            "repo1-storage-port": store.port,
            "repo1-s3-region": store.region,
            "repo1-s3-bucket": bucket,
            "repo1-s3-key": store.access_key,
            "repo1-s3-key-secret": store.secret_key,
            "repo1-path": f"/{path.strip('/')}",
            **tls,
            "lock-path": machine.runtime / "lock",
            "spool-path": machine.runtime / "spool",
        }
        database = {
            "pg1-path": machine.data if self.role == "own" else machine.scratch,
            "pg1-socket-path": machine.runtime,
            "pg1-port": machine.port,
            "pg1-user": "postgres",
        }
        values = [store.address, *map(str, options.values())]
        if any(re.search(r"\s", value) for value in values):
            raise GuestError("the store's address, key or path has white space", "invalid")
        if machine.hosts:
            hosts = f"127.0.0.1 localhost\n{store.address} {STORE_NAME}\n"
            replace_file(machine.hosts, hosts.encode(), machine.account)
        machine.write(authority, store.certificate)
        machine.write(self._file, _section("global", options) + _section(STANZA, database))

    def command(self, *arguments: str) -> tuple[str, ...]:
        """Return the command line that runs pgBackRest on this repository."""
        return ("pgbackrest", f"--config={self._file}", f"--stanza={STANZA}", *arguments)

    def shell_command(self, *arguments: str) -> str:
        """Return `command` quoted for a shell, as PostgreSQL's settings need it."""
        return shlex.join(self.command(*arguments))

    def run(self, *arguments: str, given: bytes = b"") -> str:
        """Run pgBackRest with `given` as its input, and return its output. Raises ProgramError if it fails."""
        return self.machine.run(*self.command(*arguments), given=given)

    def backups(self) -> tuple[Backup, ...]:
        """Return the usable base backups, oldest first. A repository that does not exist has none.

        Raises GuestError if the repository can't be read.
        """
        return usable_backups(self._info())

    def has_log_until(self, segment: str) -> bool:
        """Tell whether the archive has every segment from the newest backup's start to this one."""
        stanza = self._info()
        starts = [_segment_number(each["archive"]["start"]) for each in stanza["backup"]]
        first = max(starts, default=0)
        last = _segment_number(segment)
        found: set[int] = set()
        # Each folder has 256 segments. Those before the newest backup are not listed, because they can be many.
        for folder in range(first // 256, last // 256 + 1):
            for archive in stanza["archive"]:
                listing = self.run("repo-ls", f"archive/{STANZA}/{archive['id']}/{segment[:8]}{folder:08X}")
                names = re.findall(r"^([0-9A-F]{24})-", listing, re.MULTILINE)
                found.update(map(_segment_number, names))
        return found.issuperset(range(first, last + 1))

    def _info(self) -> dict[str, Any]:
        """Return what `pgbackrest info` says of the repository. Raises GuestError if that can't be read."""
        stanzas: list[dict[str, Any]] = json.loads(self.run("info", "--output=json"))
        (stanza,) = stanzas
        status = stanza["repo"][0]["status"]
        if status["code"] == 99:  # any error; `info` itself succeeds
            raise GuestError(f"the repository can't be read: {status['message'].splitlines()[0][:500]}")
        return stanza
