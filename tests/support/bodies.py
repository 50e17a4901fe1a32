"""Objects under storage policies in a `small_cluster`."""

from __future__ import annotations

from random import Random

from proxy.store.bodies.fragments import Fragment, listed_fragment
from proxy.store.model import ObjectInfo, PutObjectRequest
from proxy.store.policies.policy import STORAGE_POLICY, StoragePolicy, pack_policy
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody, read_all
from ring.layouts import Layout
from storage_node.wire.operations import LIST_ROWS_MAX, ListEntries, Space
from tests.support.small_cluster import SmallCluster

ACCOUNT, BUCKET = "AUTH_test", b"coded"
CODED = StoragePolicy("coded", Layout(4, 2))
MIB = 1024 * 1024


def some_bytes(count: int, seed: int = 0) -> bytes:
    return Random(seed).randbytes(count)


async def make_bucket(
    small: SmallCluster, policy: StoragePolicy | None = CODED, name: bytes = BUCKET, **metadata
) -> None:
    await small.store.ensure_account(ACCOUNT)
    chosen = {STORAGE_POLICY: pack_policy(policy)} if policy else {}
    await small.store.create_container(ACCOUNT, name, {**chosen, **metadata})


async def put(small: SmallCluster, name: bytes, data: bytes, **request) -> ObjectInfo:
    return await small.store.put_object(ACCOUNT, BUCKET, name, BytesBody(data), PutObjectRequest(**request))


async def get(small: SmallCluster, name: bytes, start: int = 0, stop: int | None = None) -> bytes:
    opened = await small.store.open_object(ACCOUNT, BUCKET, name)
    return await read_all(await opened.begin(start, opened.info.size_bytes if stop is None else stop))


async def layouts_of(
    store: ObjectStore, account: str, container: bytes, name: bytes, version: str | None = None
) -> list[Layout | None]:
    """The layout of an object's body, or of each of its parts; None where the record holds the bytes."""
    info = await store.head_object(account, container, name, version=version)
    if info.manifest is None:
        return [info.storage.body and info.storage.body.layout]
    return [(await layouts_of(store, one.account, one.container, one.name))[0] for one in info.manifest.segments]


def all_fragments(small: SmallCluster) -> list[Fragment]:
    """Those of the devices that are being served."""
    return [
        listed_fragment(small.cluster.replicas[number], listed)
        for number, node in small.nodes.items()
        if node.device is not None and number in small.cluster.replicas
        for listed in node.device.read(ListEntries(Space.FRAGMENT, b"", None, LIST_ROWS_MAX)).entries
    ]
