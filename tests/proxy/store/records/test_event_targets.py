"""Event targets are ordered and read like stored records."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import msgpack
import pytest
import trio

from proxy.store.events.targets import Target
from proxy.store.listings.row_table import RowTable
from proxy.store.model import Unavailable
from proxy.store.store import ObjectStore
from ringstead.control_data.store_records import read_records, write_record
from storage_node.wire.operations import PutRow
from tests.proxy.store.records.site import A, B, C, Site

HOOK = Target("hook", "https://example.org", (), b"")


@contextmanager
def fails_on_a(store: ObjectStore) -> Iterator[None]:
    """The block's write of a row reaches only device A, and fails."""

    async def only_on_a(_: Any, placement: Any, row: PutRow, *__: Any) -> None:
        done = trio.Event()
        store.cluster.replicas[A].client.submit(row, lambda _: done.set(), 60)
        await done.wait()
        raise Unavailable

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("proxy.store.listings.containers.write", only_on_a)
        with pytest.raises(Unavailable):
            yield


async def test_a_removed_target_stays_removed(site: Site) -> None:
    """Neither a failed write from a fast clock nor a minority brings it back."""
    fast = await site.proxy(ahead_s=120)
    await fast.events.targets.put(HOOK)
    site.elapsed_s += 1
    with fails_on_a(fast):
        await fast.events.targets.put(HOOK._replace(projects=("p",)))
    await (await site.proxy(B, C)).events.targets.remove("hook")
    assert await (await site.proxy(A, B)).events.targets.all() == {}
    with pytest.raises(Unavailable):
        await (await site.proxy(A)).events.targets.all()


async def test_a_restore_is_ordered_like_other_writes(site: Site) -> None:
    """A failed write from a fast clock does not replace a target that was restored after it."""
    fast, restricted = await site.proxy(ahead_s=120), HOOK._replace(projects=("p",))
    await fast.events.targets.put(restricted)
    (saved,) = await read_records(fast)
    site.elapsed_s += 1
    with fails_on_a(fast):
        await fast.events.targets.put(HOOK)
    await write_record(await site.proxy(B, C), saved)
    assert await (await site.proxy(A, B)).events.targets.all() == {"hook": restricted}


async def test_targets_stay_plain_rows(site: Site) -> None:
    """Earlier releases read and change them through a `RowTable`."""
    store = await site.proxy()
    table = RowTable(store.containers, b"\x00event-targets")
    await store.events.targets.put(HOOK)
    (row,) = await table.all()
    assert (row.name, msgpack.unpackb(row.payload)) == (b"hook", ["hook", "https://example.org", [], b""])
    await table.remove(row)
    assert await store.events.targets.all() == {}
