"""The problems and the load of database instances, as `status`, alerts and graphs get them."""

from __future__ import annotations

import pytest
import trio

from ringstead.health.findings import of_concern
from ringstead.services.controller.figures import health_families
from scheduler.requests.stats import ShowCloudHealth, ShowDatabaseStats
from tests.support.databases import OPERATOR, database_cloud


@pytest.mark.slow
async def test_problems_are_findings_and_silence_is_a_gap(autojump_clock) -> None:
    """While the instance is down, its lagging archive is unknown rather than solved."""
    async with database_cloud() as cloud:

        async def after(seconds: float):
            await trio.sleep(seconds)
            health = await cloud.ask(ShowCloudHealth(), OPERATOR)
            found = {each.kind: of_concern(each) for each in health.concerns if each.kind.startswith("database-")}
            figures = {each.name: each.samples[0][1] for each in health_families(health, "one") if each.samples}
            counts = [figures[f"ringstead_cloud_databases_{name}"] for name in ("down", "at_risk")]
            return found, counts, health.unknown

        shop = await cloud.create("shop")
        guest, key = cloud.guest(shop), shop.record.id
        assert await after(60) == ({}, [0, 0], ())
        guest.used_bytes, cloud.repositories.is_up = 950 << 20, False
        found, counts, _ = await after(420)
        assert (sorted(found), counts) == (["database-archive", "database-disk"], [0, 1])
        assert found["database-disk"].text.startswith("database shop: its disk is 92 % full")
        stats, series = await cloud.ask(ShowDatabaseStats("shop"))
        assert (stats.load.transactions_per_s, stats.load.archive_lag_s > 300) == (0, True)
        assert [each.connections for each in series.loads[-14:]] == [3] * 14

        guest.is_silent = True
        found, counts, unknown = await after(240)
        assert (found["database-down"].is_outage, found["database-down"].subject, counts[0]) == (True, key, 1)
        assert f"database-archive:{key}" in unknown
        stats, series = await cloud.ask(ShowDatabaseStats("shop"))
        assert (stats.load, series.loads[-1].connections) == (None, None)
        guest.is_silent, guest.used_bytes, cloud.repositories.is_up = False, 1 << 20, True
        assert await after(180) == ({}, [0, 0], ())
