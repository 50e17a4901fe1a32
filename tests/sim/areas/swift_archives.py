"""X-History-Location and X-Versions-Location under racing PUTs and DELETEs.

Invariants:
- With a history, every acknowledged PUT is in the container or its archive in the end, and reads show the last write.
- With a stack, a DELETE takes away one value at most. Each lost value needs its own DELETE, ended after its PUT began.
- A name and its archive hold only what was written to that name.
"""

from __future__ import annotations

import json
from functools import partial
from math import inf
from random import Random

from proxy.store.writes.archives import SWIFT_MARKER_TYPE, archive_prefix
from tests.sim.areas.setting_history import History
from tests.sim.areas.swift_clients import SwiftClients, status_of
from tests.sim.clients import Action
from tests.sim.cluster import Proxy, SimCluster
from tests.sim.web_clients import must, succeeded
from tests.sim.world import Unsettled, Violation

NAMES = ("a", "b")


class Archives(SwiftClients):
    """The clients of the subject `archives`."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, random)
        self._stack = self._world.choice("mode", random.choice(("history", "stack"))) == "stack"
        self._histories = {name: History[bytes | None](None) for name in NAMES}
        self._acknowledged: dict[str, dict[bytes, float]] = {name: {} for name in NAMES}
        """When the PUT of each value began."""
        self._deletions_ended_s: dict[str, list[float]] = {name: [] for name in NAMES}
        self.split_objects(random, "now", "old")

    async def prepare(self) -> None:
        """Make the container and its archive."""
        await super().prepare()
        await self.create("/old")
        await self.create("/now", {"x-versions-location" if self._stack else "x-history-location": "old"})

    def _actions(self) -> list[tuple[int, Action]]:
        return [(3, self._put), (1, self._delete), (3, self._race), (3, self._read)]

    async def _put(self, random: Random, proxy: Proxy, name: str = "") -> None:
        name, value, began_s = name or random.choice(NAMES), self.value(random), self._world.now_s
        request = self.write(random, self.either(random), self.anywhere(random, proxy), "PUT", f"/now/{name}", value)
        if succeeded(await self.change(self._histories[name], value, request)):
            self._acknowledged[name][value] = began_s

    async def _delete(self, random: Random, proxy: Proxy, name: str = "") -> None:
        name = name or random.choice(NAMES)
        send = self.swift if self._stack else self.either(random)
        outcome = await self.change(
            self._histories[name],
            None,
            self.write(random, send, self.anywhere(random, proxy), "DELETE", f"/now/{name}"),
        )
        self._deletions_ended_s[name].append(self._world.now_s if succeeded(outcome) else inf)

    async def _race(self, random: Random, _: Proxy) -> None:
        name = random.choice(NAMES)
        racers = random.choices((self._put, self._delete), (3, 1), k=random.choice((2, 3)))
        await self.race(random, *(partial(racer, name=name) for racer in racers))

    async def _read(self, random: Random, proxy: Proxy, name: str = "") -> bytes | None:
        name, began_s = name or random.choice(NAMES), self._world.now_s
        outcome = await self.either(random)(self.anywhere(random, proxy), "GET", f"/now/{name}")
        if status_of(outcome) not in (200, 404):
            return None
        value = outcome.body if outcome.status == 200 else None
        possible = self.possible(self._histories[name], outcome, began_s)
        if self._stack and None in possible:  # a DELETE may have brought back any earlier value
            possible = self._histories[name].possible(0.0)
        if value not in possible:
            raise Violation(f"now/{name} reads as {value and value[:16]!r}, which is replaced or was never written")
        return value

    async def check_healed(self) -> None:
        """Count what the container and the archive hold."""
        proxy = self.first_proxy
        rows = json.loads(must(await self.swift(proxy, "GET", "/old", query="format=json", what="final")).body)
        for name in NAMES:
            kept = {await self._read(Random(0), proxy, name)}
            for row in rows:
                if (
                    row["name"].encode().startswith(archive_prefix(name.encode()))
                    and row["content_type"] != SWIFT_MARKER_TYPE
                ):
                    answer = await self.swift(proxy, "GET", f"/old/{row['name']}", what="final")
                    if status_of(answer) == 404:
                        raise Unsettled(f"old/{row['name']} is listed and not there")
                    kept.add(must(answer).body)
            if not kept <= self._histories[name].possible(0.0):
                raise Violation(f"the archive of {name} holds what was never written there")
            self._check_losses(
                name, {value: at_s for value, at_s in self._acknowledged[name].items() if value not in kept}
            )

    def _check_losses(self, name: str, lost: dict[bytes, float]) -> None:
        deletions = sorted(self._deletions_ended_s[name]) if self._stack else []
        for value in sorted(lost, key=lost.get, reverse=True):
            if not deletions or deletions.pop() < lost[value]:
                raise Violation(f"{value[:16]!r} of now/{name} was acknowledged, and is neither there nor archived")
