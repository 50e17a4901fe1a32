"""Disks on the ring in each front end: pages, commands, metrics, and the verdicts of `status` and `node may-stop`."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from proxy.monitoring.health.verdict import HealthVerdict, Level
from ringstead.commands.cloud.compute.servers import server
from ringstead.commands.cloud.volume.volumes import volume
from ringstead.node.maintenance import Permission, with_ring_disks
from ringstead.processes.control import control_path, serve_control
from ringstead.processes.findings import with_findings
from ringstead.processes.host_notes import note_host
from ringstead.processes.ring_disks import (
    controller_news,
    health_of,
    is_host,
    local_news,
    of_objects_only,
    ring_findings,
)
from ringstead.services.controller.control_api import control_operations
from ringstead.services.controller.figures import ring_families
from scheduler.drivers.origins import FetchFacts, Origin
from scheduler.drivers.replication import CopyState, LostRange
from scheduler.libvirt.calls.ring import CONFIG_FILE, FOLDER
from scheduler.pools.safety.ring import RingHealth
from scheduler.requests.storage import ShowRingHealth
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.scheduler.ring_copies import change_disk, ring_cloud, set_copies, silence
from tests.scheduler.spanning import SpanningCloud
from tests.support.command_line import call

WELL = HealthVerdict(Level.WELL, "all data has 3 copies", "", "", 3, 3, None)
OBJECTS = Permission(True, "all data keeps 2 of 3 copies")


@asynccontextmanager
async def at_socket(data: Path) -> AsyncIterator[SpanningCloud]:
    """Commands with this data directory reach it."""
    (data / "run").mkdir()
    async with ring_cloud() as cloud, trio.open_nursery() as nursery:
        await nursery.start(serve_control, control_path(data / "run", "controller"), control_operations(cloud.service))
        yield cloud
        nursery.cancel_scope.cancel()


def status(health: RingHealth | None) -> HealthVerdict:
    findings = ring_findings(health)
    return with_findings(of_objects_only(WELL, findings), findings)[0]


async def test_commands_say_where_the_copies_are(tmp_path: Path) -> None:
    """In lists, in `show` and in JSON."""
    async with at_socket(tmp_path) as cloud:

        async def run(command, words: str) -> str:
            return (await trio.to_thread.run_sync(call, command, [*words.split(), "--data", str(tmp_path)])).out

        assert "yes (h1, h2, h3)" in await run(server, "list")
        assert "no (local)" in await run(volume, "list")
        assert "yes (3 copies)" in await run(volume, "storage list")
        await set_copies(cloud, "h3", CopyState.BEHIND, progress=0.999)
        shown = await run(server, "show web")
        assert "no (only 2 of 3 copies are current)" in shown
        assert "behind 99% on h3 (z3, h3-local)" in shown
        assert re.search("last scrub +never", shown)
        await change_disk(cloud, "data", scrubbed_s=86400.0)
        assert re.search("last scrub +1970-01-02 00:00:00 UTC", await run(volume, "show data"))
        found = json.loads(await run(volume, "show data --json"))["safety"]
        assert (found["state"], found["survives_host"], len(found["copies"])) == ("degraded", False, 3)


async def test_status_and_may_stop_count_ring_disks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """From what the controller says at its socket; a host that only knows of the ring does not outweigh it."""
    monkeypatch.setattr("ringstead.processes.ring_disks.ASK_S_MAX", 60.0)  # a busy machine is not a silent controller
    async with at_socket(tmp_path) as cloud:

        async def health() -> RingHealth | None:
            return health_of([{}, await trio.to_thread.run_sync(controller_news, tmp_path / "run"), None])

        assert status(await health()) == WELL
        answer = with_ring_disks(OBJECTS, "10.0.0.1", await health())
        assert answer.may_stop
        assert answer.reason.endswith("keep 2 of 3 copies; server web pauses until this node's disk service is back")
        assert with_ring_disks(OBJECTS, "10.0.0.9", await health()) == OBJECTS
        news = [await trio.to_thread.run_sync(controller_news, tmp_path / "run")]
        assert (is_host("10.0.0.1", news), is_host("10.0.0.9", news), is_host("10.0.0.1", [])) == (True, False, False)
        await set_copies(cloud, "h3", CopyState.AWAY)
        assert status(await health()).level == Level.FEWER_COPIES
        assert "all data" not in repr(status(await health()))
        assert not with_ring_disks(OBJECTS, "10.0.0.1", await health()).may_stop
        await set_copies(cloud, "h2", CopyState.FAILED)
        assert status(await health()).level == Level.FAILING
        _, disks, failed, *_ = ring_families(await health(), "c")
        assert ({"state": "stalled", "controller": "c"}, 2.0) in disks.samples
        assert {labels["host"]: count for labels, count in failed.samples} == {"h1": 0, "h2": 2, "h3": 0}


def test_without_a_controller_a_hosts_folder_tells_that_disks_are_unknown(tmp_path: Path) -> None:
    """A cluster without the ring keeps its verdict."""
    folder = tmp_path / "elsewhere"
    (folder / FOLDER).mkdir(parents=True)
    note_host(tmp_path, "ring-disks", folder)
    assert health_of(local_news(tmp_path, tmp_path)) is None
    (folder / FOLDER / CONFIG_FILE).touch()
    health = health_of(local_news(tmp_path, tmp_path))
    assert status(health).text.startswith("the state of the ring disks is unknown")
    assert not with_ring_disks(OBJECTS, "10.0.0.1", health).may_stop


@pytest.mark.slow
async def test_pages_show_copies_and_members_see_no_hosts(tmp_path: Path) -> None:
    """The overview does not call all data safe, for either of them."""
    async with served_api(tmp_path, make_cloud=ring_cloud) as api:
        await set_copies(api.cloud, "h3", CopyState.BEHIND, progress=0.4)
        member, admin = await new_visitor(api), await new_visitor(api, "demo", "root", admin=True)
        web, data = (await api.cloud.server("web")).record.id, (await api.cloud.volume("data")).record.id
        for address, words in {
            "/": "Some disks have fewer copies than they should",
            "/servers": "no: degraded",
            "/volumes": "no: local",
            f"/servers/show?name={web}": "repairing, 40%",
            f"/volumes/show?name={data}": "only 2 of 3 copies are current",
        }.items():
            for visitor in (member, admin):
                page = await visitor.read(address)
                assert words in page
                assert (" h2" in page) == (visitor is admin), address
        assert "Some ring disks may stop" in await admin.read("/topology?zone=r1z1&lose=1")
        await silence(api.cloud, "h1", "h2", "h3")
        assert "too few hosts answer" in await member.read(f"/volumes/show?name={data}")


@pytest.mark.slow
async def test_pages_show_lost_sectors_and_only_administrators_see_the_drive(tmp_path: Path) -> None:
    """The overview has the command that repairs the disk."""
    async with served_api(tmp_path, make_cloud=ring_cloud) as api:
        now_s = api.cloud.controller.tools.now_s()
        await set_copies(api.cloud, "h2", CopyState.CURRENT, bad_block_count=3, bad_block_s=now_s)
        await change_disk(api.cloud, "data", lost=(LostRange(8192, 4096),), has_checksums=True)
        member, admin = await new_visitor(api), await new_visitor(api, "demo", "root", admin=True)
        data = (await api.cloud.volume("data")).record.id
        for visitor in (member, admin):
            page, overview = await visitor.read(f"/volumes/show?name={data}"), await visitor.read("/")
            assert "Lost: 4 KiB at offset 8192" in page
            assert "Some disks are damaged" in overview
            for words, text in (("3 bad blocks", page), ("6 bad blocks", overview), ("volume ring repair", overview)):
                assert (words in text) == (visitor is admin), words


@pytest.mark.slow
async def test_pages_show_how_far_a_disk_has_fetched_its_backup(tmp_path: Path) -> None:
    """Only administrators learn why it waits, since that may name a host."""
    async with served_api(tmp_path, make_cloud=ring_cloud) as api:
        origin = Origin("backup", "source/b1/0", 4 << 20, "backup night")
        await change_disk(api.cloud, "data", fetch=FetchFacts(origin, 1 << 20, 3 << 20, problem="no store on h2"))
        member, admin = await new_visitor(api), await new_visitor(api, "demo", "root", admin=True)
        data = (await api.cloud.volume("data")).record.id
        for visitor in (member, admin):
            page = await visitor.read(f"/volumes/show?name={data}")
            assert "25% of backup night" in page
            assert ("no store on h2" in page) == (visitor is admin)
            assert "yes: fetching" in await visitor.read("/volumes")
        assert "all data has" not in status(await api.cloud.ask(ShowRingHealth())).text
