"""What a host reports as free caps its limit. A failed call or a change during the look takes no room away."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import PowerAction
from scheduler.requests import servers
from tests.scheduler.site import Site, running_site


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    """With a stopped server `web`. Nothing looks at the pools unless the test does."""
    async with running_site(tmp_path) as made:
        await made.server("web", stopped=True)
        yield made


async def limits(site: Site) -> list[int]:
    """Of all hosts, after a fresh poll."""
    await site.controller.refresher.poll(fresh=True)
    return sorted(each.limit.memory_mib for each in site.tools.claims.usage()[0])


@pytest.mark.medium
async def test_a_host_that_does_not_say_keeps_its_room(site: Site) -> None:
    """Its last answer holds."""
    before = await limits(site)
    site.sim.fault("host.compute_free_memory", error=["INTERNAL_ERROR", "busy"], count=2)
    assert await limits(site) == before


@pytest.mark.medium
async def test_a_server_that_starts_during_the_look_counts_once(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The host's answer has it already, and the records that were read just before don't."""
    before, pool = await limits(site), site.tools.pools.hypervisor("p1")
    server = (await site.ask(servers.ShowServer("web")))[0].record

    async def start(**_: object) -> None:
        monkeypatch.undo()
        await pool.power(server.id, PowerAction.START, server.host_id)

    monkeypatch.setattr(pool._follower, "probe_all", start)
    assert await limits(site) == before


@pytest.mark.medium
async def test_a_server_that_is_deleted_after_the_look_is_not_foreign(site: Site) -> None:
    """Its claim is gone while the inventory still has its VM."""
    await site.do(servers.SwitchServer("web", "demo", PowerAction.START))
    before, link = await limits(site), site.tools.pools.links["p1"]
    seen = link.inventory
    await site.do(servers.DeleteServer("web", "demo"))
    link.inventory = seen
    await site.controller.refresher.settle()
    assert sorted(each.limit.memory_mib for each in site.tools.claims.usage()[0]) == before
