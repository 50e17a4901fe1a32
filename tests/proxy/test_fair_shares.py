"""A project whose clients stall does not keep other projects from the devices."""

from __future__ import annotations

import pytest
import trio

from proxy.store.policies.policy import STORAGE_POLICY, pack_policy
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from storage_node.wire.shares import PROJECT, Shares
from tests.proxy.s3.client import s3_world
from tests.proxy.swift.test_web import request
from tests.storage_node.served_devices import until
from tests.support.bodies import CODED, MIB, make_bucket, put, some_bytes
from tests.support.small_cluster import small_cluster

DATA = some_bytes(3 * MIB)


class StalledBody:
    """All but the last byte, which comes when `go` is set."""

    length = len(DATA)

    def __init__(self, go: trio.Event) -> None:
        self._go, self._start, self._end = go, BytesBody(DATA[:-1]), BytesBody(DATA[-1:])

    async def read(self) -> bytes:
        if piece := await self._start.read():
            return piece
        await self._go.wait()
        return await self._end.read()


@pytest.mark.medium
@pytest.mark.parametrize("coded", [False, True], ids=["replicated", "coded"])
async def test_another_project_passes_stalled_uploads(coded: bool) -> None:
    """It uploads and downloads while the first project's next upload still waits. All of them succeed in the end."""
    async with s3_world(devices=6 if coded else 3, local=False) as world:
        assert world.small is not None
        assert (await world.other("PUT", "/others")).status == 200
        for client, bucket in ((world.main, b"bucket"), (world.other, b"others")) if coded else ():
            await world.store.update_container(client.user.account, bucket, {STORAGE_POLICY: pack_policy(CODED)})
        pools = []
        for replica in world.small.cluster.replicas.values():
            replica.client._pool.shares = Shares(1, 0)
            pools.append(replica.client._pool)
        go, statuses = trio.Event(), []

        async def upload_slowly(name: str) -> None:
            stalled = world.main.request("PUT", f"/bucket/{name}", DATA, {})
            stalled.body = StalledBody(go)
            statuses.append((await world.main.send(stalled)).status)

        async with trio.open_nursery() as nursery:
            for name in "ab":
                nursery.start_soon(upload_slowly, name)
            await until(lambda: all(pool.shares.waiting_count for pool in pools))
            assert (await world.other("PUT", "/others/o", DATA)).status == 200
            assert (await world.other("GET", "/others/o")).body == DATA
            assert all(pool.shares.waiting_count for pool in pools)
            go.set()
        assert statuses == [200, 200]
        stored = await world.store.head_object(world.other.user.account, b"others", b"o")
        assert (stored.storage.body is not None) == coded


async def test_the_project_outlasts_the_handler_of_either_api() -> None:
    """The body of a download is read afterwards, and counts for the bucket's project."""
    async with s3_world() as world:
        assert (await world.main("PUT", "/bucket/o", b"data")).status == 200
        assert PROJECT.get() == world.main.user.account
        token, _ = world.identity.issue_token(world.other.user)
        creation = request(f"/v1/{world.other.user.account}/c", "PUT", x_auth_token=token)
        assert (await SwiftApp(world.store, world.identity).handle(creation)).status == 201
        assert PROJECT.get() == world.other.user.account


@pytest.mark.medium
@pytest.mark.parametrize("coded", [False, True], ids=["replicated", "coded"])
async def test_uploads_with_one_place_on_each_device_do_not_deadlock(coded: bool) -> None:
    """None takes some devices while another takes the rest."""
    async with small_cluster(6 if coded else 4) as small:
        await make_bucket(small, CODED if coded else None)
        for replica in small.cluster.replicas.values():
            replica.client._pool.shares = Shares(1, 0)

        async def upload(name: bytes) -> None:
            assert ((await put(small, name, DATA)).storage.body is not None) == coded

        async with trio.open_nursery() as nursery:
            for number in range(6):
                nursery.start_soon(upload, b"%d" % number)
