"""Backups in a real store whose replicas differ, and beside deletions that come late."""

from __future__ import annotations

from contextlib import suppress

import pytest

from proxy.store.names import RESERVED_ACCOUNT
from ringstead.services.controller.backup_store import CONTAINER, StoreBackups
from scheduler.backups.repository import Repository
from scheduler.backups.vhd import BLOCK_BYTES, Blocks
from scheduler.drivers.hypervisor import TryAgain
from scheduler.formats.zstd import zstd
from scheduler.tasks.tools import LostLease
from tests.proxy.store.records.site import C, site_of
from tests.support.bodies import CODED, layouts_of, some_bytes
from tests.support.small_cluster import small_cluster


async def write(repository: Repository) -> set[bytes]:
    """Store a disk of one block; its digest."""

    async def blocks() -> Blocks:
        yield 0, b"x" * BLOCK_BYTES

    return set((await repository.write_disk(blocks(), {}, set(), lambda _: None)).blocks.values())


async def test_blocks_follow_the_default_policy() -> None:
    """Also in a container that is older than the policy. A coded block can be locked, and is read with a zone down."""
    block = some_bytes(BLOCK_BYTES)

    async def blocks() -> Blocks:
        yield 0, block

    async with small_cluster() as small:
        backups = StoreBackups(small.store)
        await backups.put("older", b"data")
        await small.store.policies.create(CODED, default=True)
        repository = Repository(backups, "server")
        (digest,) = (await repository.write_disk(blocks(), {}, set(), lambda _: None)).blocks.values()
        (name,) = set(await backups.names("")) - {"older"}
        await backups.lock(name, small.store.now_us() / 1e6 + 3600)
        assert not await backups.delete(name)
        assert await layouts_of(small.store, RESERVED_ACCOUNT, CONTAINER, name.encode()) == [CODED.layout]
        await small.stop(small.nodes[0], small.nodes[3])
        await repository.verify({digest}, lambda _: None)
        assert zstd.decompress(await backups.get(name)) == block


async def test_a_minority_serves_restores_and_nothing_else() -> None:
    """It may have what a majority has deleted."""
    async with site_of() as site:
        await StoreBackups(await site.proxy()).put("block", b"data")
        alone = StoreBackups(await site.proxy(C))
        for attempt in (lambda: alone.get("block"), lambda: alone.put("block", b""), lambda: alone.delete("block")):
            with pytest.raises(TryAgain):
                await attempt()
        assert await alone.get("block", certain=False) == b"data"


async def test_a_late_deletion_does_not_hit_a_block_that_was_needed_again() -> None:
    """The garbage collector stalls after it has chosen the block, and has lost its task when it goes on."""
    async with site_of() as site:
        store = await site.proxy()
        repository, digests = Repository(StoreBackups(store), "server"), set()
        await write(repository)

        async def confirm() -> None:
            if digests:
                raise LostLease
            digests.update(await write(repository))

        with suppress(LostLease):
            await repository.collect_garbage([], confirm)
        await repository.verify(digests, lambda _: None)
        assert (await store.head_container(RESERVED_ACCOUNT, CONTAINER)).object_count == len(digests) == 1


async def test_a_new_version_is_locked_at_once_and_a_new_object_replaces_none() -> None:
    """A repair keeps the lock of what it replaces, and a stalled manifest is refused."""
    async with small_cluster(1) as small:
        backups = StoreBackups(small.store)
        await backups.put("patch", b"rot", locked_until_s=small.store.now_us() / 1e6 + 3600, only_new=True)
        await backups.put("patch", b"repaired")
        with pytest.raises(TryAgain):
            await backups.put("patch", b"late", only_new=True)
        assert (await backups.delete("patch"), await backups.get("patch")) == (False, b"repaired")
