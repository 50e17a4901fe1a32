"""The HTTP service in the test's own process: a real port, a small object store and simulated pools."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import httpx
import trio

from proxy.http.listeners import open_listeners
from proxy.identity.identity import Identity
from ringstead.api.app import make_app
from ringstead.api.core.backend import Backend
from ringstead.api.core.rights import may
from ringstead.api.core.server import Server
from ringstead.services.controller.backup_store import StoreBackups
from ringstead.settings.cluster_key import write_private
from ringstead.settings.config import ApiConfig, ProxyConfig
from ringstead_common.cluster_keys import ClusterKeys
from tests.scheduler.served import ServedCloud, served_cloud
from tests.support.databases import database_cloud
from tests.support.small_cluster import small_cluster
from tests.support.stacks import Stacks, running_stacks

KEY = bytes(range(32))
PASSWORD = "correct horse battery"


@dataclass
class ServedApi:
    """`cloud` has the flavor `small` and the image `debian`. There are no users yet."""

    url: str
    backend: Backend
    cloud: ServedCloud
    server: Server
    stack: AsyncExitStack
    stacks: Stacks | None = None

    async def client(self, token: str = "") -> httpx.AsyncClient:
        """With that token, or anonymous."""
        headers = {"X-Auth-Token": token} if token else {}
        client = httpx.AsyncClient(base_url=self.url, headers=headers, timeout=300, trust_env=False, verify=False)
        return await self.stack.enter_async_context(client)

    async def user(self, project: str = "demo", name: str = "alice", **more) -> httpx.AsyncClient:
        """A client that is logged in as a new user."""
        made = await self.backend.identity.add_user(project, name, password=PASSWORD, **more)
        return await self.client(self.backend.identity.issue_token(made.user)[0])


@asynccontextmanager
async def served_api(
    folder: Path, *, with_cloud: bool = True, make_cloud=served_cloud, cluster_key: bytes | ClusterKeys = KEY
) -> AsyncIterator[ServedApi]:
    """Until the block ends."""
    async with AsyncExitStack() as stack:
        small = await stack.enter_async_context(small_cluster(3))
        cloud = await stack.enter_async_context(make_cloud(folder, may)) if with_cloud else None
        if cloud is not None and cloud.controller.tools.backups is None:
            object.__setattr__(cloud.controller.tools, "backups", StoreBackups(small.store))
        stacks = cloud and await stack.enter_async_context(running_stacks(cloud.service))
        sockets = open_listeners("127.0.0.1", 0)
        port = sockets[0].getsockname()[1]
        folder.mkdir(parents=True, exist_ok=True)
        write_private(key_file := folder / "api.key", KEY.hex())
        backend = Backend(
            config=ApiConfig(port=port),
            proxy=ProxyConfig(ring_file=folder / "ring", socket_dir=folder / "run", cluster_key_file=key_file),
            cluster=small.cluster,
            store=small.store,
            identity=Identity(small.store, cluster_key),
            cloud=cloud and cloud.service,
            key=cluster_key,
        )
        server = Server(make_app(backend), backend.proxy)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(server.run, sockets)
            async with AsyncExitStack() as clients:
                yield ServedApi(f"http://127.0.0.1:{port}", backend, cloud, server, clients, stacks)
            nursery.cancel_scope.cancel()


def served_database_api(folder: Path) -> AbstractAsyncContextManager[ServedApi]:
    """Its `cloud` is a `DatabaseCloud`."""
    return served_api(folder, make_cloud=lambda *_: database_cloud(real_time=True))
