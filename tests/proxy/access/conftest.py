"""What the tests of access rules share."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from tests.proxy.access.routes import Site, open_site


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    """A bucket and three callers."""
    async with open_site() as made:
        yield made
