"""The aborter on a cluster inside one process: old uploads go with their parts, the others are counted."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from proxy.identity.identity import Identity
from proxy.s3.app import S3App
from proxy.s3.objects.upload_store import UploadStore
from proxy.s3.settings import S3Settings
from proxy.store.model import ListedObject, ListQuery, NoSuchContainer
from proxy.store.store import ObjectStore
from proxy.store.upload_names import parts_container
from replicator.daemons.aborter import Aborter, AborterSettings
from replicator.peers import Peers
from ringstead.services.daemons.store_daemons import StoreQueue, StoreUploads
from storage_node.timestamp import wall_clock_us
from tests.proxy.removal.test_expiry import take
from tests.proxy.s3.client import S3Client
from tests.proxy.s3.objects.test_multipart import FIRST, LAST, begin, finish, send
from tests.support.mortal import dies_at_write
from tests.support.small_cluster import CLUSTER_KEY, SmallCluster, small_cluster

DAY_US = 86_400_000_000


class Time:
    """The wall clock, moved on by the test."""

    def __init__(self) -> None:
        self.ahead_us = 0

    def __call__(self) -> int:
        return wall_clock_us() + self.ahead_us


class World:
    """A cluster, a client of its S3 dialect with a bucket, and an aborter with the clock that it goes by."""

    def __init__(self, small: SmallCluster, identity: Identity, client: S3Client, aborter: Aborter, time: Time) -> None:
        self.small = small
        self.identity = identity
        self.store = small.store
        self.client = client
        self.account = client.user.account
        self.aborter = aborter
        self.time = time

    def on(self, store: ObjectStore) -> S3Client:
        """The same client at another proxy."""
        return S3Client(S3App(store, self.identity), self.client.user, self.client.credentials.secret_key)

    async def parts(self) -> Sequence[bytes]:
        """The names of all parts."""
        try:
            page = await self.store.list_objects(self.account, parts_container(b"bucket"), ListQuery())
        except NoSuchContainer:
            return []
        return [item.name for item in page.items if isinstance(item, ListedObject)]

    async def uploads(self) -> Sequence[str]:
        """The keys of the uploads in progress."""
        return (await self.client("GET", "/bucket", query="uploads")).texts("Upload/Key")

    async def end(self, how: str, upload_id: str, key: str, etag: str, store: ObjectStore) -> None:
        """Complete an upload with its second part, or abort it."""
        client = self.on(store)
        if how == "complete":
            assert (await finish(client, upload_id, [(2, etag)], key)).status == 200
        else:
            assert (await client("DELETE", f"/bucket/{key}", query=f"uploadId={upload_id}")).status == 204

    async def used(self) -> tuple[int, int, int]:
        """Bytes in all, unfinished uploads, their bytes: as the account has them."""
        info = await self.store.head_account(self.account)
        return info.size_bytes, info.upload_count, info.upload_bytes


@asynccontextmanager
async def world() -> AsyncIterator[World]:
    """Three devices, all on the aborter's machine."""
    async with small_cluster(3) as small:
        peers = Peers(
            small.cluster.ring,
            CLUSTER_KEY,
            address_of=lambda device: small.nodes[device.id].address,
            local_devices={id_: node.path for id_, node in small.nodes.items()},
        )
        identity = Identity(small.store, CLUSTER_KEY)
        made = await identity.add_user("main", "tester")
        client = S3Client(S3App(small.store, identity), made.user, made.secret_key)
        assert (await client("PUT", "/bucket")).status == 200
        time = Time()
        async with trio.open_nursery() as nursery:
            await nursery.start(peers.run)
            aborter = Aborter(peers, StoreUploads(small.store, time), AborterSettings())
            yield World(small, identity, client, aborter, time)
            nursery.cancel_scope.cancel()


