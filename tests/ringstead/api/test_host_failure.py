"""A host's failure through the command line, OpenStack's API and the console, on a pool in memory that needs fencing."""

from __future__ import annotations

import html
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest
import trio

from ringstead.commands.cloud.client import Controller
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.bmc import power
from scheduler.requests.hosts import DisableHost, EnableHost
from tests.ringstead.api.compute.conftest import SERVERS
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import ServedApi, served_api
from tests.ringstead.api.test_front_ends import ringstead
from tests.scheduler.lifecycle import world
from tests.scheduler.service.test_fencing import Chassis, FencedPool, Site, add_backup
from tests.scheduler.spanning import spanning_cloud, spanning_world

pytestmark = pytest.mark.slow
SERVICES = "/compute/v2.1/os-services"


@dataclass
class Failure:
    """The host h1 has `web` on shared storage, and `db` on its own, with a backup."""

    api: ServedApi
    site: Site

    async def silence(self) -> None:
        """The host stops answering."""
        self.api.cloud.pool.kill_host("h1")
        await self.api.cloud.poll()

    async def host_of_web(self) -> str:
        """Once no task is open."""
        await self.api.cloud.idle()
        return (await self.api.cloud.server("web")).host


@pytest.fixture
async def failure(tmp_path, memory_path, monkeypatch) -> AsyncIterator[Failure]:
    site = Site(spanning_world())
    monkeypatch.setattr(world, "MemoryHypervisor", lambda *_, **__: FencedPool(site))
    monkeypatch.setattr(power, "connect", lambda login: Chassis(site, login))
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "controller")
    serving = served_api(tmp_path, make_cloud=lambda _, may: spanning_cloud(site.world, may))
    async with serving as api, trio.open_nursery() as nursery:
        await nursery.start(serve_control, memory_path / "controller", control_operations(api.cloud.service))
        for host in ("h2", "h3"):
            await api.cloud.ask(DisableHost(host))
        await api.cloud.create("web", storage="shared", zone="")
        await api.cloud.create("db", storage="local")
        await api.cloud.ask(EnableHost("h2"))
        add_backup(site, "nightly", 86400)
        yield Failure(api, site)
        nursery.cancel_scope.cancel()


async def test_the_command_line_fences(failure: Failure, monkeypatch) -> None:
    """The password comes from the environment, and is in no answer."""
    monkeypatch.setenv("RINGSTEAD_BMC_PASSWORD", "s3cret")
    said = await ringstead("host set h1 --bmc ipmi://h1 --bmc-user admin --fence-after 5m --vcpu-ratio 2")
    assert "through ipmi://h1, after 300 s of silence" in said
    await failure.silence()
    assert "`ringstead host fence h1`" in await ringstead("host show h1")
    await ringstead("host fence h1")
    assert (await failure.host_of_web(), failure.site.cuts) == ("h2", ["h1"])
    command = "ringstead backup restore nightly --new-server db-restored --project demo --wait"
    assert command in await ringstead("server show db --project demo")
    shown = await ringstead("host show h1 --json")
    assert json.loads(shown)["stranded"][0]["recovery"]["command"] == command
    assert "s3cret" not in shown
    assert "only with `host fence --is-off`" in await ringstead("host set h1 --no-bmc")


async def test_nova_forces_a_host_down_and_evacuates(failure: Failure) -> None:
    """Only for an administrator, only in that order, and never by rebuilding a local disk."""
    alice, root = await failure.api.user(), await failure.api.user(name="root", admin=True)
    ids = {name: (await failure.api.cloud.server(name)).record.id for name in ("web", "db")}

    async def put(path: str, version: str, **body: object):
        return await root.put(f"{SERVICES}/{path}", json=body, headers={"OpenStack-API-Version": f"compute {version}"})

    async def evacuate(name: str, client=root, **fields: object) -> int:
        return (await client.post(f"{SERVERS}/{ids[name]}/action", json={"evacuate": fields})).status_code

    assert (await evacuate("web"), (await put("h1", "2.79", forced_down=True)).status_code) == (400, 409)
    await failure.silence()
    assert await evacuate("web") == 409
    failure.site.off.add("h1")
    answer = await put("force-down", "2.11", host="h1", binary="nova-compute", forced_down=True)
    assert answer.json()["service"]["forced_down"] is True
    assert [(await put("h1", "2.79", forced_down=down)).status_code for down in (True, False)] == [200, 409]
    assert [await evacuate("web", host=host) for host in ("h1", "h3", "h9")] == [400, 409, 404]
    assert [await evacuate("web", host="h2", force=True), await evacuate("web", adminPass="new")] == [400, 400]
    assert [await evacuate("web", alice), await evacuate("db"), await evacuate("web")] == [403, 409, 200]
    assert await failure.host_of_web() == "h2"
    listed = (await root.get("/compute/v2.1/os-migrations")).json()["migrations"]
    assert [(each["status"], each["dest_compute"]) for each in listed] == [("done", "h2"), ("failed", None)]


async def test_the_console_fences_and_offers_the_backup(failure: Failure) -> None:
    """A member sees the offer on the server's page, and may neither fence nor see the BMC."""
    admin, member = await new_visitor(failure.api, "ops", "root", admin=True), await new_visitor(failure.api)
    bmc = {"name": "h1", "url": "ipmi://h1", "user": "admin", "verify": "system"}
    await admin.do("/hosts/bmc", **bmc, password="s3cret", after="0")
    await admin.do("/hosts/bmc", **bmc, password="", after="2")
    await failure.silence()
    for path in ("/hosts/bmc", "/hosts/fence"):
        assert (await member.post(path, name="h1")).status_code == 403
    assert "Its servers may still run" in (await admin.get("/hosts/show", name="h1")).text
    await admin.do("/hosts/fence", name="h1")
    assert await failure.host_of_web() == "h2"
    pages = [
        await admin.get("/hosts"),
        await admin.get("/hosts/show", name="h1"),
        await member.get("/servers/show", name="db"),
    ]
    for page in pages:
        assert "backup restore nightly --new-server db-restored" in html.unescape(page.text)
        assert "/backups/new-server?name=nightly" in page.text
