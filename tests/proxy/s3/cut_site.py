"""S3 and Swift on proxies that each reach some devices of one small cluster. Time stands still until a test moves it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

import trio

from proxy.identity.identity import Identity
from proxy.s3.app import S3App
from proxy.s3.settings import S3Settings
from proxy.store.store import ObjectStore
from proxy.swift.app import SwiftApp
from tests.proxy.s3.client import Answer, S3Client
from tests.proxy.store.records.site import Site
from tests.support.small_cluster import CLUSTER_KEY, small_cluster

ACCOUNT = "AUTH_main"


class Proxy:
    """One proxy, used by the owner of `bucket`."""

    def __init__(self, store: ObjectStore, s3: S3Client, swift: SwiftApp) -> None:
        self.store = store
        self.s3 = s3
        self._swift = swift

    async def swift(self, target: str) -> Answer:
        """A GET without a token."""
        response = await self._swift.handle(self.s3.request("GET", target, b"", {}, sign=False))
        return Answer(response, bytes(response.body))


class CutSite(Site):
    """Users are read through a proxy that reaches everything, so that only buckets and objects feel a cut."""

    async def start(self) -> None:
        self.identity = Identity(self.small.store, CLUSTER_KEY)
        self.owner = await self.identity.add_user("main", "tester")

    async def front(self, *, without: Iterable[int] = (), ahead_s: int = 0, settle_s: float = 0.0) -> Proxy:
        store = await self.proxy(*set(self.small.nodes).difference(without), ahead_s=ahead_s)
        app = S3App(store, self.identity, S3Settings(settle_s=settle_s))
        return Proxy(store, S3Client(app, self.owner.user, self.owner.secret_key), SwiftApp(store, self.identity))

    def devices_of(self, key: bytes) -> list[int]:
        return [node.ring_device.id for node in self.small.primaries(key)]


@asynccontextmanager
async def cut_site(devices: int = 3) -> AsyncIterator[CutSite]:
    async with small_cluster(devices, local=False) as small, trio.open_nursery() as nursery:
        site = CutSite(small, nursery)
        await site.start()
        yield site
        nursery.cancel_scope.cancel()
