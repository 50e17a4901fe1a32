"""What a driver may measure: the CPU, memory, disk and network load of a host and of its VMs.

Drivers report rates over a span of time, not counters. XenAPI has only rates, and only a driver can know when a counter
began anew.

Invariant: a value that was not measured is None. It is never guessed, and never computed across a reboot or a migration.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
from typing import Final, Protocol, cast

from scheduler.drivers.hypervisor import Hypervisor


@dataclass(frozen=True, slots=True)
class Load:
    """The load of one host or VM, summed over its processors, disks and NICs."""

    cpus: float | None = None
    """CPU seconds a second: 1.5 is one and a half busy processors."""
    memory_bytes: float | None = None
    """In use. For a guest that does not report this, what it takes of its host."""
    read_bytes_per_s: float | None = None
    written_bytes_per_s: float | None = None
    received_bytes_per_s: float | None = None
    sent_bytes_per_s: float | None = None

    def values(self) -> tuple[float | None, ...]:
        """The values in the order of LOAD_FIELDS."""
        return tuple(getattr(self, name) for name in LOAD_FIELDS)


LOAD_FIELDS: Final = tuple(each.name for each in fields(Load))
VOLUME_FIELDS: Final = ("read_bytes_per_s", "written_bytes_per_s")


@dataclass(frozen=True, slots=True)
class BalancerLoad:
    """The traffic between a load balancer and its clients, summed over its listeners. UDP is not counted."""

    requests_per_s: float | None = None
    """Only HTTP has requests."""
    connections_per_s: float | None = None
    open_connections: float | None = None
    received_bytes_per_s: float | None = None
    sent_bytes_per_s: float | None = None


BALANCER_FIELDS: Final = tuple(each.name for each in fields(BalancerLoad))


@dataclass(frozen=True, slots=True)
class DatabaseLoad:
    """The load of a database instance."""

    connections: float | None = None
    transactions_per_s: float | None = None
    data_bytes: float | None = None
    used_bytes: float | None = None
    """Of its disk, which also holds the log."""
    archive_lag_s: float | None = None
    """The age of the newest restorable moment."""


DATABASE_FIELDS: Final = tuple(each.name for each in fields(DatabaseLoad))


@dataclass(frozen=True, slots=True)
class Sample:
    """Averages over the last `span_s` seconds. `vms` is by uuid, and may have VMs that are not this cluster's."""

    span_s: float
    host: Load
    vms: Mapping[str, Load] = field(default_factory=dict)
    disks: Mapping[tuple[str, str], Load] = field(default_factory=dict)
    """The VOLUME_FIELDS of each disk, by its VM's uuid and its name in the guest."""


class MetricVerbs(Protocol):
    async def sample(self, host: str) -> Sample | None:
        """The load since the last call for this host; None if nothing new is known. Raises Unreachable, Refused, Gone.

        Calls for different hosts run at the same time, and none waits for another.
        """
        ...


class MetricStore(Protocol):
    """Keeps past measurements as objects that are written once. Every method raises TryAgain while it cannot."""

    async def put(self, name: str, data: bytes) -> None:
        """Returns once a majority has it. A write that failed may still appear."""
        ...

    async def get(self, name: str, start: int = 0, stop: int | None = None) -> bytes | None:
        """Return that slice of the object, or None if it was not found."""
        ...

    async def delete(self, name: str) -> None: ...

    async def names(self) -> list[str]: ...


def metric_verbs(hypervisor: Hypervisor) -> MetricVerbs | None:
    return cast("MetricVerbs | None", getattr(hypervisor, "metrics", None))
