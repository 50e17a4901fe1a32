"""The call that reads a host's counters. The agent keeps no state for it, so any number of controllers can ask."""

from __future__ import annotations

from dataclasses import dataclass, field

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class Counters:
    """A host's or domain's counters, by device, since devices come and go. Counters of two `run`s are unrelated."""

    run: str
    memory_bytes: int | None = None
    cpu_s: dict[str, float] = field(default_factory=dict)
    read_bytes: dict[str, float] = field(default_factory=dict)
    written_bytes: dict[str, float] = field(default_factory=dict)
    received_bytes: dict[str, float] = field(default_factory=dict)
    sent_bytes: dict[str, float] = field(default_factory=dict)


@dataclass(frozen=True)
class Reading:
    """`time_s` is by the host's monotonic clock. `domains` has the active ones, by uuid."""

    time_s: float
    host: Counters
    domains: dict[str, Counters]


@dataclass(frozen=True)
class ReadCounters(Call[Reading]):
    changes = False
    keeps_connection = True
    cancellable = True
