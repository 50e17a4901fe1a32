"""The host's plan on disk, so that its routers and networks need no controller after a restart.

It is an SQLite file with a row for each part. A change is one transaction, and costs what it changes.
"""

from __future__ import annotations

import os
import sqlite3
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, get_args, get_type_hints

from scheduler.drivers.network_plan import KINDS, Change, Cluster, NetworkPlan
from scheduler.libvirt.agent.files import Unreadable, decode_record, encode_record
from scheduler.libvirt.calls.networks import Identity

_TYPES: Final = {kind: get_args(hint)[1] for kind, hint in get_type_hints(NetworkPlan).items() if kind in KINDS}
_HEAD: Final = "head"


@dataclass(frozen=True, slots=True)
class Head:
    """What is stored beside the parts."""

    serial: int
    identity: Identity
    cluster: Cluster
    digest: int = 0


class PlanStore:
    """Methods block. Only root can read the file: it has keys and user data."""

    def __init__(self, path: Path) -> None:
        self._path = path
        os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
        self._database = sqlite3.connect(path, check_same_thread=False)

    def read(self) -> tuple[Head, NetworkPlan]:
        """Read the stored head and plan. Raises Unreadable."""
        head = Head(0, Identity(), Cluster())
        kinds: dict[str, Any] = {kind: {} for kind in KINDS}
        try:
            self._database.execute("PRAGMA secure_delete = ON")
            self._database.execute("CREATE TABLE IF NOT EXISTS parts (kind, id, body, PRIMARY KEY (kind, id))")
            for kind, key, body in self._database.execute("SELECT kind, id, body FROM parts").fetchall():
                if kind == _HEAD:
                    head = decode_record(body, Head, self._path)
                elif kind in KINDS:
                    kinds[kind][key] = decode_record(body, _TYPES[kind], self._path)
        except (sqlite3.Error, Unreadable) as error:
            raise Unreadable(
                f"{self._path} cannot be read; delete it, and the controller sends the plan again"
            ) from error
        return head, NetworkPlan(head.cluster, **kinds)

    def write(self, head: Head, change: Change) -> None:
        """Store the head and a change of the plan, in one transaction. Raises OSError."""
        rows = [(kind, key, encode_record(part)) for kind in KINDS for key, part in change.changed.parts(kind).items()]
        try:
            with self._database as database:
                database.executemany("REPLACE INTO parts VALUES (?, ?, ?)", [*rows, (_HEAD, "", encode_record(head))])
                database.executemany("DELETE FROM parts WHERE kind = ? AND id = ?", change.removed)
        except sqlite3.Error as error:
            raise OSError(None, str(error), str(self._path)) from error
