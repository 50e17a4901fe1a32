"""What the hosts of the benchmark hold: plain values, kept in one file between runs."""

from __future__ import annotations

import pickle
import uuid
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Final

from scheduler.libvirt.calls.ring import RingConfig
from scheduler.libvirt.marks import MarkEntry
from scheduler.libvirt.model import Disk, Vm, local_sr

ZONE_COUNT: Final = 3


@dataclass
class HostState:
    """What one host keeps in its files, and which of its guests run."""

    number: int
    vms: dict[str, Vm] = field(default_factory=dict)
    running: set[str] = field(default_factory=set)
    config: RingConfig | None = None
    marks: tuple[MarkEntry, ...] = ()
    plan_serial: int = 0
    plan_digest: int = 0
    boot: int = 1

    @property
    def name(self) -> str:
        """Sorts by number."""
        return f"host-{self.number:03}"

    @cached_property
    def uuid(self) -> str:
        """The same in each run."""
        return str(uuid.uuid5(uuid.NAMESPACE_OID, self.name))

    @cached_property
    def sr(self) -> str:
        """Its one directory."""
        return local_sr(self.uuid)

    @property
    def zone(self) -> tuple[int, int]:
        """Region and zone. Neighbours are in different zones."""
        return 1, 1 + self.number % ZONE_COUNT


@dataclass
class SimulatedHosts:
    """All hosts, and the records of the ring's disks by id."""

    hosts: list[HostState]
    disks: dict[str, Disk] = field(default_factory=dict)

    @staticmethod
    def load(path: Path) -> SimulatedHosts:
        """Read what `save` has written."""
        site: SimulatedHosts = pickle.loads(path.read_bytes())
        return site

    def save(self, path: Path) -> None:
        """Write it whole."""
        path.write_bytes(pickle.dumps(self))
