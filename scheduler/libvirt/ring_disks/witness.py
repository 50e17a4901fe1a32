"""How long this host has not heard the disk service of each other host. Pure.

Problem: a controller that has just taken over does not know how long a host has been silent. It also cannot tell a dead host
from one whose services were stopped for an upgrade.

Idea: the disk services send each other heartbeats anyway, so each one keeps the count. A service that stops in order tells
the others. `scheduler.libvirt.controller.losses` judges what they say.

Invariants:
- Silence counts only while this host hears most zones. So the count starts again after a cut that hit all hosts.
- A host that may have announced its stop while this service was stopped too counts as stopped.
"""

from __future__ import annotations

from collections.abc import Mapping

from scheduler.drivers.replication import FAILOVER_AFTER_S_MIN
from scheduler.libvirt.calls.ring import SilentHosts


class Witness:
    """Hosts go by their uuids, and times by one monotonic clock."""

    def __init__(self) -> None:
        self.stopped: dict[str, int] = {}
        """The hosts that stopped in order, each with the run of its service that said so; 0 if that is not known."""
        self._heard: tuple[str, ...] = ()
        self._silent_since_s: dict[str, float] = {}
        self._zone_count = 0
        self._hears_most = False

    def update(self, zones: Mapping[str, object], heard: Mapping[str, int], now_s: float) -> None:
        """`zones` has all hosts. `heard` has the run of each service that answers, this one's too."""
        since_s = self._silent_since_s if self._hears_most else {}
        self._silent_since_s = {host: since_s.get(host, now_s) for host in zones if host not in heard}
        self._heard, self._zone_count = tuple(heard), len(set(zones.values()))
        self._hears_most = 2 * len({zones[host] for host in heard if host in zones}) > self._zone_count
        self.stopped = {host: run for host, run in self.stopped.items() if heard.get(host, run) == run}

    def report(self, now_s: float) -> SilentHosts:
        silent_s = {host: now_s - since_s for host, since_s in self._silent_since_s.items() if self._hears_most}
        return SilentHosts(self._zone_count, self._heard, silent_s, tuple(sorted(self.stopped)))

    def stop(self, now_s: float) -> None:
        """This service ends in order, and will miss the announcements of the hosts that have not failed by now."""
        silent_s = self.report(now_s).silent_s
        for host in (*self._heard, *self._silent_since_s):
            if silent_s.get(host, 0.0) < FAILOVER_AFTER_S_MIN:
                self.stopped.setdefault(host, 0)
