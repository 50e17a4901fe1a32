"""How a cluster's devices are at this moment, for commands that say what would be.

What a loss means depends on what is lost already. A plan can also be made without a cluster, or while it is stopped: then
all devices are taken for well (`assumed`), and the command says so.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from ringstead.commands.access import cluster_settings, open_cluster, run_command
from ringstead.processes.logs import load_structlog

if TYPE_CHECKING:
    from proxy.monitoring.health.availability import DeviceState
    from proxy.monitoring.health.bodies import Census
    from proxy.monitoring.health.verdict import HealthVerdict
    from ring.ring import Ring


@dataclass(frozen=True)
class Now:
    """The state of a cluster's devices at one moment."""

    rings: tuple[Ring, ...]
    """In force, newest first."""
    states: Mapping[int, DeviceState]
    """By id."""
    used_bytes: Mapping[int, int]
    """By logs and blobs of the devices that answered; empty where none was asked."""
    census: Census | None = None
    """The census of the fragments, with their sizes; None where no device was asked."""

    @classmethod
    def assumed(cls, ring: Ring) -> Now:
        """Return the state in which all devices of a ring are taken to be well."""
        from proxy.monitoring.health.availability import DeviceState

        return cls((ring,), {device.id: DeviceState() for device in ring.devices if device is not None}, {})

    @property
    def asked(self) -> bool:
        """Whether the devices were really asked, rather than `assumed` to be well."""
        return bool(self.used_bytes)

    @property
    def down(self) -> frozenset[int]:
        return frozenset(number for number, state in self.states.items() if not state.up)

    def titles(self, ids: Collection[int]) -> list[str]:
        """Return the names of these devices, grouped into the largest failure domains that they fill."""
        from proxy.monitoring.health.names import Names

        devices = {device.id: device for ring in reversed(self.rings) for device in ring.devices if device is not None}
        return list(Names(device for device in devices.values() if device.kind == "disk").largest(ids))

    def verdict_without(self, ids: Collection[int]) -> HealthVerdict:
        """Return the verdict on the cluster's health if these devices went away too."""
        from proxy.monitoring.health.bodies import NO_CENSUS
        from proxy.monitoring.health.verdict import judge

        states = {number: state for number, state in self.states.items() if number not in ids}
        return judge(self.rings, states, census=self.census or NO_CENSUS)

    def bodies_without(self, ids: Collection[int]) -> list[str]:
        """Return sentences on what would become of the objects of storage policies if these devices were lost for good."""
        from proxy.monitoring.health.body_loss import loss_texts

        return loss_texts(self.census, self.rings[0], self.states, ids) if self.census else []

    def replica_bytes(self, device: int) -> int:
        """Return how many bytes a device holds for the ring's partitions: all but its fragments."""
        fragment_bytes = self.census.held_by(device).size_bytes if self.census else 0
        return max(0, self.used_bytes[device] - fragment_bytes)


def cluster_now(data: Path, config: Path | None, *, for_loss: bool = False) -> Now | None:
    """Ask all devices for their state; None if none answers. Raises RingsteadError for settings that make no sense."""
    settings = cluster_settings(data, config)
    load_structlog()

    async def ask() -> Now | None:
        from proxy.monitoring.health.asking import ask_statistics, states_of
        from proxy.monitoring.health.census import CensusTaker
        from proxy.store.store import ObjectStore

        async with open_cluster(settings) as cluster:
            answers = await ask_statistics(cluster)
            used_bytes = {
                number: figures.log_bytes + figures.blob_bytes
                for number, figures in answers.items()
                if figures is not None
            }
            taker = CensusTaker(ObjectStore(cluster))
            take = taker.take_for_loss if for_loss else taker.take
            census = await take(used_bytes.keys(), sizes=True)
            return Now(cluster.rings, states_of(cluster, answers), used_bytes, census) if used_bytes else None

    return run_command(ask)
