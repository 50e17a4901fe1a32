"""Symbolic links, while they and their targets are overwritten and deleted.

In some runs the links' replicas are split, so that a reader meets an old link and a current target.

Invariants:
- A read through links gives what the target held during the read, by way of links that existed during it.
- A static link gives bytes of its ETag, or an error.
- Nobody reads through a link what they could not read directly.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from random import Random
from typing import Any, NamedTuple

from proxy.identity.users import User
from proxy.store.reads.symlinks import SYMLOOP_MAX
from tests.sim.areas.setting_history import History
from tests.sim.areas.swift_clients import Outcome, SwiftClients, etag_of, status_of
from tests.sim.clients import Action
from tests.sim.cluster import ACCOUNT, Proxy, SimCluster
from tests.sim.splits import Split
from tests.sim.web_clients import must
from tests.sim.world import Violation

TARGETS = ("/private/a", "/private/b", "/public/c")
LINKS = ("/public/x", "/public/y", "/private/z")
SECRET = "/theirs/secret"
"""In another project's account."""
MISSING, CONFLICT, REFUSED = 404, 409, 403


class Link(NamedTuple):
    target: str
    etag: str = ""
    """Of a static link."""


def _is_about_a_link(_: str, operation: Any) -> bool:
    return getattr(operation, "key", b"").decode("latin-1").removeprefix(f"/{ACCOUNT}") in LINKS


class Links(SwiftClients):
    """The clients of the subject `links`."""

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, random)
        self._versions = self._world.choice("versions", random.random() < 0.3)
        self._histories: dict[str, History[bytes | Link | None]] = defaultdict(lambda: History(None))
        if self._world.choice("split", random.random() < 0.3):
            self._split = Split(cluster, random, _is_about_a_link)
        self._healed = False
        self._stranger: User

    async def prepare(self) -> None:
        """Make a private and a public container, and another project's object."""
        await super().prepare()
        versions = {"x-versions-enabled": "true"} if self._versions else {}
        await self.create("/private", versions)
        await self.create("/public", versions | {"x-container-read": "*:*"})
        proxy = self.first_proxy
        self._stranger = (await proxy.call(lambda _: proxy.identity.add_user("other", "owner"))).user
        theirs = partial(self.swift, proxy, "PUT", token=self._token(proxy), account=self._stranger.account)
        must(await theirs("/theirs"))
        must(await theirs(SECRET, b"<secret>"))

    def _token(self, proxy: Proxy) -> str:
        return proxy.identity.issue_token(self._stranger)[0]

    def _actions(self) -> list[tuple[int, Action]]:
        return [(4, self._put), (4, self._link), (1, self._delete), (8, self._read), (2, self._race)]

    async def _put(self, random: Random, proxy: Proxy) -> None:
        path, value = random.choice(TARGETS), self.value(random)
        await self.change(
            self._histories[path], value, self.write(random, self.either(random), proxy, "PUT", path, value)
        )

    async def _link(self, random: Random, proxy: Proxy) -> None:
        path, link = random.choice(LINKS), Link(random.choice((*TARGETS, *TARGETS, *LINKS, SECRET)))
        headers = {"x-symlink-target": link.target[1:]}
        if link.target == SECRET:
            headers["x-symlink-target-account"] = self._stranger.account
        elif isinstance(last := self._histories[link.target].changes[-1].value, bytes) and random.random() < 0.5:
            link = link._replace(etag=etag_of(last))
            headers["x-symlink-target-etag"] = link.etag
        await self.change(
            self._histories[path],
            link,
            self.write(
                random, self.swift, self.on(random.choice(("majority", "both")), proxy), "PUT", path, b"", headers
            ),
        )

    async def _delete(self, random: Random, proxy: Proxy) -> None:
        """Deleting a link leaves its target."""
        path = random.choice((*TARGETS, *LINKS))
        await self.change(self._histories[path], None, self.write(random, self.either(random), proxy, "DELETE", path))

    async def _race(self, random: Random, _: Proxy) -> None:
        await self.race(random, self._put, self._link, self._read, self._read)

    async def _read(self, random: Random, proxy: Proxy) -> None:
        path, began_s, stranger = random.choice(LINKS), self._world.now_s, random.random() < 0.3
        send = partial(self.swift, token=self._token(proxy)) if stranger else self.either(random)
        outcome = await self.write(random, send, self.on(random.choice(("minority", "both")), proxy), "GET", path)
        self._check(path, outcome, began_s, stranger=stranger)

    def _check(self, path: str, outcome: Outcome, began_s: float, *, stranger: bool = False) -> None:
        status = status_of(outcome)
        if status == REFUSED and b"InvalidObjectState" in outcome.body:  # S3's word for a broken link
            status = CONFLICT
        if status in (200, MISSING, CONFLICT, REFUSED):
            self._world.counts[f"a read through a link: {status}"] += 1
            seen = outcome.body if status == 200 else status
            # An error does not say whether a link on the way to it was read degraded.
            since_s = began_s if status == 200 or self._healed else 0.0
            if seen not in self._results(path, outcome, since_s, stranger, SYMLOOP_MAX):
                raise Violation(
                    f"{path} gives {status} {outcome.body[:24]!r}, which its links and targets do not explain"
                )

    def _results(self, path: str, outcome: Outcome, began_s: float, stranger: bool, hops: int) -> Iterator[bytes | int]:
        """All that a read of this name may give: bytes or a status."""
        if path == SECRET:
            yield b"<secret>" if stranger else REFUSED
            return
        if stranger and path.startswith("/private"):
            yield REFUSED
            return
        for held in self.possible(self._histories[path], outcome, began_s):
            if not isinstance(held, Link):
                yield MISSING if held is None else held
            elif not hops:
                yield CONFLICT
            else:
                for result in self._results(held.target, outcome, began_s, stranger, hops - 1):
                    changed = held.etag and isinstance(result, bytes) and etag_of(result) != held.etag
                    yield CONFLICT if changed else result

    async def check_healed(self) -> None:
        """Every link and every target reads as it was last written."""
        self._healed = True
        for path in (*LINKS, *TARGETS):
            began_s = self._world.now_s
            outcome = await self.swift(self.first_proxy, "GET", path, what="final")
            if status_of(outcome) not in (MISSING, CONFLICT, REFUSED):
                must(outcome)
            self._check(path, outcome, began_s)
