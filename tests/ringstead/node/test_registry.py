"""The list of nodes under failed writes and cuts."""

from __future__ import annotations

import pytest

from proxy.store.model import Unavailable
from ringstead.node.record import Record
from ringstead.node.registry import Registry
from tests.proxy.store.records.site import A, B, C, fails_on, site_of


async def test_a_confirmed_record_is_not_replaced_by_a_failed_change() -> None:
    """A minority shows the record but confirms nothing, and a change that failed on a fast clock never wins later."""
    async with site_of() as site:
        await Registry(await site.proxy()).create(Record(3))
        with fails_on(A):
            await Registry(await site.proxy(ahead_s=120)).change(lambda _: Record(2))
        alone = Registry(await site.proxy(A))
        assert await alone.read() == Record(2)
        with pytest.raises(Unavailable):
            await alone.read_confirmed()
        assert await Registry(await site.proxy(B, C)).read_confirmed() == Record(3)
        assert await Registry(await site.proxy(A, B)).read() == Record(3)
