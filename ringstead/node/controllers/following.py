"""An agent's part in choosing controllers: it keeps its node's entry and assignment up to date.

Invariant: a controller is stopped in favour of a better placed one only while it is known to stand by.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ring.ring import Ring
from ringstead.node.controllers.assignment import Assignment, Peer
from ringstead.node.controllers.choice import ControllerEntry
from ringstead.node.controllers.roles import local_role
from ringstead.node.controllers.stored import StoredControllers
from ringstead.node.record import Member
from ringstead.node.settings import NodeSettings
from ringstead.one_machine.layout import DataDirectory

_MAY_DIFFER: Final = ("console_", "data_dir", "database", "failover", "log_", "public_url", "tls_")


class ControllerFollower:
    """Follows the record for the node with these settings and this number."""

    def __init__(self, stored: StoredControllers, settings: NodeSettings, number: int) -> None:
        self._stored = stored
        self._number = number
        self._directory = DataDirectory(settings.config.state_dir)
        self._entry = _entry_of(settings)
        self._configured = str(settings.tables.get("controller", {}).get("failover", ""))

    async def follow(self, members: Sequence[Member], ring: Ring, *, has_hosts: bool) -> Assignment:
        """Decide whether this node runs a controller, record that here and in the store, and return the assignment.

        Raises StoreError, RingsteadError, OSError.
        """
        before = Assignment.read(self._directory.path)
        stored = await self._stored.read()
        entry = replace(self._entry, runs=self._entry.pinned or before.chosen)
        controllers = stored.with_entry(self._number, entry)
        chosen = False
        failover = ""
        if controllers.is_managed(members, has_hosts=has_hosts or bool(before.failover)):
            failover = controllers.failover(ring, self._configured)
            chosen = any(member.number == self._number for member in controllers.chosen(members))
            if before.chosen and not chosen and entry.willing and not entry.obstacle:
                chosen = (await local_role(self._directory.run_dir)).get("active", True)
        others = (member for member in controllers.running(members) if member.number != self._number)
        assignment = Assignment(chosen, failover, tuple(Peer(m.name, m.place.address, m.place.port) for m in others))
        if assignment != before:
            assignment.write(self._directory.path)
        entry = replace(entry, runs=entry.pinned or chosen)
        if stored.entries.get(self._number) != entry:
            await self._stored.change(lambda current: current.with_entry(self._number, entry))
        return assignment


def _entry_of(settings: NodeSettings) -> ControllerEntry:
    """Return what this node tells the others about its controller, with digests of the settings that should agree."""
    digests = {
        f"{service}.{name}": hashlib.sha256(repr(value).encode()).hexdigest()[:8]
        for service in ("api", "controller")
        for name, value in settings.tables.get(service, {}).items()
        if not name.startswith(_MAY_DIFFER)
    }
    config = settings.config
    return ControllerEntry(False, config.run_controller, config.standby_controller, standby_obstacle(settings), digests)


def standby_obstacle(settings: NodeSettings) -> str:
    """See `ControllerEntry.obstacle`."""
    table = settings.tables.get("controller", {})
    if not (table.get("database") or "sqlite").startswith("sqlite"):
        return "uses PostgreSQL"
    if table.get("failover") == "off":
        return 'has failover = "off"'
    return "uses simulated pools on its own machine" if table.get("simulator") else ""
