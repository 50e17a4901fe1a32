"""Keeps each gate open for as long as its lease lasts, and announces the addresses behind a gate that has opened.

Invariant: a gate closes no later than `ends_s` says. That is raised before a gate opens, and lowered after it has changed.
"""

from __future__ import annotations

import math
import time
from collections.abc import Collection, Mapping
from itertools import islice
from typing import Final

import trio

from scheduler.libvirt.network import interfaces
from scheduler.libvirt.network.converge import Switch
from scheduler.libvirt.network.gate import CLOSED, set_gates
from scheduler.libvirt.network.namespaces import FOLDER, Namespace
from scheduler.libvirt.network.sites import namespace_of

BATCH_COUNT: Final = 32
"""Gates that are set in one go. Each needs a file descriptor."""
ANNOUNCE_AFTER_S: Final = (0.0, 1.0, 3.0)
"""An announcement is a broadcast, and may be lost."""


class Gates:
    """All of this host's, by the id of their router or load balancer. Set `leases`, and then call `follow`."""

    def __init__(self, switch: Switch) -> None:
        self._switch = switch
        self._namespaces = {
            path.name.removeprefix(prefix): Namespace(path.name)
            for prefix in (namespace_of(kind, "").name for kind in ("router", "balancer"))
            for path in FOLDER.glob(f"{prefix}*")
        }
        self.leases: Mapping[str, float] = {}
        """When each lease of this host ends."""
        self.ends_s = dict.fromkeys(self._namespaces, math.inf)
        """An earlier run of the agent may have left any gate open."""
        self.problems: dict[str, str] = {}
        self._set_s: dict[str, float] = {}
        """What each gate was last set to."""
        self._announcements: dict[str, list[float]] = {}
        self._lock = trio.Lock()

    def is_open(self, key: str) -> bool:
        """Whether this run of the agent has opened it, and its time is not up."""
        return self._set_s.get(key, CLOSED) > time.monotonic()

    async def adopt(self, key: str) -> None:
        """Open the gate of a namespace that is being set up. HAProxy's first health checks must get through."""
        async with self._lock:
            self._namespaces[key] = self._switch.sites[key].namespace
            if self._switch.sites[key].applied is None:
                self._set_s.pop(key, None)
            await self._set([key])

    async def follow(self) -> None:
        """Renew and close gates as `leases` say. A failure is noted in `problems`."""
        async with self._lock:
            # A lease can end and return before its namespace is removed. No set-up then adopts the gate.
            for key in self.leases.keys() - self._namespaces.keys():
                if self._switch.is_set_up(key):
                    self._namespaces[key] = self._switch.sites[key].namespace
            due = (key for key in list(self._namespaces) if self._set_s.get(key) != self.leases.get(key, CLOSED))
            while batch := list(islice(due, BATCH_COUNT)):
                await self._set(batch)

    async def _set(self, keys: Collection[str]) -> None:
        wanted = {key: self.leases.get(key, CLOSED) for key in keys}
        for key, until_s in wanted.items():
            self.ends_s[key] = max(until_s, self.ends_s.get(key, CLOSED))
        failures = await trio.to_thread.run_sync(set_gates, {self._namespaces[k]: s for k, s in wanted.items()})
        for key, until_s in wanted.items():
            self.problems.pop(key, None)
            if problem := failures.get(self._namespaces[key]):
                self.problems[key] = problem
            elif until_s == CLOSED:
                del self._namespaces[key], self.ends_s[key]
                self._set_s.pop(key, None)
                self._announcements.pop(key, None)
            else:
                if not self.is_open(key):
                    self._announcements[key] = []
                self.ends_s[key] = self._set_s[key] = until_s

    async def announce(self) -> None:
        """Tell bridges and neighbours where the addresses are now, once a namespace is set up."""
        switch = self._switch
        for key, times_s in list(self._announcements.items()):
            site, thing = switch.sites.get(key), switch.plan.routers.get(key) or switch.plan.balancers.get(key)
            if site is None or thing is None or (site.applied is None and key not in switch.problems):
                continue
            if not times_s and self._announcements.get(key) is times_s:
                times_s += [time.monotonic() + each for each in ANNOUNCE_AFTER_S]
            if times_s and times_s[0] <= time.monotonic():
                del times_s[0]
                if not times_s:
                    self._announcements.pop(key, None)
                await interfaces.announce(site.place, thing.interfaces)
