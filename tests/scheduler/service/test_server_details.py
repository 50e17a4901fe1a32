"""Lists of servers are read a table at a time, and must say what is shown of each one."""

from dataclasses import replace

import pytest

from scheduler.first_boot.servers import FirstBoot
from scheduler.requests.servers import CreateGroup, ListServers
from scheduler.requests.volumes import AttachVolume, CreateVolume
from tests.scheduler.served import served_cloud


@pytest.mark.slow
async def test_a_list_agrees_with_each_server(tmp_path):
    """Place, image, group, host name and volumes are those of the right server."""
    async with served_cloud(tmp_path) as cloud:
        await cloud.ask(CreateGroup("apart", "demo", "anti-affinity"))
        await cloud.create("db", group="apart", first_boot=FirstBoot(hostname="database"))
        await cloud.create("web", zone="z2")
        await cloud.do(CreateVolume("data", "demo", 1 << 23, zone="z1"))
        await cloud.do(AttachVolume("data", "demo", "db"))
        listed = [replace(each, status=None) for each in await cloud.ask(ListServers())]
        assert listed == [replace(await cloud.server(name), status=None) for name in ("db", "web")]
        assert [(each.zone, each.group, len(each.volumes)) for each in listed] == [
            ("r1z1", "apart", 1),
            ("r1z2", "", 0),
        ]
        assert listed[0].hostname == "database"
