"""Usage follows from the claims' own transactions."""

from __future__ import annotations

import pytest

from scheduler.answers.projects import UsageHistory
from scheduler.claims.history import spans_between
from scheduler.claims.sql import SqlClaims
from scheduler.errors import SchedulerError
from scheduler.placement.claim import Batch, DiskShare, HostLimit, Role, SrLimit
from scheduler.records.schema import open_database, sqlite_url
from tests.scheduler.claims.test_claims import GIB, server, volume


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.cluster)])
def test_hours_are_exact_through_retries_moves_and_growth(kind, request, tmp_path):
    """A repeated or refused request and a move add nothing; growth counts from its moment."""
    url = sqlite_url(tmp_path / "db") if kind == "sqlite" else request.getfixturevalue("postgresql").new_url()
    engine, hour = open_database(url), 0
    claims = SqlClaims(engine, lambda: hour * 3600.0)
    claims.set_limits([HostLimit("h0", 8192, 4), HostLimit("h1", 8192, 4)], [SrLimit("sr0", 100 * GIB)])
    batch = Batch("k", (server("s", "h0", 2048, 2, DiskShare("root", "sr0", 5 * GIB)), volume("v", project="q")))
    claims.commit(batch)
    hour = 1
    claims.commit(batch)
    with pytest.raises(SchedulerError):
        claims.commit(Batch("too much", (server("other"), volume("huge", gib=1000))))
    claims.commit(Batch("move", (server("s", "h1", 2048, 2, role=Role.TARGET),)))
    hour = 2
    claims.finish_move(["s"])
    claims.grow("v", "v", 30 * GIB)
    for hour in (3, 4):  # noqa: B007 (the clock reads it)
        claims.release(["s"])

    def totals(start, end, project=""):
        with engine.connect() as connection:
            spans = spans_between(connection, start * 3600, end * 3600, project)
        found = UsageHistory(start * 3600, end * 3600, tuple(spans)).totals()
        return {name: list(figures.values()) for name, figures in found.items()}

    assert totals(0, 5) == {"p": [3, 6, 6, 15, 0], "q": [0, 0, 0, 0, 110]}
    assert totals(2.5, 4, "p") == {"p": [0.5, 1, 1, 2.5, 0]}
    assert totals(3, 4) == {"q": [0, 0, 0, 0, 30]}
    engine.dispose()
