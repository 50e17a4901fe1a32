"""How long this host has not heard the disk service of each other host. Pure.

Problem: a controller that has just taken over does not know how long a host has been silent. It also cannot tell a dead host
from one whose services were stopped for an upgrade.

Idea: the disk services send each other heartbeats anyway, so each one keeps the count. A service that stops in order tells
the others. `scheduler.libvirt.controller.losses` judges what they say.

Invariants:
- Silence counts only while this host hears most zones. So the count starts again after a cut that hit all hosts.
- A zone without a store counts only while it is heard. So dead hosts whose copies were replaced block no failover.
- A host that may have announced its stop while this service was stopped too counts as stopped.
"""

from __future__ import annotations

from collections.abc import Mapping, Set

from scheduler.drivers.replication import FAILOVER_AFTER_S_MIN
from scheduler.libvirt.calls.ring import RingConfig, SilentHosts


def count_zones(config: RingConfig, heard: Set[str]) -> tuple[int, bool]:
    """Return how many zones count, and whether the `heard` hosts are in most of them."""
    heard_zones = {store.zone for store in (*config.watched, *config.stores) if store.host in heard}
    zone_count = len(heard_zones | {store.zone for store in config.stores})
    return zone_count, 2 * len(heard_zones) > zone_count


class Witness:
    """Counts how long each other host has been silent. Hosts go by their uuids, and times by one monotonic clock."""

    def __init__(self) -> None:
        self.stopped: dict[str, int] = {}
        """The hosts that stopped in order, each with the run of its service that said so; 0 if that is not known."""
        self._heard: tuple[str, ...] = ()
        self._silent_since_s: dict[str, float] = {}
        self._zone_count = 0
        self.hears_most = False
        """Whether this host hears most zones, and so is not the one that is cut off."""

    def update(self, config: RingConfig, heard: Mapping[str, int], now_s: float) -> None:
        """Note who is heard now. `heard` has the run of each service that answers, this one's too."""
        since_s = self._silent_since_s if self.hears_most else {}
        hosts = (store.host for store in (*config.watched, *config.stores))
        self._silent_since_s = {host: since_s.get(host, now_s) for host in hosts if host not in heard}
        self._heard = tuple(heard)
        self._zone_count, self.hears_most = count_zones(config, heard.keys())
        # A host that answers with another run has started again.
        self.stopped = {host: run for host, run in self.stopped.items() if heard.get(host, run) == run}

    def report(self, now_s: float) -> SilentHosts:
        """Return which hosts are heard, which have stopped in order, and for how long the others have been silent."""
        silent_s: dict[str, float] = {}
        if self.hears_most:
            silent_s = {host: now_s - since_s for host, since_s in self._silent_since_s.items()}
        return SilentHosts(self._zone_count, self._heard, silent_s, tuple(sorted(self.stopped)))

    def stop(self, now_s: float) -> None:
        """Count all hosts as stopped that have not failed by now. This service ends, and will miss their announcements."""
        silent_s = self.report(now_s).silent_s
        for host in (*self._heard, *self._silent_since_s):
            if silent_s.get(host, 0.0) < FAILOVER_AFTER_S_MIN:
                self.stopped.setdefault(host, 0)
