"""`ringstead alarm` and the console's pages."""

import shlex

import pytest
import trio

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.compute.alarms import alarm
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.networks.balancers.wanted import NewListener, NewPool, Vip
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.requests.alarms import ShowAlarm
from scheduler.requests.balancers import CreateBalancer
from scheduler.requests.networks import CreateNetwork
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.scheduler.alarms.conftest import ALLOWED, HOOK
from tests.support.balancers import allow_balancers
from tests.support.command_line import call

pytestmark = pytest.mark.slow


@pytest.fixture
async def api(tmp_path):
    async with served_api(tmp_path) as served:
        served.cloud.controller.self_service = ALLOWED
        await served.cloud.create("web")
        yield served


async def test_the_command(api, nursery, memory_path, monkeypatch):
    """Options change only what they name, and each mistake gets one line."""
    allow_balancers(monkeypatch)
    await api.cloud.do(CreateNetwork("lan", "demo", NewNetwork(vlan=1), NewSubnet("10.1.0.0/24")))
    await api.cloud.ask(CreateBalancer("shop", "demo", Vip("lan"), (NewListener(80, "HTTP", NewPool()),)))
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "control")
    await nursery.start(serve_control, memory_path / "control", control_operations(api.cloud.service))
    for line, words in (
        (f"create busy --server web --above 80 --mail a@example.test --url {HOOK}", "of web above 80 % for 5 min"),
        ("set busy --group shop --for 2h --mail b@example.test", "cpu_util of group shop above 80 % for 2 h"),
        ("show busy", f"{HOOK}, mailto:b@example.test\n"),
        ("set busy --below 5 --disable --no-actions", "below 5 % for 2 h; it is disabled; it has no action"),
        ("history busy", "threshold = 5.0"),
        ("create off --event '*.update' --server web --where state=stopped", "state = stopped and instance_id = web"),
        ("set off --where state= --name changed", "changed: event *.update with instance_id = web"),
        ("create down --load-balancer shop", "a member of shop"),
        ("list", "insufficient data"),
        ("create x --above 1", "name what to watch"),
        ("create x --server web", "name a limit"),
        ("create x --server web --above nan", "not a number"),
        ("create x --server web --above 1 --for 10s", "multiple of 30 seconds"),
        ("create x --event '*' --for 5m", "either --event or --for"),
        ("create x --event reboot", "no event matches"),
        ("create busy --event '*'", "there is an alarm 'busy' already"),
        ("set busy", "name what to change"),
        ("delete busy", "alarm busy is deleted"),
    ):
        answer = await trio.to_thread.run_sync(call, alarm, [*shlex.split(line), "--project", "demo"])
        assert words in answer.out + answer.error, line


async def test_the_pages(api):
    """Saving a form as it is changes nothing, and a page shows no secret."""
    alice = await new_visitor(api)
    for label in ("Create alarm", "Watch events"):
        done = await alice.press("/alarms", label, new_name=label, alarm_actions=f"a@example.test\r\n{HOOK}")
        page, before = done["go"].removeprefix("/console"), await api.cloud.ask(ShowAlarm(label))
        await alice.press(page, "Edit")
        assert await api.cloud.ask(ShowAlarm(label)) == before
        await alice.press(page, "Edit", severity="critical")
        await alice.press(page, "Disable")
        text = await alice.read(page)
        assert all(each in text for each in (before.condition, "mailto:a@example.test", "enabled = false", "critical"))
        assert "top-secret" not in text
        await alice.press(page, "Delete")
    assert "No alarms" in await alice.read("/alarms")
