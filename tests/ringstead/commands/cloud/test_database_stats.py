"""`ringstead database stats`."""

from __future__ import annotations

import pytest

from tests.ringstead.commands.cloud.test_databases import answer_of, run
from tests.ringstead.commands.cloud.test_databases import cloud as cloud


@pytest.mark.slow
async def test_the_present_load_and_the_history_are_printed(cloud):
    """Slots before the instance existed are gaps."""
    await cloud.create("shop")
    assert (await run("stats shop")).splitlines()[1].split()[:3] == ["shop", "demo", "3.0"]
    loads = (await answer_of("stats shop --period hour"))["loads"]
    assert (loads[0]["connections"], loads[-1]["connections"]) == (None, 3)
