"""The rig. A test must also name `autojump_clock`, or it runs in real time."""

from __future__ import annotations

import pytest

from tests.scheduler.metal.rig import open_rig


@pytest.fixture
async def rig():
    async with open_rig() as made:
        yield made