async def test_an_upload_is_counted_until_it_is_finished() -> None:
    """Its parts are in the account's bytes and in the aborter's figures; the finished object is not counted twice."""
    async with world() as it:
        upload_id = await begin(it.client)
        first = await send(it.client, upload_id, 1, FIRST)
        await it.aborter.poll()
        assert await it.used() == (len(FIRST), 1, len(FIRST))
        last = await send(it.client, upload_id, 2, LAST)
        await it.aborter.poll()
        size = len(FIRST + LAST)
        assert await it.used() == (size, 1, size)
        told = it.aborter.statistics()
        assert (told.uploads, told.upload_bytes, told.backlog) == (1, size, 0)
        assert (await finish(it.client, upload_id, [(1, first), (2, last)])).status == 200
        await it.aborter.poll()
        assert (await it.used())[1:] == (0, 0)
        assert (it.aborter.statistics().uploads, it.aborter.statistics().aborted) == (0, 0)
        assert (await it.client("GET", "/bucket/key")).body == FIRST + LAST


async def test_only_what_got_no_part_for_seven_days_is_aborted() -> None:
    """The age counts from the last part, or from the beginning where there is none; the parts go with the upload."""
    async with world() as it:
        ago = UploadStore(it.store, S3Settings(), lambda: wall_clock_us() - 8 * DAY_US, os.urandom)
        for key in (b"empty", b"key"):
            upload_id = await ago.create(it.account, b"bucket", key, "text/plain", {})
        await send(it.client, upload_id.decode(), 1, LAST)
        await it.aborter.poll()
        assert (it.aborter.statistics().aborted, await it.uploads()) == (1, ["key"])
        it.time.ahead_us = 7 * DAY_US - 60_000_000
        await it.aborter.poll()
        assert len(await it.parts()) == 1
        it.time.ahead_us = 7 * DAY_US
        await it.aborter.poll()
        assert (it.aborter.statistics().aborted, await it.uploads()) == (2, [])
        assert await it.parts() == []
        assert (await it.used())[1:] == (0, 0)


@pytest.mark.slow
async def test_what_a_deleted_bucket_leaves_is_removed() -> None:
    """Whoever deletes a bucket may die at any write: uploads and parts go all the same, once the bucket is gone."""
    async with world() as it:
        step, died = 0, True
        while died:
            step += 1
            await it.client("PUT", "/bucket")
            await send(it.client, await begin(it.client), 1, LAST)

            async def delete(store: ObjectStore) -> None:
                assert (await it.on(store)("DELETE", "/bucket")).status == 204

            died = await dies_at_write(it.small, step, delete)
            await it.aborter.poll()
            there = (await it.client("HEAD", "/bucket")).status == 200
            assert len(await it.parts()) == there, step
            assert (await it.used())[1] == there, step
        assert step > 5


@pytest.mark.slow
@pytest.mark.parametrize("ends", ["complete", "abort"])
async def test_who_dies_ending_an_upload_leaves_nothing(ends: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """At whichever write: in the end there is no upload, and no part but those that objects consist of."""
    monkeypatch.setattr("proxy.store.replicas.locking.LEASE_MS", 100)  # for so long the dead hold the markers
    async with world() as it:
        step, died = 0, True
        while died:
            step += 1
            key = f"key{step}"
            upload_id = await begin(it.client, key)
            await send(it.client, upload_id, 1, b"a part that is not named", key)
            etag = await send(it.client, upload_id, 2, LAST, key)
            died = await dies_at_write(it.small, step, partial(it.end, ends, upload_id, key, etag))
        assert step > 5
        it.time.ahead_us = 8 * DAY_US
        with trio.fail_after(30):
            while await it.uploads():
                await it.aborter.poll()
        await StoreQueue(it.store, it.time).clear_leftovers(take)
        gets = [await it.client("GET", f"/bucket/key{number + 1}") for number in range(step)]
        objects = [answer.body for answer in gets if answer.status == 200]  # the auditor lists one whose row is missing
        assert bool(objects) == (ends == "complete")
        assert set(objects) <= {LAST}
        assert len(await it.parts()) == len(objects)
