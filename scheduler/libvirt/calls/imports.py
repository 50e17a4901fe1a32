"""The call that fills a new server's disks from an export."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class ImportDisks(Call[str]):
    """See `ImportVerbs.fill`. The file follows without frames: see `Agent.call_with`."""

    server_id: str
    fingerprint: str
    size_bytes: int
