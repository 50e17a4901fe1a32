"""Nova's lists of migrations, and aborting one, on a pool in memory whose copies can be held."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import httpx
import pytest
import trio

from scheduler.requests import images
from tests.ringstead.api.compute.conftest import SERVERS, Demo
from tests.ringstead.api.support import ServedApi, served_api
from tests.scheduler.lifecycle.invariants import check_settled
from tests.scheduler.spanning import spanning_cloud, spanning_world

pytestmark = pytest.mark.slow
ALL = "/compute/v2.1/os-migrations"


@dataclass
class Gate:
    """While it is closed, a migration stays in its copy."""

    is_closed: bool = False
    reached: trio.Event = field(default_factory=trio.Event)

    async def __call__(self, verb: str, step: str, subject: str) -> None:
        if self.is_closed and (verb, step) == ("migrate", "copy"):
            self.reached.set()
            await trio.sleep_forever()
        await trio.lowlevel.checkpoint()


@dataclass
class Moves:
    """The server at `path` runs on h1, with a local disk."""

    api: ServedApi
    root: httpx.AsyncClient
    path: str
    gate: Gate

    async def call(self, method: str, path: str, body: Any = None, version: str = "2.79") -> httpx.Response:
        return await self.root.request(method, path, json=body, headers={"OpenStack-API-Version": f"compute {version}"})

    async def act(self, name: str, arguments: Any = None) -> None:
        (await self.call("POST", f"{self.path}/action", {name: arguments})).raise_for_status()
        await self.api.cloud.idle()

    async def listed(self, query: str = "") -> list[tuple[str, ...]]:
        found = (await self.call("GET", f"{ALL}?{query}")).json()["migrations"]
        return [
            (each["migration_type"], each["status"], each["source_compute"], each["dest_compute"]) for each in found
        ]


@pytest.fixture
async def moves(tmp_path) -> AsyncIterator[Moves]:
    gate = Gate()
    world = spanning_world(step=gate)
    world.controller = partial(world.controller, lease_s=2.0)  # an abort waits for the lease
    async with served_api(tmp_path, make_cloud=lambda _, may: spanning_cloud(world, may)) as api:
        await api.cloud.create("web", zone="", host="h1", storage="local")
        yield Moves(api, await api.user(name="root", admin=True), f"{SERVERS}/{world.server('web').id}", gate)


async def test_the_history_is_filtered_and_paged(moves: Moves) -> None:
    """Unshelving is no entry. Before 2.59 there are no pages."""
    await moves.act("os-migrateLive", {"host": "h2", "block_migration": "auto"})
    for name in ("shelve", "shelveOffload", "unshelve", "os-stop"):
        await moves.act(name)
    await moves.act("migrate", {"host": "h3"})
    cold, live = await moves.listed()
    assert (cold, live) == (("migration", "confirmed", "h2", "h3"), ("live-migration", "completed", "h1", "h2"))
    for query, wanted in {
        "host=h3": [cold],
        "source_compute=h1": [live],
        "migration_type=live-migration": [live],
        "status=confirmed": [cold],
        "instance_uuid=other": [],
        "changes-since=2100-01-01T00:00:00Z": [],
        "changes-before=2100-01-01T00:00:00Z&limit=1": [cold],
    }.items():
        assert await moves.listed(query) == wanted, query
    (link,) = (await moves.call("GET", f"{ALL}?limit=1")).json()["migrations_links"]
    assert await moves.listed(link["href"].partition("?")[2]) == [live]
    assert len((await moves.call("GET", f"{ALL}?limit=1&colour=red", version="2.58")).json()["migrations"]) == 2
    for query, version in (("colour=red", "2.59"), ("marker=x", "2.59"), ("changes-before=2100-01-01", "2.65")):
        assert (await moves.call("GET", f"{ALL}?{query}", version=version)).status_code == 400


async def test_a_resize_ends_confirmed_or_reverted(demo: Demo) -> None:
    """Its revert is no entry of its own."""
    await demo.api.cloud.ask(images.CreateFlavor("medium", 512, 1, 0))
    path, resize = await demo.server(networks="none"), {"resize": {"flavorRef": "medium"}}

    async def after(*actions: dict[str, Any]) -> list[str]:
        for action in actions:
            await demo.call("POST", f"{path}/action", action)
            await demo.settle()
        return [each["status"] for each in (await demo.root.get(f"{ALL}?migration_type=resize")).json()["migrations"]]

    assert await after(resize, {"revertResize": None}, resize) == ["finished", "reverted"]
    assert await after({"confirmResize": None}) == ["confirmed", "reverted"]


async def test_an_aborted_migration_leaves_the_server_where_it_was(moves: Moves) -> None:
    """It is listed while it runs. Afterwards its target is free, and no other host is tried."""
    moves.gate.is_closed = True
    await moves.call("POST", f"{moves.path}/action", {"os-migrateLive": {"host": None, "block_migration": "auto"}})
    await moves.gate.reached.wait()
    (running,) = (await moves.call("GET", f"{moves.path}/migrations")).json()["migrations"]
    own = (await moves.call("GET", ALL)).json()["migrations"][0]["links"][0]["href"]
    assert ((await moves.call("GET", own)).json()["migration"], running["status"]) == (running, "running")
    assert (await moves.call("POST", f"{own}/action", {"force_complete": None})).status_code == 501
    assert [(await moves.call("DELETE", path)).status_code for path in (f"{own}0", own)] == [404, 202]
    await moves.api.cloud.idle()
    assert [(await moves.call(method, own)).status_code for method in ("GET", "DELETE")] == [404, 409]
    assert [each[:3] for each in await moves.listed()] == [("live-migration", "cancelled", "h1")]
    shown = (await moves.call("GET", moves.path)).json()["server"]
    assert (shown["status"], shown["OS-EXT-SRV-ATTR:host"]) == ("ACTIVE", "h1")
    check_settled(moves.api.cloud.world)
