"""A reaper that stalls, while another finishes and the account is created anew, takes nothing from the new account."""

from __future__ import annotations

from contextlib import suppress

import pytest

from proxy.removal.deleted_accounts import DeletedAccounts
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.model import PutObjectRequest, StoreError
from proxy.store.streams import BytesBody
from tests.proxy.s3.objects.test_part_safety import once_before
from tests.proxy.s3.steps import unpaced
from tests.proxy.store.records.site import site_of

ACCOUNT = "AUTH_gone"


def unheeded(*_):
    """Progress that nobody counts."""


async def fill(store, data, *, versions=False):
    """An account with a bucket, an empty bucket and their names."""
    await store.create_account(ACCOUNT, {"meta:of": data.decode()})
    for bucket in (b"bucket", b"empty"):
        await BucketNames(store, store.now_us).claim(bucket, ACCOUNT)
        await store.create_container(ACCOUNT, bucket, {})
    await store.put_object(ACCOUNT, b"bucket", b"key", BytesBody(data), PutObjectRequest())
    if versions:
        await store.update_container(ACCOUNT, b"bucket", {VERSIONING: ENABLED})


async def reap(store):
    accounts = DeletedAccounts(store, store.now_us)
    (deleted,) = await accounts.pending()
    assert await accounts.remove(deleted, unpaced, unheeded)


def stall_at(owner, name, concerns, meanwhile):
    """The first call of this method whose arguments `concerns` picks stalls while `meanwhile` runs."""
    method = getattr(owner, name)

    async def stalled(*arguments, **keywords):
        if concerns(arguments):
            setattr(owner, name, method)
            await meanwhile()
        return await method(*arguments, **keywords)

    setattr(owner, name, stalled)


@pytest.mark.parametrize("step", ["pace", "object", "null version", "container", "name", "account"])
async def test_a_stalled_reaper_spares_the_next_account(step):
    """Wherever it stalls, the new account keeps its objects, buckets, names and metadata."""
    async with site_of() as site:
        slow, other, stalls = await site.proxy(), await site.proxy(ahead_s=1), []
        await fill(slow, b"old", versions=step == "null version")
        await slow.delete_account(ACCOUNT)

        async def meanwhile():
            if not stalls:
                stalls.append(step)
                site.elapsed_s += 10
                await reap(other)
                await fill(other, b"new", versions=step == "null version")
                site.elapsed_s += 10

        if step in ("object", "null version"):
            stall_at(slow, "delete_object", lambda arguments: b"bucket" in arguments, meanwhile)
        elif step == "container":
            stall_at(slow, "delete_container", lambda arguments: b"empty" in arguments, meanwhile)
        elif step == "name":
            once_before(slow.records, "replace", meanwhile)
        elif step == "account":
            stall_at(slow.catalogs, "delete_catalog", lambda arguments: b"/AUTH_gone" in arguments, meanwhile)
        accounts = DeletedAccounts(slow, slow.now_us)
        (deleted,) = await accounts.pending()
        with suppress(StoreError):
            await accounts.remove(deleted, meanwhile if step == "pace" else unpaced, unheeded)
        assert stalls
        assert (await other.head_account(ACCOUNT)).metadata == {"meta:of": "new"}
        assert (await other.head_object(ACCOUNT, b"bucket", b"key")).size_bytes == 3
        for bucket in (b"bucket", b"empty"):
            assert await other.head_container(ACCOUNT, bucket)
            assert await BucketNames(other, other.now_us).owner(bucket) == ACCOUNT


async def test_an_earlier_deletion_does_not_shorten_the_delay_of_the_next():
    """The reaper has read its list before the account was removed, created and deleted again."""
    async with site_of() as site:
        store = await site.proxy()
        await fill(store, b"old")
        await store.delete_account(ACCOUNT)
        accounts = DeletedAccounts(store, store.now_us)
        (earlier,) = await accounts.pending()
        await reap(store)
        await fill(store, b"new")
        await store.delete_account(ACCOUNT)
        await accounts.remove(earlier, unpaced, unheeded)
        assert await store.head_object(ACCOUNT, b"bucket", b"key")
        await reap(store)
