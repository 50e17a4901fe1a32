"""The command line, the OpenStack API, the EC2 API and the console make the same server of the same request."""

from __future__ import annotations

import json
import shlex
from contextlib import nullcontext
from dataclasses import asdict

import pytest
import trio
from click.testing import CliRunner
from structlog.testing import capture_logs

from proxy.identity.projects import Projects
from ringstead.cli import cli
from ringstead.commands import access
from ringstead.commands.cloud.client import Controller
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.network.networks import PortRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord
from scheduler.requests.images import CreateFlavor
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_ec2 import ec2_of

pytestmark = pytest.mark.slow

OWN = (
    "id",
    "name",
    "disk_id",
    "vm_uuid",
    "host_id",
    "creator",
    "created_s",
    "updated_s",
    "revision",
    "reservation_id",
    "server_id",
    "mac",
)
"""What differs between any two servers or ports."""


@pytest.fixture
async def api(tmp_path, memory_path, monkeypatch):
    """With the controller's socket, where commands find it."""
    async with served_api(tmp_path) as served, trio.open_nursery() as nursery:
        await nursery.start(serve_control, memory_path / "controller", control_operations(served.cloud.service))
        monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "controller")
        yield served
        nursery.cancel_scope.cancel()


async def ringstead(line: str) -> str:
    """What a command prints; it has succeeded."""
    with capture_logs():  # the controller logs to the same standard output
        result = await trio.to_thread.run_sync(CliRunner().invoke, cli, shlex.split(line))
    assert result.exit_code == 0, (result.output, result.exception)
    return result.stdout


async def records(api, kind):
    """Once no task is open."""
    await api.cloud.idle()
    return await api.cloud.controller.read(lambda connection: store.all_of(connection, kind))


async def test_four_front_ends_make_equal_records(api):
    """With the project's only network named, and for the three that members use also without naming it."""
    line = "network create lan --vlan 7 --subnet 10.7.0.0/24 --protection security-groups --project demo --wait --json"
    lan = json.loads(await ringstead(line))["network"]["id"]
    nova, ec2, console = await api.user(), await ec2_of(api, name="bob"), await new_visitor(api, name="carol")
    [subnet] = (await ec2("DescribeSubnets"))["Subnets"]

    await ringstead("server create cli --flavor small --image debian --zone z1 --network lan --project demo")
    for named in (True, False):
        wanted = {"name": f"nova{named}", "flavorRef": "small", "imageRef": "debian", "availability_zone": "z1"}
        wanted |= {"networks": [{"uuid": lan}]} if named else {}
        assert (await nova.post("/compute/v2.1/servers", json={"server": wanted})).status_code == 202
        await ec2.launch(Placement={"AvailabilityZone": "z1"}, **({"SubnetId": subnet["SubnetId"]} if named else {}))
        form = {"flavor": "small", "image": "debian", "zone": "r1z1", "network": lan if named else ""}
        await console.do("/servers/create", new_name=f"console{named}", **form)

    for kind in (ServerRecord, PortRecord):
        first, *others = ({k: v for k, v in asdict(each).items() if k not in OWN} for each in await records(api, kind))
        assert others == [first] * 6
    [default] = await records(api, SecurityGroupRecord)
    assert (first["network_id"], first["group_ids"], default.name) == (lan, (default.id,), "default")
    assert await records(api, FirstBootRecord) == []

    await ringstead(
        "server create closed --flavor small --image debian --network lan --project demo --no-security-group"
    )
    assert sorted(len(port.group_ids) for port in await records(api, PortRecord)) == [0, *[1] * 7]


async def test_a_template_is_offered_by_command_and_chosen_in_the_console(api):
    """The form has only what the project may use."""
    console, name = await new_visitor(api), "Other install media"

    async def in_form() -> bool:
        return name in (await console.get("/servers/create")).text

    assert await in_form()
    assert await ringstead(f"template set '{name}' --private") == f"template {name} is usable by administrators\n"
    assert not await in_form()
    refused = await console.post("/servers/create", new_name="web", flavor="small", template=name)
    assert "an administrator offers one" in refused.text
    await ringstead(f"template set '{name}' --add-project demo")
    assert await in_form()
    await console.do("/servers/create", new_name="web", flavor="small", template=name)
    shown = {"name": name, "visibility": "private", "projects": ["demo"], "pools": ["p1", "p2"]}
    assert shown in json.loads(await ringstead("template list --json"))
    assert name not in await ringstead("template list --project other")


async def test_the_list_of_flavors_marks_private_ones(api):
    """The operator sees all flavors, and must know which ones members don't."""
    await api.cloud.ask(CreateFlavor("own", 256, 1, 0, private=True))
    assert [line.split()[0] for line in (await ringstead("flavor list")).splitlines() if "private" in line] == ["own"]


async def test_servers_are_listed_by_their_projects_new_name(api, monkeypatch, tmp_path):
    """Without the object store, which has the names, the list is empty and the command still succeeds."""
    await api.user(name="owner")
    await api.cloud.create("web")
    await Projects(api.backend.identity).rename("demo", "shop")
    assert await ringstead(f"server list --project shop --json --data {tmp_path}") == "[]\n"
    monkeypatch.setattr(access, "cluster_settings", lambda *_: None)
    monkeypatch.setattr(access, "open_store", lambda _: nullcontext(api.backend.store))
    monkeypatch.setattr(access, "run_command", trio.from_thread.run)
    assert "web" in await ringstead("server list --project shop")
    assert await ringstead("server list --project other --json") == "[]\n"
