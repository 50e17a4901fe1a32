"""What kind of cluster a seed gets: its size, and the settings of its devices and daemons."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from proxy.store.cache import STALE_S
from proxy.store.listings.pending.writer import BURST_GAP_S
from proxy.store.replicas.cluster import CAUTIOUS_S
from storage_node.device.settings import KIB, MIB, DeviceSettings


@dataclass(frozen=True)
class Shape:
    """What kind of cluster a seed gets."""

    machines: int
    zones: int
    part_power: int
    direct: tuple[bool, ...]
    """For each proxy: whether it reads the device of its machine directly. Proxy i is on machine i."""
    together: bool
    """All devices are on one machine's file systems: proxies read all of them directly."""
    segment_bytes: int
    zero_ahead_bytes: int
    inline_bytes_max: int
    checkpoint_interval_ms: int
    settle_s: float
    round_s: float
    reclaim_age_s: float
    skew_max_s: float
    moves: bool
    """The ring changes while the run lasts."""
    cautious_s: float
    """How long after a failure reads ask more than a bare majority."""
    daemons: tuple[str, ...] = ("auditor", "updater", "reclaimer", "expirer", "reaper")
    """Those that run beside the replicator. There are also "aborter", "lifecycle", "mirror", and the daemons for bodies."""
    balances: bool = False
    """With `moves`: devices are unequal, and each ring change turns the balancing of placement groups on or off."""
    day_s: float = 30.0
    """What lifecycle rules take for a day."""
    upload_age_s: float = 600.0
    """How long after its last part an unfinished upload is aborted."""
    expirer_s: float = 30.0
    """Between two looks of the expirer."""
    expired_s: float = 0.0
    """How long it keeps what has expired."""
    reclaimer_s: float = 60.0
    """Between two passes of the reclaimer."""
    stale_s: float = STALE_S
    """How long a proxy goes on with the users and keys that a majority last confirmed."""
    claim_s: float = 60.0
    """How long a request's claim on an upload keeps other requests away."""
    learn_s: float = 2.0
    """How long after a new cluster's devices are filled all proxies know it."""
    sweep_s: float = 60.0
    """Between two sweeps of the collector."""
    grace_s: float = 20.0
    """How long the collector leaves a body without a record to its writer."""
    comparison_s: float = 86_400.0
    """Between two comparisons of a replicated bucket with its target."""
    burst_gap_s: float = BURST_GAP_S
    """Writes that follow each other within this take one round. Most simulated clients are too slow for the default."""

    @staticmethod
    def draw(random: Random) -> Shape:
        """A cluster to be simulated."""
        machines = random.choice((4, 5, 6, 6))
        skew_max_s = random.choice((0.5, 20.0, 300.0))
        together = random.random() < 0.15
        return Shape(
            machines=machines,
            zones=random.choice((3, 3, 3, min(machines, 4))),
            part_power=random.choice((2, 4, 5)),
            direct=tuple(random.random() < 0.5 for _ in range(random.choice((1, 2, 2, 3)))),
            together=together,
            segment_bytes=random.choice((16, 64, 256)) * KIB,
            zero_ahead_bytes=random.choice((0, 16, 64)) * KIB,
            inline_bytes_max=random.choice((2, 16, 100)) * KIB,
            checkpoint_interval_ms=random.choice((5_000, 20_000, 60_000)),
            settle_s=random.choice((1.0, 5.0)),
            round_s=random.choice((10.0, 20.0, 40.0)),
            # Older than any write that may still be under way, by whatever clock, and than three passes of the auditor.
            reclaim_age_s=2 * skew_max_s + random.choice((450.0, 900.0)),
            skew_max_s=skew_max_s,
            moves=random.random() < 0.35 and not together,
            cautious_s=random.choice((1.0, 20.0, CAUTIOUS_S)),
        )

    def device_settings(self) -> DeviceSettings:
        """Of every device."""
        return DeviceSettings(
            segment_bytes=self.segment_bytes,
            zero_ahead_bytes=self.zero_ahead_bytes,
            inline_bytes_max=self.inline_bytes_max,
            fallocate_bytes=64 * KIB,
            free_bytes_min=64 * MIB,
            free_bytes_min_delete=32 * MIB,
            checkpoint_interval_ms=self.checkpoint_interval_ms,
            index_map_bytes=256 * MIB,
            recent_map_bytes=1 * MIB,
        )
