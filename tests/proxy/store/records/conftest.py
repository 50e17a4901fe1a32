from collections.abc import AsyncIterator

import pytest

from tests.proxy.store.records.site import Site, site_of


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    async with site_of() as made:
        yield made
