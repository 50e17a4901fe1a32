"""X-Versions-Enabled: writes through both APIs, and Swift's deletions and restores by id.

Invariants:
- An acknowledged version is read by its id and listed, in both APIs, until somebody tries to delete it by that id.
- Once that deletion is acknowledged, the version is not read or listed again.
- The current version is the one that was last written or restored. Deleting a version never makes an older one current.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random

from proxy.store.version_names import NULL, id_of
from proxy.swift.version_ids import parse_version, shown_id
from tests.sim.areas.setting_history import Change, History
from tests.sim.areas.swift_clients import SwiftClients, etag_of, is_certain, status_of
from tests.sim.clients import Action
from tests.sim.cluster import Proxy, SimCluster
from tests.sim.web_clients import must, succeeded
from tests.sim.world import Violation


@dataclass
class Version:
    """An acknowledged PUT."""

    path: str
    value: bytes
    timestamp: int
    stored_s: float
    """From when it must be seen. Never, for a degraded write, until the cluster has healed."""
    deletions: int = 0
    deleted_s: float = inf

    def __str__(self) -> str:
        return f"{self.path} of {shown_id(self.timestamp)} (S3: {id_of(self.timestamp)})"


class Versions(SwiftClients):
    """The clients of the subject `versions`."""

    paths: tuple[str, ...] = ("/kept/a", "/kept/b")
    s3_lists = True
    """Whether S3 lists the versions under the same ids."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, random)
        self._current = {path: History[bytes | None](None) for path in self.paths}
        self._by_id: dict[str, list[Change[bytes | None]]] = {path: [] for path in self.paths}
        """Deletions by id. Each may have left its object without a current version, but need not have."""
        self._versions: list[Version] = []
        self.split_objects(random, "kept")

    async def prepare(self) -> None:
        """Make the container."""
        await super().prepare()
        await self._create()

    async def _create(self) -> None:
        await self.create("/kept", {"x-versions-enabled": "true"})

    def _actions(self) -> list[tuple[int, Action]]:
        writes = [(5, self._put), (1, self._delete), (2, self._delete_version), (2, self._restore), (3, self._race)]
        return [*writes, (4, self._read), (2, self._read_version), (2, self._list)]

    def _recent(self, random: Random, path: str) -> Version | None:
        versions = [version for version in self._versions if version.path == path and version.deleted_s == inf]
        return random.choice(versions[-random.choice((1, 4)) :]) if versions else None

    async def _put(self, random: Random, proxy: Proxy, path: str = "") -> None:
        path, value = path or random.choice(self.paths), self.value(random)
        request = self.write(random, self.either(random), self.anywhere(random, proxy), "PUT", path, value)
        outcome = await self.change(self._current[path], value, request)
        if succeeded(outcome):
            timestamp = parse_version(outcome.headers.get("x-object-version-id") or outcome.headers["x-amz-version-id"])
            if any((other.path, other.timestamp) == (path, timestamp) for other in self._versions):
                raise Violation(f"two writes of {path} got the id {shown_id(timestamp)}")
            self._versions.append(Version(path, value, timestamp, self._world.now_s if is_certain(outcome) else inf))

    async def _delete(self, random: Random, proxy: Proxy, path: str = "") -> None:
        path = path or random.choice(self.paths)
        await self.change(
            self._current[path],
            None,
            self.write(random, self.either(random), self.anywhere(random, proxy), "DELETE", path),
        )

    async def _delete_version(self, random: Random, proxy: Proxy, path: str = "") -> None:
        if version := self._recent(random, path or random.choice(self.paths)):
            version.deletions += 1
            self._by_id[version.path].append(change := Change(None, self._world.now_s))
            outcome = await self.write(
                random, self.swift, self.anywhere(random, proxy), "DELETE", version.path, query=_query(version)
            )
            if is_certain(outcome):
                change.acknowledged_s = self._world.now_s
                if succeeded(outcome) and version.stored_s < change.began_s:
                    version.deleted_s = min(version.deleted_s, self._world.now_s)

    async def _restore(self, random: Random, proxy: Proxy, path: str = "") -> None:
        if version := self._recent(random, path or random.choice(self.paths)):
            began_s = self._world.now_s
            request = self.write(
                random, self.swift, self.anywhere(random, proxy), "PUT", version.path, query=_query(version)
            )
            if status_of(await self.change(self._current[version.path], version.value, request)) == 404:
                self._check_version(version, began_s, there=False)

    async def _race(self, random: Random, _: Proxy) -> None:
        path = random.choice(self.paths)
        racers = random.choices((self._put, self._delete, self._delete_version, self._restore), (3, 1, 3, 2), k=2)
        await self.race(random, *(partial(racer, path=path) for racer in (*racers, self._read)))

    async def _read(self, random: Random, proxy: Proxy, path: str = "") -> None:
        path, began_s = path or random.choice(self.paths), self._world.now_s
        outcome, history = await self.either(random)(self.anywhere(random, proxy), "GET", path), self._current[path]
        if status_of(outcome) in (200, 404):
            value = outcome.body if outcome.status == 200 else None
            unlinked = value is None and any(history.end_s(change) >= began_s for change in self._by_id[path])
            if not unlinked and value not in self.possible(history, outcome, began_s):
                raise Violation(f"{path} reads as {value and value[:16]!r}, which is replaced or was never written")

    async def _read_version(self, random: Random, proxy: Proxy, version: Version | None = None) -> None:
        if not self._versions:
            return
        version, began_s, send = version or random.choice(self._versions), self._world.now_s, self.either(random)
        query = _query(version) if send == self.swift else f"versionId={id_of(version.timestamp)}"
        outcome = await send(proxy, "GET", version.path, query=query)
        if succeeded(outcome) and outcome.body != version.value:
            raise Violation(f"{version} reads as {outcome.body[:16]!r}")
        if is_certain(outcome):
            self._check_version(version, began_s, there=succeeded(outcome))

    async def _list(self, random: Random, proxy: Proxy, *, s3: bool | None = None) -> None:
        s3, began_s = random.random() < 0.3 and self.s3_lists if s3 is None else s3, self._world.now_s
        outcome = await (self.s3 if s3 else self.swift)(proxy, "GET", "/kept", query="versions")
        if not (succeeded(outcome) and is_certain(outcome)):
            return
        if s3:
            rows = list(
                zip(*(outcome.texts(f"Version/{field}") for field in ("Key", "VersionId", "ETag")), strict=True)
            )
        else:
            rows = [(row["name"], row["version_id"], row["hash"]) for row in json.loads(outcome.body)]
        # A covered null version is listed as `null` while what covers it, a write that failed, still lacks its row.
        by_etag = {etag_of(version.value): version.timestamp for version in self._versions}
        etags = {
            (f"/kept/{name}", by_etag.get(etag, 0) if id_ == NULL else parse_version(id_)): etag.strip('"')
            for name, id_, etag in rows
        }
        if len(etags) < len(rows):
            raise Violation(f"a version is listed twice: {rows}")
        for version in self._versions:
            etag = etags.get((version.path, version.timestamp))
            if etag not in (None, etag_of(version.value)):
                raise Violation(f"{version} is listed with the ETag {etag}")
            self._check_version(version, began_s, there=etag is not None)

    def _check_version(self, version: Version, began_s: float, *, there: bool) -> None:
        if there and version.deleted_s < began_s:
            raise Violation(f"{version} was deleted, and is there")
        if not there and version.stored_s < began_s and not version.deletions:
            raise Violation(f"{version} is lost")

    async def check_healed(self) -> None:
        """Degraded writes count too, now."""
        proxy, random = self.first_proxy, self._world.stream("last look")
        must(await self.swift(proxy, "HEAD", "/kept", what="final"))
        for version in self._versions:
            version.stored_s = 0.0
            await self._read_version(random, proxy, version)
        for path in self.paths:
            await self._read(random, proxy, path)
        for s3 in sorted({False, self.s3_lists}):
            await self._list(random, proxy, s3=s3)


def _query(version: Version) -> str:
    return f"version-id={shown_id(version.timestamp)}"
