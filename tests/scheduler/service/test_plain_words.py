"""Tasks and refusals use names and plain words."""

from __future__ import annotations

from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import ServiceError
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.records import store
from scheduler.records.types import TaskRecord
from scheduler.requests import hosts, images, servers, volumes
from scheduler.requests.tasks import ListTasks
from scheduler.service.host_names import IDS
from scheduler.tasks.task_names import task_text
from tests.scheduler.served import served_cloud

pytestmark = pytest.mark.slow


async def test_tasks_name_their_subjects(tmp_path: Path) -> None:
    """Also a deleted one, and that of a task which an earlier version has stored without a name."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.create("web")
        host = (await cloud.server("web")).host
        await cloud.do(servers.SwitchServer("web", "demo", PowerAction.CUT))
        await cloud.do(servers.DeleteServer("web", "demo"))
        old = await cloud.do(volumes.CreateVolume("data", "demo", 2 << 20))
        await cloud.controller.tools.database.transact(lambda c: store.change(c, TaskRecord, old.id, data={}))
        await cloud.do(hosts.EvacuateHost(host))
        await cloud.do(hosts.DrainZone("z2"))
        assert [f"{task_text(task)} {task.data.subject_name}" for task in await cloud.ask(ListTasks(ended=True))] == [
            "create server web",
            "force off server web",
            "delete server web",
            "create volume data",
            f"evacuate host {host}",
            "drain zone z2",
        ]


async def test_refusals_have_a_name_and_a_remedy_but_no_host(tmp_path: Path) -> None:
    """The explanation for operators has names in place of ids too."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.ask(images.CreateFlavor("huge", 1 << 20, 1, 8 << 20))
        await cloud.ask(servers.CreateGroup("apart", "demo"))
        for name in ("one", "two"):
            await cloud.create(name, group="apart")
        third = NewServer("web", "demo", "small", "debian", zone="z1", group="apart")
        large = NewServer("web", "demo", "small", "debian", disk_bytes=2000 << 30)
        names = [host.name for host in await cloud.ask(hosts.ListHosts())]
        for request, words in (
            (servers.CreateServer(NewServer("web", "demo", "huge", "debian")), "take server web .*memory; choose a"),
            (servers.CreateServer(third), "take server web .*group rules hosts out; .*another zone"),
            (servers.CreateServer(large), "take server web .*storage lacks room; ask for less"),
            (volumes.CreateVolume("data", "demo", 2000 << 30), "take volume data .*storage lacks room; ask for less"),
        ):
            with pytest.raises(ServiceError, match=words) as refusal:
                await cloud.ask(request)
            assert not IDS.search(str(refusal.value))
            assert not any(name in str(refusal.value) for name in names)
        for wanted, words in (
            (third, "server one of anti-affinity group apart is on it"),
            (large, "disk of web needs"),
        ):
            assert words in " ".join(one.reason for one in (await cloud.ask(servers.ExplainPlacement(wanted))).verdicts)
