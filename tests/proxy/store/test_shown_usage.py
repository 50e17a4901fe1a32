"""What a project stores, for pages that ask again and again."""

from __future__ import annotations

from unittest.mock import patch

from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.model import PutObjectRequest
from proxy.store.names import ACCOUNT, account_key
from proxy.store.quotas.shown_usage import COUNTED_BUCKETS_MAX, ShownUsage
from proxy.store.replicas.quorum import write
from proxy.store.streams import BytesBody
from storage_node.wire.operations import PutRow
from tests.proxy.store.records.site import site_of

PROJECT = "AUTH_main"


async def test_a_large_project_is_shown_without_reading_its_buckets_each_time():
    """A small one is exact at once. In a large one, current objects follow the updater, and older versions later."""
    async with site_of() as site:
        store = await site.proxy()
        shown = ShownUsage(store.accounts, store.containers)

        async def overwrite():
            await store.put_object(PROJECT, b"kept", b"key", BytesBody(b"12345"), PutObjectRequest())

        assert await shown.of(PROJECT) == (0, 0)
        await store.create_container(PROJECT, b"kept", {VERSIONING: ENABLED})
        for count in (1, 2):
            await overwrite()
            assert await shown.of(PROJECT) == (5 * count, count)

        for number in range(COUNTED_BUCKETS_MAX):
            await store.create_container(PROJECT, b"empty-%d" % number, {})
        placement, stamp = store.cluster.place(account_key(PROJECT)), store.cluster.clock.stamp()
        await write(store.cluster, placement, PutRow(ACCOUNT, placement.hash, b"kept", stamp, 0, False, 1, 5, b""))
        assert await shown.of(PROJECT) == (10, 2)
        await overwrite()
        with patch.object(store.catalogs, "find_totals") as read_bucket:
            assert await shown.of(PROJECT) == (10, 2)
        read_bucket.assert_not_called()
        site.elapsed_s += 4
        assert await shown.of(PROJECT) == (15, 3)
