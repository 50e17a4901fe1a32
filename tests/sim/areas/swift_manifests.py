"""Static large objects of segments, ranges, inline data and other manifests; their deletion, also `async` or in bulk.

Invariants:
- A manifest reads as exactly the bytes that it was made of. It fails only after somebody has touched it or a segment.
- A deletion that was reported as done, or accepted for later, removes the manifest and its segments in the end.
- It removes nothing else: no other manifest's segment, and no segment that was written again after the answer.
"""

from __future__ import annotations

import json
from base64 import b64encode
from dataclasses import dataclass, field
from random import Random

from tests.sim.areas.swift_clients import Outcome, SwiftClients, etag_of, is_certain, status_of
from tests.sim.clients import Action
from tests.sim.cluster import Proxy, SimCluster
from tests.sim.web_clients import must, succeeded
from tests.sim.world import Unsettled, Violation


@dataclass
class Large:
    """A large object, under a name that is used once."""

    path: str
    content: bytes = b""
    segments: dict[str, bytes | None] = field(default_factory=dict)
    """What each must hold unless a deletion was tried; None: that is not known."""
    nested: bool = False
    """One of its segments is a manifest of the others."""
    stored: bool = False
    changed: bool = False
    """Somebody tried to overwrite a segment."""
    deletions: int = 0
    deleted: bool = False
    written_again: dict[str, bytes] = field(default_factory=dict)
    """Segments that were acknowledged after its deletion was."""


class Manifests(SwiftClients):
    """The clients of the subject `manifests`."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, random)
        self._objects: list[Large] = []
        self._names = 0

    async def prepare(self) -> None:
        """Make a container for manifests and one for segments."""
        await super().prepare()
        await self.create("/large")
        await self.create("/segments")

    def _actions(self) -> list[tuple[int, Action]]:
        return [(4, self._put), (3, self._delete), (1, self._change_segment), (5, self._read), (1, self._race)]

    async def _put(self, random: Random, proxy: Proxy) -> None:
        self._names += 1
        large, document = Large(f"/large/{self._names}"), []
        for index in range(random.choice((1, 2, 3))):
            path, value = f"/segments{large.path}/{index}", self.value(random)
            outcome = await self.either(random)(proxy, "PUT", path, value)
            if not (succeeded(outcome) and is_certain(outcome)):
                return
            large.segments[path] = value
            entry = {"path": path, "etag": etag_of(value)} if random.random() < 0.5 else {"path": path}
            if random.random() < 0.3:
                entry["range"], value = "1-11", value[1:12]
            inline = self.value(random)[:13] * (random.random() < 0.5)
            document += [{"data": b64encode(inline).decode()}, entry] if inline else [entry]
            large.content += inline + value
        body = json.dumps(document).encode()
        if random.random() < 0.3:
            inner = f"/segments{large.path}/inner"
            outcome = await self.swift(proxy, "PUT", inner, body, query="multipart-manifest=put")
            if not (succeeded(outcome) and is_certain(outcome)):
                return
            large.segments[inner], large.nested, body = large.content, True, json.dumps([{"path": inner}]).encode()
        outcome = await self.write(random, self.swift, proxy, "PUT", large.path, body, query="multipart-manifest=put")
        large.stored = succeeded(outcome) and is_certain(outcome)
        self._objects.append(large)

    async def _delete(self, random: Random, proxy: Proxy) -> None:
        there = [large for large in self._objects if not large.deleted]
        if not there:
            return
        large, headers = random.choice(there[-3:]), {"accept": "application/json"}
        way = random.choice(("at once", "in bulk", "at once" if large.nested else "later"))
        large.deletions += 1
        if way == "in bulk":
            names = "\n".join((*large.segments, large.path)).encode()
            outcome = await self.write(random, self.swift, proxy, "POST", "", names, headers, query="bulk-delete")
        else:
            query = "multipart-manifest=delete" + "&async=true" * (way == "later")
            outcome = await self.write(random, self.swift, proxy, "DELETE", large.path, b"", headers, query=query)
        if not (large.stored and _reports_deletion(outcome)):
            return
        large.deleted = True
        self._world.counts[f"a large object is deleted {way}"] += 1
        if large.deletions == 1 and not large.changed and random.random() < 0.5:
            path, value = random.choice(sorted(large.segments)), self.value(random)
            large.segments[path], large.changed = None, True
            again = await self.swift(proxy, "PUT", path, value)
            if succeeded(again) and is_certain(again) and is_certain(outcome):
                large.written_again[path] = value

    async def _change_segment(self, random: Random, proxy: Proxy) -> None:
        if self._objects and not (large := random.choice(self._objects[-3:])).deleted:
            path = random.choice(sorted(large.segments))
            large.segments |= dict.fromkeys(large.segments if large.nested else [path])
            large.changed = True
            await self.swift(proxy, "PUT", path, self.value(random))

    async def _race(self, random: Random, _: Proxy) -> None:
        await self.race(random, self._read, self._read, random.choice((self._delete, self._change_segment)))

    async def _read(self, random: Random, proxy: Proxy) -> None:
        if not self._objects:
            return
        large = random.choice(self._objects[-3:])
        start = random.choice((0, random.randrange(len(large.content))))
        headers = {"range": f"bytes={start}-"} if start else {}
        outcome = await self.write(random, self.either(random), proxy, "GET", large.path, b"", headers)
        if succeeded(outcome) and outcome.body != large.content[start:]:
            raise Violation(f"{large.path} reads as {outcome.body[:60]!r}, not as {large.content[start:][:60]!r}")
        if status_of(outcome) in (404, 409) and large.stored and not (large.deletions or large.changed):
            raise Violation(f"{large.path} gives {outcome!r}, though nobody has touched it")

    async def check_healed(self) -> None:
        """What nobody deleted is whole, and what was deleted is gone."""
        for large in self._objects:
            if large.stored and not (large.deletions or large.changed):
                await self._expect(large.path, large.content)
            elif large.deleted:
                await self._expect(large.path, None)
            for path, value in large.segments.items():
                if value is not None and (large.deleted or not large.deletions):
                    await self._expect(path, None if large.deleted else value)
            for path, value in large.written_again.items():
                await self._expect(path, value)

    async def _expect(self, path: str, value: bytes | None) -> None:
        outcome = await self.swift(self.first_proxy, "GET", path, what="final")
        if value is None:
            if status_of(outcome) != 404:
                raise Unsettled(f"{path} was deleted, and gives {outcome!r}")
        elif status_of(outcome) == 404 or must(outcome).body != value:
            raise Violation(f"{path} should hold {value[:16]!r}, and gives {outcome!r}")


def _reports_deletion(outcome: Outcome) -> bool:
    if status_of(outcome) != 200:
        return status_of(outcome) == 204
    summary = json.loads(outcome.body)
    return summary["Response Status"] == "200 OK" and summary["Number Deleted"] > 0 and not summary["Errors"]
