"""Corrects the settings with which PostgreSQL would refuse to start, for reasons that the controller can't know.

Problem: PostgreSQL does not start with fewer slots than its data has, nor with a logical slot and a lower `wal_level`.
Only a running server can drop a slot. The image's list of time zones can also be older than the controller's.

Idea: read the needs from the data directory's files, and keep such a setting at what is needed.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

ZONES: Final = Path("/usr/share/zoneinfo")
_SLOT_DATABASE: Final = struct.Struct("=80xI")
"""In a slot's file `state`, after the header and the name. It is 0 in a physical slot."""
_ORIGIN_BYTES: Final = 16
"""Of each subscription in `replorigin_checkpoint`. The rest of that file is shorter."""
_DEFAULT_COUNTS: Final = {"max_replication_slots": 10, "max_prepared_transactions": 0}


def startable(wanted: Mapping[str, str], data: Path) -> tuple[dict[str, str], list[str]]:
    """Return the settings with which PostgreSQL can start on this data, and a remark for each one that was corrected."""
    settings = dict(wanted)
    remarks = []
    slots = _slot_databases(data)
    if any(slots) and settings.get("wal_level", "").lower() != "logical":
        settings["wal_level"] = "logical"
        remarks.append("wal_level stays logical; drop the logical replication slots, and restart")
    needed_counts = {
        "max_replication_slots": max(len(slots), _origin_count(data)),
        "max_prepared_transactions": len(list(data.glob("pg_twophase/*"))),
    }
    for name, count in needed_counts.items():
        given = settings.get(name, str(_DEFAULT_COUNTS[name]))
        if given.isdecimal() and int(given) < count:
            settings[name] = str(count)
            remarks.append(f"{name} stays at {count}, because so many are in use")
    for name in ("timezone", "log_timezone"):
        if name in settings and not (ZONES / settings[name]).is_file():
            zone = settings.pop(name)
            remarks.append(f"{name} stays UTC, because this image does not know {zone!r}; upgrade it")
    return settings, remarks


def _slot_databases(data: Path) -> list[int]:
    """Return the id of the database of each replication slot in a data directory. A physical slot has 0."""
    found = []
    for state in data.glob("pg_replslot/*/state"):
        with suppress(FileNotFoundError, struct.error):  # it is being made or dropped
            found.append(_SLOT_DATABASE.unpack_from(state.read_bytes())[0])
    return found


def _origin_count(data: Path) -> int:
    """Return how many replication origins a data directory has. Each subscription has one."""
    try:
        return (data / "pg_logical/replorigin_checkpoint").stat().st_size // _ORIGIN_BYTES
    except FileNotFoundError:
        return 0
