"""A database's repository in a real store, whose clock a test can move."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import replace
from unittest.mock import patch

import pytest
import trio

from proxy.identity.users import User
from proxy.s3.buckets.expiration import Expiration
from proxy.s3.settings import S3Settings
from ringstead.services.controller.buckets.client import Apis
from ringstead.services.controller.buckets.service import StoreBuckets
from ringstead.services.controller.repositories.service import StoreRepositories
from scheduler.managed_databases.repositories import bucket_of
from scheduler.records.applications.databases import RepositoryDescription, RepositoryRecord
from storage_node.timestamp import wall_clock_us
from tests.proxy.s3.client import S3Client, S3World, s3_world
from tests.proxy.s3.steps import unpaced
from tests.support.small_cluster import CLUSTER_KEY

DAY_S = 86_400
ID = "0b0c1f6e-5a3d-4c1b-9d55-3f1f0a7e2c11"
BUCKET = bucket_of(ID)
LEASE = trio.lowlevel.checkpoint


class Repository:
    """That of the instance `shop` in the project `main`."""

    def __init__(self, world: S3World) -> None:
        self.world, self.store, self.audit = world, world.store, []
        self.ahead_s = 0.0
        self.store.now_us = self.store.reached_us = self.store.cluster.clock._now_us = self._now_us
        self.buckets = StoreBuckets(self.store, CLUSTER_KEY, pytest.fail, self.audit.append)
        self.buckets.apis = Apis(self.store, CLUSTER_KEY, S3Settings(settle_s=0), str, self.audit.append)
        self.buckets.apis.identity = world.identity
        self.service = StoreRepositories(self.buckets)
        description = RepositoryDescription(instance_id=ID, name="shop", engine="postgresql", retention_days=7)
        self.record = RepositoryRecord(ID, "shop", "main", BUCKET, description)

    def _now_us(self) -> int:
        return wall_clock_us() + int(self.ahead_s * 1e6)

    @property
    def now_s(self) -> float:
        return self._now_us() / 1e6

    async def create(self) -> Repository:
        await self.put()
        self.guest = await self.key(ID, BUCKET)
        return self

    async def put(self, **changes) -> None:
        self.record = replace(self.record, description=replace(self.record.description, **changes))
        await self.service.put(self.record, LEASE)

    async def key(self, instance_id: str, bucket: str, source: tuple[str, str] | None = None) -> S3Client:
        key = await self.service.grant("main", instance_id, bucket, source)
        return S3Client(self.world.app, User("main", "guest", access_keys=(key.access_key,)), key.secret_key)

    async def user(self, name: str, project: str = "main", **options) -> S3Client:
        identity = self.world.identity
        with patch.object(identity, "hash_password", return_value=(bytes(16), bytes(32))):
            made = await identity.add_user(project, name, **options)
        return S3Client(self.world.app, made.user, made.secret_key)

    async def write(self, name: str, body: bytes | None, **headers: str) -> None:
        """As the guest; None deletes."""
        answer = await self.guest("DELETE" if body is None else "PUT", f"/{BUCKET}/repo/{name}", body or b"", headers)
        assert answer.status < 300, answer

    async def archive(self, name: str, *, after_s: float = 60) -> float:
        """Some time later, write a file of the log and then the moment."""
        self.ahead_s += after_s
        moment_s = self.now_s - 1
        await self.write(f"archive/{name}", name.encode())
        await self.write("moment", repr(moment_s).encode())
        return moment_s

    async def restored(self, moment_s: float) -> dict[str, bytes]:
        """The log that a new instance reads."""
        view = await self.service.view(self.record, moment_s)
        reader = await self.key("new", "", (BUCKET, view))
        listing = await reader("GET", f"/{BUCKET}", query=f"list-type=2&prefix={view.replace('/', '%2F')}%2Farchive%2F")
        assert listing.status == 200, listing
        return {
            key.rpartition("/")[2]: (await reader("GET", f"/{BUCKET}/{key}")).body
            for key in listing.texts("Contents/Key")
        }

    async def expire(self) -> None:
        """Apply the lifecycle rules."""
        expiration, marker = Expiration(self.store, now_us=self._now_us), b""
        while marker is not None:
            marker = (
                await expiration.expire_page("AUTH_main", BUCKET.encode(), marker, self._now_us(), unpaced)
            ).marker


@asynccontextmanager
async def repository(devices: int = 1):
    async with s3_world(devices=devices) as world:
        yield await Repository(world).create()
