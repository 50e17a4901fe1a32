"""The overview answers for servers, hosts and controllers, and tells members only of their own project."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from proxy.monitoring.health.verdict import Level
from ringstead.api.compute.views import states_of
from ringstead.api.console.cluster import health
from ringstead.api.console.cluster.overview import worst_headline
from ringstead.api.console.frame.view import Notice
from ringstead.processes.control import control_path, serve_control
from ringstead.processes.findings import Finding
from ringstead.services.controller.control_api import control_operations
from scheduler.drivers.hypervisor import PowerAction
from scheduler.drivers.stalls import Stall, StallReason
from scheduler.errors import ServiceError
from scheduler.requests.servers import ListServers, SummarizeServers, SwitchServer
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import ServedApi, served_api
from tests.scheduler.ring_copies import ring_cloud, silence


@pytest.fixture
async def api(memory_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[ServedApi]:
    """With a controller at its socket. Each page waits for a survey of its own."""
    monkeypatch.setattr(health, "FRESH_S", 0.0)
    monkeypatch.setattr(health, "WAIT_S_MAX", 60.0)
    async with served_api(memory_path, make_cloud=ring_cloud) as served, trio.open_nursery() as nursery:
        (run := served.backend.proxy.socket_dir).mkdir()
        await nursery.start(serve_control, control_path(run, "controller"), control_operations(served.cloud.service))
        yield served
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_servers_with_one_copy_and_servers_that_are_down_are_named(api: ServedApi) -> None:
    """A member reads no host's name, and another project no server's."""
    admin, member = await new_visitor(api, "ops", "root", admin=True), await new_visitor(api)
    stranger = await new_visitor(api, "other", "eve")
    page = await admin.read("/")
    for words in ("Hosts up 3 of 3", "Processors", "Memory for servers", "VM storage", "Servers ok 1 running"):
        assert words in page
    await api.cloud.create("lonely", storage="local")
    await api.cloud.poll()
    for visitor in (admin, member):
        page = await visitor.read("/")
        assert "Server lonely has a disk with a single copy" in page
        assert "all data" not in page.lower().replace("all data is on one", "")
    await silence(api.cloud, host := (await api.cloud.server("lonely")).host)
    for visitor in (admin, member):
        page = await visitor.read("/")
        assert "Overview Some servers are down" in page
        assert (f" {host}" in page) == (visitor is admin)
    page = await stranger.read("/")
    assert "A part of the cluster is down" in page
    assert "lonely" not in page


@pytest.mark.slow
async def test_a_paused_server_says_why(api: ServedApi) -> None:
    """In the list, on its page and on the overview. The APIs and commands treat it as paused too."""
    member, web = await new_visitor(api), (await api.cloud.server("web")).record
    stall = Stall(StallReason.STORAGE_FULL, "storage h1-local is full")
    api.cloud.pool.vms[web.vm_uuid] = replace(api.cloud.pool.vms[web.vm_uuid], stall=stall, home=web.host_id)
    await api.cloud.poll()
    await api.cloud.controller.watcher.poll()
    assert "web paused (storage full)" in await member.read("/servers")
    admin = await new_visitor(api, "demo", "root", admin=True)
    assert "Storage h1-local is full." in await admin.read(f"/servers/show?name={web.id}")
    assert "h1" not in await member.read("/servers/show?name=web")
    assert "Some servers are paused Server web is paused." in await member.read("/")
    assert states_of(*await api.cloud.ask(SummarizeServers(id=web.id)))[0] == "PAUSED"
    assert [each.record.id for each in await api.cloud.ask(ListServers(state="paused"))] == [web.id]
    with pytest.raises(ServiceError, match="add --hard"):
        await api.cloud.ask(SwitchServer("web", "demo", PowerAction.SHUT_DOWN))
    assert (await api.cloud.ask(SwitchServer("web", "demo", PowerAction.UNPAUSE))).task_id


@pytest.mark.slow
async def test_leaving_the_zone_is_a_checkbox(api: ServedApi) -> None:
    """Other edits keep it."""
    member = await new_visitor(api)
    for changes, is_allowed in (({"leave_zone": "on"}, True), ({}, False)):
        await member.do("/servers/edit", name="web", **changes)
        await member.press("/servers/show?name=web", "Edit", description="the shop")
        assert (await api.cloud.server("web")).record.may_leave_zone == is_allowed


def test_no_finding_leaves_the_headline_green() -> None:
    """A single copy is yellow and an outage red, and neither hides lost objects."""
    single, down = Finding(Level.WELL, "", "", "single-copy"), Finding(Level.ATTENTION, "", "", "routers-down")
    safe, lost = Notice("All data is safe", "good"), Notice("Some objects are lost", "bad")
    assert worst_headline(safe, [], Level.WELL) == safe
    assert worst_headline(safe, [single], Level.WELL) == Notice("Some servers have a single copy", "warn")
    assert worst_headline(safe, [down, single], Level.WELL) == Notice("Some routers are down", "bad")
    assert worst_headline(lost, [down], Level.FEWER_COPIES) == lost


async def test_a_slow_survey_is_admitted_and_delays_one_page(nursery, autojump_clock, monkeypatch) -> None:
    """Its result is shown while the next one runs, but not for ever."""

    async def slow(*_: object) -> str:
        await trio.sleep(20)
        return "found"

    monkeypatch.setattr(health, "survey_cluster", slow)
    watch = health.HealthWatch(SimpleNamespace(cluster=SimpleNamespace(background=nursery), proxy=None, store=None))
    for pause_s, shown, waited_s in ((0, None, 3), (1, None, 0), (30, "found", 3), (600, None, 3)):
        await trio.sleep(pause_s)
        began_s = trio.current_time()
        watch.begin()
        found, problem = await watch.result()
        assert (found, trio.current_time() - began_s) == (shown, waited_s)
        assert "out of date" in problem
