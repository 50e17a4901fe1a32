"""Containers that are being written to."""

from __future__ import annotations

import pytest

from replicator.comparing.differences import Concerned
from replicator.comparing.listing import gather
from replicator.copying import catalogs
from replicator.copying.objects import Manner, Outcome
from storage_node.wire.operations import PutCatalog, PutRow, Space
from tests.replicator.fleet import at, fleet_of

KEY = b"/a/busy"


@pytest.mark.parametrize("lost", [False, True])
async def test_rows_are_listed_only_if_more_differs_than_writes_in_flight(
    monkeypatch: pytest.MonkeyPatch, lost: bool
) -> None:
    """One replica is always a write behind. That alone costs no listing; an old row that it lacks is still copied."""
    async with fleet_of(3) as fleet:
        newest = 100

        def write(second: int, *devices: int) -> None:
            for device in devices:
                fleet.apply(
                    device,
                    PutRow(Space.CONTAINER, fleet.hash(KEY), b"%d" % second, at(second), 0, False, 0, 0, b""),
                )

        async def write_and_gather(*arguments):
            nonlocal newest
            write(newest, 0, 1, 2)
            newest += 1
            write(newest, 0, 1)
            return await gather(*arguments)

        for device in range(3):
            fleet.apply(device, PutCatalog(Space.CONTAINER, fleet.hash(KEY), KEY, at(1), {}))
        write(2, *((0, 1) if lost else (0, 1, 2)))
        monkeypatch.setattr(catalogs, "gather", write_and_gather)
        manner, concerned = Manner(at(50), takeover=True), Concerned((0, 1, 2), ())
        outcome = await fleet.replicator.catalogs.settle(Space.CONTAINER, fleet.hash(KEY), KEY, concerned, manner)
        assert (outcome == Outcome()) != lost
        assert b"2" in [row.name for row in fleet.rows(2, KEY)]
