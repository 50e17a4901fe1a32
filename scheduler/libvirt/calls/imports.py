"""The calls that fill a new server's disks from an export."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class Arrived:
    """The beginning of a file that a host has, and its XXH3-128 in hex."""

    size_bytes: int = 0
    digest: str = ""


@dataclass(frozen=True)
class PauseImport(Call[Arrived]):
    """Stop reading this file from its sender, and say how much has arrived. Nothing, unless the import can be resumed."""

    changes = False

    server_id: str
    fingerprint: str
    size_bytes: int


@dataclass(frozen=True)
class ImportDisks(Call[str]):
    """See `ImportVerbs.fill`. The file follows without frames: see `Agent.call_with`."""

    server_id: str
    fingerprint: str
    size_bytes: int
    project: str = ""
    """Whose turn it takes."""
    can_resume: bool = False
    """After a break, the host waits for the rest."""
    after: Arrived | None = None
    """The answer to `PauseImport`, if only the rest follows."""
