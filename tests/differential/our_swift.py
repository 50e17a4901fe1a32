"""Ringstead's proxy and three devices in a thread of the test process, with the users and policies of `real_swift`."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from typing import TypeVar

import trio

from proxy.http.listeners import open_listeners
from proxy.http.server import HttpServer
from proxy.identity.identity import Identity
from proxy.identity.profiles import Assignment
from proxy.identity.user_store import UserStore
from proxy.identity.users import User, UserRecord, with_profile
from proxy.monitoring.metrics import Metrics
from proxy.s3.app import S3App
from proxy.s3.settings import S3Settings
from proxy.server import ProxyServer
from proxy.store.policies.policy import StoragePolicy
from proxy.swift.app import SwiftApp
from proxy.swift.settings import SwiftSettings
from proxy.swift.web.domains import StorageDomains
from ring.layouts import Layout
from tests.differential.real_swift import PASSWORD, STORAGE_DOMAIN
from tests.support.small_cluster import CLUSTER_KEY, small_cluster

T = TypeVar("T")

SETTINGS = SwiftSettings(settle_s=0.0, domain_remap=True, crossdomain=True, allow_open_expired=True)


class OurSwift:
    """A context manager. No daemon runs."""

    port: int

    def __enter__(self) -> OurSwift:
        ready: Future[None] = Future()

        def run() -> None:
            try:
                trio.run(self._serve, ready)
            except BaseException as error:
                if ready.done():
                    raise
                ready.set_exception(error)

        self._thread = threading.Thread(target=run, daemon=True)
        self._thread.start()
        ready.result()
        return self

    def __exit__(self, *_: object) -> None:
        trio.from_thread.run_sync(self._scope.cancel, trio_token=self._token)
        self._thread.join()

    def run(self, function: Callable[..., Awaitable[T]], *arguments: object) -> T:
        """Call the store, the identity service or a daemon in the proxy's thread."""
        return trio.from_thread.run(function, *arguments, trio_token=self._token)

    def add_user(self, user: User) -> None:
        """Make a user. All share one password hash, because each costs 50 ms."""
        record = UserRecord(User(user.project, user.name, stamp=user.stamp), (), *self._password)
        self.run(UserStore(self.store).create, with_profile(record, assignments=(Assignment(user.project, user.role),)))

    async def _serve(self, ready: Future[None]) -> None:
        self._token = trio.lowlevel.current_trio_token()
        async with small_cluster(devices=3) as self.cluster, trio.open_nursery() as nursery:
            self._scope = nursery.cancel_scope
            self.store = self.cluster.store
            self.identity = Identity(self.store, CLUSTER_KEY)
            self._password = await self.identity.hash_password(PASSWORD)
            await self.store.policies.create(StoragePolicy("cold", Layout(2, 1)))
            swift = SwiftApp(self.store, self.identity, SETTINGS)
            s3 = S3App(self.store, self.identity, S3Settings())
            proxy = ProxyServer(
                swift.handle,
                s3.handle,
                Metrics("proxy"),
                storage_domains=StorageDomains(swift.handle, [STORAGE_DOMAIN]),
                cross_domain_policy='<allow-access-from domain="*" secure="false" />',
            )
            listeners = open_listeners("127.0.0.1", 0)
            self.port = listeners[0].getsockname()[1]
            await nursery.start(partial(HttpServer(proxy.handle).serve, listeners))
            ready.set_result(None)
