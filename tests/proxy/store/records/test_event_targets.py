"""Event targets are ordered and read like stored records."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from proxy.store.events.targets import Target
from proxy.store.model import Unavailable
from storage_node.wire.operations import PutRow
from tests.proxy.store.records.site import A, B, C, Site

HOOK = Target("hook", "https://example.org", (), b"")


async def test_a_removed_target_stays_removed(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither a failed write from a fast clock nor a minority brings it back."""
    fast = await site.proxy(ahead_s=120)
    await fast.events.targets.put(HOOK)
    site.elapsed_s += 1

    async def only_on_a(_: Any, placement: Any, row: PutRow, *__: Any) -> None:
        done = trio.Event()
        fast.cluster.replicas[A].client.submit(row, lambda _: done.set(), 60)
        await done.wait()
        raise Unavailable

    with monkeypatch.context() as patch:
        patch.setattr("proxy.store.containers.write", only_on_a)
        with pytest.raises(Unavailable):
            await fast.events.targets.put(HOOK._replace(projects=("p",)))
    await (await site.proxy(B, C)).events.targets.remove("hook")
    assert await (await site.proxy(A, B)).events.targets.all() == {}
    with pytest.raises(Unavailable):
        await (await site.proxy(A)).events.targets.all()
