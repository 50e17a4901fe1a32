"""Sites in one process: each a small cluster behind a real HTTP server. Replication runs only when a test asks for it."""

from __future__ import annotations

import uuid
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import patch

import trio

from proxy.http.listeners import open_listeners
from proxy.http.server import HttpServer
from proxy.migration.sources import SourceBucket
from proxy.sites import differences, upload, work
from proxy.sites.link_run import SiteSettings
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.service import Sites
from proxy.sites.status import status_of
from proxy.sites.transport import HttpTransport
from proxy.store.bucket_settings.site_rules import Link, Rule
from proxy.store.sites.ledger import Ledger
from replicator.pace import Pace
from tests.proxy.s3.client import s3_world
from tests.support.minio import s3_client


class Bucket:
    """A bucket on any S3 server. boto3's operations are its asynchronous methods: `await bucket.put_object(Key=…)`."""

    def __init__(self, url, access_key, secret_key):
        self.name = f"site-{uuid.uuid4().hex[:8]}"
        self.server = SourceBucket(url, "", access_key, secret_key)
        self.client = s3_client(url, access_key, secret_key)

    def __getattr__(self, operation):
        call = getattr(self.client, operation)
        return lambda **parameters: trio.to_thread.run_sync(partial(call, Bucket=self.name, **parameters))

    async def create(self, *, versions=True, locks=False):
        await self.create_bucket(ObjectLockEnabledForBucket=locks)
        if versions and not locks:
            await self.keep_versions()

    async def keep_versions(self, status="Enabled"):
        await self.put_bucket_versioning(VersioningConfiguration={"Status": status})

    async def put(self, key, body=b"", **more):
        return (await self.put_object(Key=key, Body=body, **more)).get("VersionId")

    async def read(self, key, **more):
        return await trio.to_thread.run_sync((await self.get_object(Key=key, **more))["Body"].read)

    async def tags(self, key, **more):
        return {tag["Key"]: tag["Value"] for tag in (await self.get_object_tagging(Key=key, **more))["TagSet"]}

    async def set_tags(self, key, tags, **more):
        tagging = {"TagSet": [{"Key": name, "Value": value} for name, value in tags.items()]}
        await self.put_object_tagging(Key=key, Tagging=tagging, **more)

    async def ids(self, key):
        """Of a key's versions and delete markers, the oldest first, each with whether it is a marker."""
        pages = self.client.get_paginator("list_object_versions").paginate(Bucket=self.name, Prefix=key, MaxKeys=1)
        rows = [
            row
            for page in await trio.to_thread.run_sync(list, pages)
            for row in (*page.get("Versions", ()), *page.get("DeleteMarkers", ()))
        ]
        return [(row["VersionId"], "ETag" not in row) for row in reversed(rows) if row["Key"] == key]

    async def history(self, key):
        """Their bodies; None for a delete marker."""
        return [None if marker else await self.read(key, VersionId=one) for one, marker in await self.ids(key)]


class Site(Bucket):
    """A bucket in a cluster of its own. `around(send, method, target)` can disturb each request to a remote."""

    def __init__(self, world, url):
        super().__init__(url, world.main.credentials.access_key, world.main.credentials.secret_key)
        self.world, self.store = world, world.store
        self.sites = Sites(world.store, world.identity.sealer(SEALING_PURPOSE))
        self.place = world.main.user.account, self.name.encode()
        self.requests = []
        self.around = lambda send, method, target: send()
        self.limit_of = Pace
        site = self

        class Watched(HttpTransport):
            async def send(self, method, target, headers, body):
                site.requests.append((method, target))
                return await site.around(partial(super().send, method, target, headers, body), method, target)

        self.sites.connect = Watched

    async def link(self, other, bytes_per_s=0, **rule):
        """Replicate to `other`, whose remote is named like its bucket."""
        await self.sites.add_remote(other.name, other.server, exists_ok=True)
        link = Link(other.name, other.name, (Rule(**rule),), bytes_per_s)
        await self.sites.put_link(*self.place, link, admin=True, create=True)

    async def replicate(self, *, compare=False):
        """Run a new daemon until nothing is left to do; what has stopped it, if anything."""
        for link in (await self.store.settings(*self.place)).links if compare else ():
            await self.sites.compare_again(link.id)
        daemon = work.SiteWork(self.sites, SiteSettings(interval_s=0.01), self.limit_of)
        with patch.object(work, "CACHE_S", 0), patch.object(upload, "RETRY_DELAYS_S", (0, 0)):
            return "".join([await daemon.work(name, Pace(1e9).take) for name in await daemon.waiting()])

    async def synced(self, *, compare=False):
        """Replicate, and check that nothing fails."""
        assert await self.replicate(compare=compare) == ""
        status = await self.status()
        assert (status.state, status.failures) == ("in sync", ())

    async def status(self):
        source = await self.store.settings(*self.place)
        return await status_of(self.store, source, source.links[0])

    async def status_header(self, key, **more):
        return (await self.head_object(Key=key, **more)).get("ReplicationStatus")

    async def verified(self):
        """The state that `--wait` ends with."""
        source = await self.store.settings(*self.place)
        await self.sites.verify(source, source.links[0])
        return (await self.status()).state

    async def failed_keys(self):
        return [key.decode() for key, _ in (await self.status()).failures]

    async def differences(self, *, repair=False):
        source = await self.store.settings(*self.place)
        link = source.links[0]
        target = await self.sites.open_target(source, link)
        ledger = Ledger(self.store.containers, link.id)
        found = [one async for one in differences.compare(link, ledger, target, deep=True, repair=repair)]
        await target.client.aclose()
        return [(one.key.decode(), one.finding) for one in found if one.finding != "same"]


@asynccontextmanager
async def running_site(devices=1):
    """A site whose bucket is still to be created."""
    async with s3_world(devices=devices) as world, trio.open_nursery() as nursery:
        listeners = open_listeners("127.0.0.1", 0)
        await nursery.start(HttpServer(world.app.handle).serve, listeners)
        yield Site(world, f"http://127.0.0.1:{listeners[0].getsockname()[1]}")
        nursery.cancel_scope.cancel()
