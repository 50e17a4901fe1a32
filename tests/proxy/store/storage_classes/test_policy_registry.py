"""The registry of storage policies, on real devices."""

from __future__ import annotations

import pytest

from proxy.store.model import NoSuchPolicy, PolicyRefused
from proxy.store.names import container_key
from proxy.store.policies.policy import STORAGE_POLICY, StoragePolicy
from proxy.store.storage_classes.policy_registry import RECORD
from proxy.store.store import ObjectStore
from ring.layouts import Layout
from tests.support.bodies import ACCOUNT, CODED
from tests.support.small_cluster import SmallCluster, small_cluster


async def policy_of_new(store: ObjectStore, name: bytes, metadata: dict[str, str] | None = None):
    await store.create_container(ACCOUNT, name, metadata or {})
    return (await store.settings(ACCOUNT, name)).storage_policy


async def test_a_new_container_gets_the_default_of_that_moment():
    """Any process pins it at once, but not on a second PUT, over the creator's choice, or on internal containers."""
    async with small_cluster() as small:
        store = small.store
        assert await policy_of_new(store, b"before") is None
        await ObjectStore(small.cluster).policies.create(CODED, default=True)
        assert await policy_of_new(store, b"after") == CODED
        assert await policy_of_new(store, b"before", {"meta:again": "yes"}) is None
        assert await policy_of_new(store, b"chosen", {STORAGE_POLICY: ""}) is None
        assert await policy_of_new(store, b"\x00internal") is None
        await store.policies.set_default("default")
        assert await policy_of_new(store, b"after") == CODED
        assert await policy_of_new(store, b"later") is None


async def test_a_deleted_policy_stays_with_its_buckets():
    """It can't be chosen any more, and its bucket does not change."""
    async with small_cluster() as small:
        policies = small.store.policies
        await policies.create(CODED, "STANDARD_IA", default=True)
        assert (await policies.table()).for_class("STANDARD_IA") == CODED
        assert await policy_of_new(small.store, b"bucket") == CODED
        await policies.set_default("default")
        await policies.delete("coded")
        with pytest.raises(NoSuchPolicy):
            (await policies.table()).named("coded")
        assert await policy_of_new(small.store, b"bucket") == CODED


def name_that_avoids(small: SmallCluster, nodes) -> bytes:
    names = (b"bucket-%d" % number for number in range(1000))
    return next(name for name in names if not set(small.primaries(container_key(ACCOUNT, name))) & set(nodes))


async def test_containers_are_created_while_the_record_is_away():
    """A process that has read the table goes on with it, and one that has not uses the built-in policy."""
    async with small_cluster(12, local=False) as small:
        await small.store.policies.create(CODED, default=True)
        away = small.primaries(RECORD.key)
        name = name_that_avoids(small, away)
        await small.stop(*away)
        assert await policy_of_new(small.store, name) == CODED
        assert (await small.store.policies.table()).default == CODED
        assert await ObjectStore(small.cluster).policies.initial_metadata({}) == {}


async def test_a_policy_needs_every_device_and_a_layout_that_fits():
    """Nothing is stored otherwise."""
    async with small_cluster() as small:
        policies = small.store.policies
        with pytest.raises(PolicyRefused, match="loss of a zone"):
            await policies.create(StoragePolicy("thin", Layout(5, 1)))
        await small.stop(small.nodes[0])
        with pytest.raises(PolicyRefused, match=r"d0 is down.*ringstead upgrade finish"):
            await policies.create(CODED)
        assert (await policies.stored()).policies == ()
