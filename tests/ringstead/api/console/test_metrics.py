"""Measured load from the simulator to each front end: pages, Nova's diagnostics and `/metrics`."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from shutil import which

import pytest
import trio
from prometheus_client.parser import text_string_to_metric_families

from proxy.monitoring.metrics import node_page, servers_page
from ringstead.api.console.cluster.charts import chart
from ringstead.services.controller.figures import leave_cloud_figures
from scheduler.drivers.hypervisor import PowerAction
from scheduler.requests.servers import SwitchServer
from scheduler.requests.stats import ListServerStats, ListStorageUsage
from scheduler.requests.volumes import AttachVolume, CreateVolume
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import ServedApi, served_api
from tests.scheduler.served import served_cloud


def test_a_gap_breaks_the_line_and_zero_does_not() -> None:
    """The axis reaches the scale, and the text for screen readers has average and peak."""
    drawn = chart("CPU", range(5), {"Used": [1, None, 0, 2, None]}, "{:g}".format, "", scale=4).values
    (line,) = drawn["lines"]
    assert [points for points, _ in line.pieces] == ["0.0,75.0 0.0,75.0", "50.0,100.0 50.0,100.0 75.0,50.0"]
    assert (drawn["ticks"], line.summary) == (["4", "2", "0"], "Used: average 1, peak 2.")


async def measured_server(cloud):
    await cloud.create("web")
    await cloud.controller.refresher.poll()
    await cloud.controller.monitor.sample_all()
    return await cloud.server("web")


@pytest.mark.slow
async def test_each_role_sees_its_own_graphs(tmp_path: Path) -> None:
    """A member sees the project's server and no host; an administrator also hosts and storage."""
    async with served_api(tmp_path) as api:
        server = await measured_server(api.cloud)
        await api.cloud.do(CreateVolume("data", "demo", 1 << 20))
        key, host = {"name": server.record.id}, {"name": server.record.host_id}
        member, stranger = await new_visitor(api), await new_visitor(api, "other", "bob")
        assert re.search(r"web active .*\d+% of 1 \d+% of 256 MiB", await member.read("/servers"))
        for period in ("hour", "day", "week", "month", "year"):
            page = (await member.get("/servers/metrics", **key, period=period)).text
            assert re.search(r"CPU since .+ ago\. Used: average \d+%", page)
            assert re.search(r"Written: average [\d.]+ \w+/s", page)
            assert server.host not in page
        assert (await member.get("/servers/metrics", **key, period="decade")).status_code == 400
        assert (await stranger.get("/servers/metrics", **key)).status_code == 404
        assert (await stranger.get("/servers/metrics", **key, project="demo")).status_code == 403
        for path in ("/hosts/show", "/storage", "/storage/show"):
            assert (await member.get(path, **host)).status_code == 403
        admin = await new_visitor(api, "ops", "root", admin=True)
        page = (await admin.get("/hosts/show", **host)).text
        assert all(word in page for word in ("XenServer", ">web<", "Received: average", "/storage/show"))
        pages = [
            (await admin.get("/storage/show", name=each.storage.id)).text
            for each in await api.cloud.ask(ListStorageUsage())
        ]
        assert sum(">data<" in page for page in pages) == 1
        assert server.host in (await admin.get("/storage")).text
        for path in ("/hosts/show", "/storage/show"):
            assert (await admin.get(path, name="nothing")).status_code == 404
        await check_diagnostics(api, server.record.id)


@pytest.mark.slow
async def test_an_attached_volume_has_graphs_with_clock_times(tmp_path: Path) -> None:
    """Another project sees none."""
    async with served_api(tmp_path) as api:
        await api.cloud.create("web")
        await api.cloud.do(CreateVolume("data", "demo", 1 << 20, near="web"))
        await api.cloud.do(AttachVolume("data", "demo", "web"))
        await api.cloud.controller.refresher.poll()
        await api.cloud.controller.monitor.sample_all()
        member, stranger = await new_visitor(api), await new_visitor(api, "other", "bob")
        page = (await member.get("/volumes/metrics", name="data")).text
        assert "Written: average" in page
        assert len(re.findall(r">\d\d:(?:00|15|30|45)</text>", page)) == 4
        assert (await stranger.get("/volumes/metrics", name="data")).status_code == 404


async def check_diagnostics(api: ServedApi, server_id: str) -> None:
    client, path = await api.user("demo", "carol"), f"/compute/v2.1/servers/{server_id}/diagnostics"
    new = (await client.get(path, headers={"OpenStack-API-Version": "compute 2.48"})).json()
    assert (new["state"], new["num_cpus"], new["memory_details"]["maximum"]) == ("running", 1, 256)
    assert new["cpu_details"][0]["time"] == (await client.get(path)).json()["cpu_time"] > 0
    await api.cloud.do(SwitchServer("web", "demo", PowerAction.CUT))
    assert (await client.get(path)).status_code == 409


@pytest.mark.medium
async def test_series_of_servers_are_left_apart_from_the_others(tmp_path: Path) -> None:
    """They have the measured totals, pass Prometheus's own check, and go with the controller."""
    folder = tmp_path / "run"
    folder.mkdir()
    async with served_cloud(tmp_path) as cloud, trio.open_nursery() as nursery:
        server = await measured_server(cloud)
        nursery.start_soon(leave_cloud_figures, cloud.service, folder, "one")
        with trio.fail_after(60):
            while not (private := await servers_page(folder)):
                await trio.sleep(0.01)
        public = await node_page(folder)
        (stats,) = await cloud.ask(ListServerStats())
        nursery.cancel_scope.cancel()
    assert b"demo" not in public
    samples = [
        each for family in text_string_to_metric_families((public + private).decode()) for each in family.samples
    ]
    (cpu,) = [each for each in samples if each.name == "ringstead_server_cpu_seconds_total"]
    assert cpu.value == pytest.approx(stats.totals.cpu_s, abs=0.001)
    assert cpu.labels == {
        "server": "web",
        "server_id": stats.id,
        "project": "demo",
        "host": server.host,
        "controller": "one",
    }
    assert [each.value for each in samples if each.name == "ringstead_host_up"] == [1] * 4
    assert sum(each.value for each in samples if each.name == "ringstead_storage_promised_bytes") >= 8 << 20
    assert not list(folder.iterdir())
    if which("promtool"):
        await trio.run_process(["promtool", "check", "metrics"], stdin=public + private, stdout=subprocess.DEVNULL)
