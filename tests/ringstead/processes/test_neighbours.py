"""A worker follows what another one of its machine has changed, in its very next request."""

from __future__ import annotations

from contextlib import asynccontextmanager

import trio

from proxy.store.bucket_settings.quota_limits import ACCOUNT_QUOTA
from proxy.store.bucket_settings.settings import READ_ACL
from ringstead.processes import neighbours
from ringstead.processes.neighbours import SUFFIX, Neighbours
from ringstead.processes.sockets import listen
from tests.proxy.s3.cut_site import ACCOUNT, cut_site

NAME = "bücket".encode()


@asynccontextmanager
async def two_workers(folder):
    """Two stores, of which the second has cached the settings of a public container."""
    async with cut_site() as site, trio.open_nursery() as nursery:
        stores = [(await site.front()).store for _ in range(2)]
        for number, store in enumerate(stores):
            await nursery.start(Neighbours(store, folder, f"proxy-{number}").run)
        await stores[0].create_container(ACCOUNT, NAME, {READ_ACL: ".r:*"})
        await remember(stores[1])
        yield stores
        nursery.cancel_scope.cancel()


async def remember(store):
    await store.ensure_account(ACCOUNT)
    await store.settings(ACCOUNT, NAME)
    assert store.live_settings(ACCOUNT, NAME) is not None


async def test_changes_end_the_cached_settings(tmp_path):
    async with two_workers(tmp_path) as (first, second):
        await first.update_account(ACCOUNT, {ACCOUNT_QUOTA[0]: "5"})
        await second.ensure_account(ACCOUNT)
        assert ACCOUNT in second.accounts.quotas

        for change in (first.update_container, first.create_container):
            await change(ACCOUNT, NAME, {READ_ACL: ""})
            assert second.live_settings(ACCOUNT, NAME) is None
            await remember(second)

        await first.delete_container(ACCOUNT, NAME)
        assert second.live_settings(ACCOUNT, NAME) is None


async def test_workers_that_are_gone_or_hang_fail_no_change(tmp_path, monkeypatch):
    monkeypatch.setattr(neighbours, "WAIT_S", 0.05)
    listen(f"unix:{tmp_path}/gone{SUFFIX}").close()
    with listen(f"unix:{tmp_path}/hangs{SUFFIX}"):
        async with two_workers(tmp_path) as (first, _):
            await first.update_container(ACCOUNT, NAME, {READ_ACL: ""})
            assert READ_ACL not in (await first.head_container(ACCOUNT, NAME)).metadata
