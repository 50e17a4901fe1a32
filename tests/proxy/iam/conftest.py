"""What the tests of IAM and STS share."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from tests.proxy.iam.client import Caller, Proxy
from tests.support.small_cluster import small_cluster


@pytest.fixture
async def owner() -> AsyncIterator[Caller]:
    """The owner of the project `main`, which has the object /bucket/a."""
    async with small_cluster(devices=1) as small:
        made = await Proxy(small.store).owner("main")
        assert await made.can("PUT", "/bucket")
        assert await made.can("PUT", "/bucket/a")
        yield made
