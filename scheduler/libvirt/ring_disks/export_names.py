"""The names by which NBD clients open disks.

Problem: all guests of a host share one socket, so a name must be unguessable. A QEMU reconnects with its name for as long as
it runs. So the names cannot follow the cluster key, and whoever has an earlier cluster key must not be able to make one.

Idea: names are signed with a random secret of the host. A start, a restore and a migration each ask for a new name, so none
leaves its host. Release 0.4 signs with the wire key, and a host does the same until it has a list of nodes: then it can't go
back to that release. Soon after the change it notes which guests it has. Their old names count until the machine boots.

Invariant: a name that a running QEMU has stays valid, also across restarts of the service.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

import structlog
import trio

from scheduler.libvirt.agent.files import Unreadable, encode_record, read_record, write_file
from scheduler.libvirt.ring_disks.calls import Opening
from scheduler.libvirt.ring_disks.catalog import Catalog
from scheduler.libvirt.ring_disks.node import Node
from storage_node.polling import next_poll

POLL_S: Final = 10.0
SETTLE_S: Final = 20.0
"""How long all old names still count after the change. By then a client that has just been given one has connected."""
_SECRET_BYTES: Final = 32

log = structlog.get_logger("scheduler.disks")


@dataclass(frozen=True)
class HostSecret:
    """What a host stores once it signs with a secret of its own."""

    secret: bytes = field(repr=False)
    boot: str
    """The machine's boot at the change. No old name outlasts it."""
    old_openings: frozenset[Opening] | None = None
    """Those whose names may be signed with the wire key. None: any, because the host has not noted its guests yet."""


class ExportNames:
    """Makes and checks one host's names. The constructor blocks, and raises OSError."""

    def __init__(self, file: Path, wire_key: bytes, boot: str) -> None:
        self._file = file
        self._wire_key = wire_key
        self._boot = boot
        self._own: HostSecret | None = None
        try:
            self._own = read_record(file, HostSecret)
        except Unreadable:
            log.warning(
                "the secret for the names of disks is damaged; stop and start this host's servers", file=str(file)
            )
            self._store(HostSecret(secrets.token_bytes(_SECRET_BYTES), boot))

    def name_of(self, opening: Opening) -> str:
        """Return the name by which an NBD client opens a disk."""
        return _signed(opening, self._wire_key if self._own is None else self._own.secret)

    def opening_of(self, name: str) -> Opening | None:
        """Return the disk and guest that a name stands for; None unless its signature counts."""
        parts = name.split(".")
        if len(parts) != 4:
            return None
        opening = Opening(*parts[:3])
        valid = [self.name_of(opening)]
        if self._has_old_name(opening):
            valid.append(_signed(opening, self._wire_key))
        is_signed = any(hmac.compare_digest(each.encode(), name.encode()) for each in valid)
        return opening if is_signed else None

    def _has_old_name(self, opening: Opening) -> bool:
        own = self._own
        if own is None or own.boot != self._boot:
            return False
        return own.old_openings is None or opening in own.old_openings

    async def change_secret(self, node_list: Path, node: Node, connected: Callable[[], Iterable[Opening]]) -> None:
        """Change to a secret of the host once `node_list` exists, and return when only its guests' old names count."""
        while self._own is None:
            with suppress(OSError):  # a full disk only delays it
                if await trio.Path(node_list).exists():
                    await trio.to_thread.run_sync(
                        self._store, HostSecret(secrets.token_bytes(_SECRET_BYTES), self._boot)
                    )
                    break
            await next_poll(POLL_S)
        while self._own is not None and self._own.old_openings is None:
            await trio.sleep(SETTLE_S)
            catalog = await node.refresh(silent_too=True)
            if not catalog.problem:
                arriving = (each for each in connected() if each.server_id)  # a migration's target holds no disk yet
                old_openings = frozenset((*_guests_openings(catalog, node.host), *arriving))
                with suppress(OSError):
                    await trio.to_thread.run_sync(self._store, replace(self._own, old_openings=old_openings))

    def _store(self, own: HostSecret) -> None:
        write_file(self._file, encode_record(own), 0o600)
        self._own = own


def _guests_openings(catalog: Catalog, host: str) -> Iterable[Opening]:
    """Yield the disks that guests on this host may have open. An idle QEMU is not connected after a restart."""
    for group in catalog.groups.values():
        for entry in group.record.layout.entries:
            may_be_here = entry.disk.holder == host or not group.has_quorum
            if entry.disk.attached_to and may_be_here:
                yield Opening(group.id, entry.disk.uuid, entry.disk.attached_to)


def _signed(opening: Opening, key: bytes) -> str:
    name = f"{opening.group}.{opening.uuid}.{opening.server_id}"
    signature = hmac.new(key, b"export " + name.encode(), hashlib.sha256).hexdigest()
    return f"{name}.{signature[:32]}"
