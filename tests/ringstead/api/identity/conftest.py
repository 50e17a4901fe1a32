"""Fixtures of Identity's tests."""

from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from tests.ringstead.api.identity.support import Caller, administrator


@pytest.fixture
async def root(tmp_path) -> AsyncIterator[Caller]:
    """See `administrator`."""
    async with administrator(tmp_path) as caller:
        yield caller
