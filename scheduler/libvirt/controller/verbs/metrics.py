"""Measurements of the hosts: rates from the difference between two readings of an agent.

Invariant: a difference is taken only within one run of a domain on one host, and of one device. So a reboot, a migration or
a detached disk leaves a short gap, never a spike.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from typing import Final

from scheduler.drivers.metrics import Load, Sample
from scheduler.libvirt.calls.metrics import Counters, ReadCounters, Reading
from scheduler.libvirt.controller.hosts import Hosts

SPAN_S_MAX: Final = 60.0
"""The average over a longer silence would not be the present load."""


class Metrics:
    """The `MetricVerbs` of the pool."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._last: dict[str, Reading] = {}

    async def sample(self, host: str) -> Sample | None:
        reading = await self._hosts.call(host, ReadCounters())
        before, self._last[host] = self._last.get(host), reading
        for gone in self._last.keys() - self._hosts.view.hosts.keys():
            del self._last[gone]
        return None if before is None else sample_between(before, reading)


def sample_between(before: Reading, after: Reading) -> Sample | None:
    """Return the rates between two readings, or None if the host has rebooted or was silent in between."""
    span_s = after.time_s - before.time_s
    if before.host.run != after.host.run or not 0 < span_s <= SPAN_S_MAX:
        return None
    vms = {uuid: _load(before.domains.get(uuid), counters, span_s) for uuid, counters in after.domains.items()}
    disks = {
        (uuid, device): load
        for uuid in before.domains.keys() & after.domains.keys()
        for device, load in _disk_loads(before.domains[uuid], after.domains[uuid], span_s)
    }
    return Sample(span_s, _load(before.host, after.host, span_s), vms, disks)


def _disk_loads(before: Counters, after: Counters, span_s: float) -> Iterator[tuple[str, Load]]:
    pairs = ((before.read_bytes, after.read_bytes), (before.written_bytes, after.written_bytes))
    for device in after.read_bytes if before.run == after.run else ():
        read, written = ((new.get(device, math.nan) - old.get(device, math.nan)) / span_s for old, new in pairs)
        if read >= 0 and written >= 0:
            yield device, Load(read_bytes_per_s=read, written_bytes_per_s=written)


def _load(before: Counters | None, after: Counters, span_s: float) -> Load:
    if before is None or before.run != after.run:
        return Load(memory_bytes=after.memory_bytes)

    def rate(old: Mapping[str, float], new: Mapping[str, float]) -> float | None:
        gains = [new[device] - old[device] for device in old.keys() & new.keys() if new[device] >= old[device]]
        return sum(gains) / span_s if gains else None

    return Load(
        rate(before.cpu_s, after.cpu_s),
        after.memory_bytes,
        rate(before.read_bytes, after.read_bytes),
        rate(before.written_bytes, after.written_bytes),
        rate(before.received_bytes, after.received_bytes),
        rate(before.sent_bytes, after.sent_bytes),
    )
