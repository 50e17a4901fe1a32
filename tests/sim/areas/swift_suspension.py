"""X-Versions-Enabled: false, for objects whose null version is covered by a version with an id.

Swift's clients know such a null version by an id. The next write takes its place, so it is copied and deleted first.

Invariants: those of the subject `versions`, which here hold for the covered null versions too. Only Swift writes and names
versions, because S3's own write replaces a null version.
"""

from __future__ import annotations

from random import Random

from proxy.swift.version_ids import parse_version
from tests.sim.areas.swift_clients import Send
from tests.sim.areas.swift_versions import Version, Versions
from tests.sim.cluster import Proxy
from tests.sim.web_clients import must


class Suspension(Versions):
    """The clients of the subject `suspension`."""

    paths = tuple(f"/kept/{name}" for name in "abcdefgh")
    s3_lists = False

    async def _create(self) -> None:
        proxy, random = self.first_proxy, self._world.stream("first versions")
        await self.create("/kept")
        for enabled in ("true", "false"):
            for path in self.paths:
                value = self.value(random)
                must(await self.change(self._current[path], value, self.swift(proxy, "PUT", path, value)))
                shown = must(await self.swift(proxy, "HEAD", path)).headers["x-timestamp"]
                self._versions.append(Version(path, value, parse_version(shown), self._world.now_s))
            must(await self.swift(proxy, "POST", "/kept", headers={"x-versions-enabled": enabled}))

    def either(self, random: Random) -> Send:
        """Always Swift."""
        return self.swift

    async def _put(self, random: Random, proxy: Proxy, path: str = "") -> None:
        path, value = path or random.choice(self.paths), self.value(random)
        request = self.write(random, self.swift, self.anywhere(random, proxy), "PUT", path, value)
        await self.change(self._current[path], value, request)
