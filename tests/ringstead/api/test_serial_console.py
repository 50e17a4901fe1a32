"""The serial console and its log through each front end. A port that echoes stands in for a guest."""

from __future__ import annotations

import json
import os
import sys
import termios
from functools import partial

import pytest
import trio
from click.testing import CliRunner
from structlog.testing import capture_logs
from trio.testing import memory_stream_pair
from trio_websocket import open_websocket_url

from ringstead.cli import cli
from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.compute.serial_terminal import ESCAPE, attach
from ringstead.errors import RingsteadError
from ringstead.processes.control import serve_control
from ringstead.services.controller.console_proxy import ConsoleProxy
from ringstead.services.controller.control_api import console_operations
from scheduler.service.compute.guest_text import RESET
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import served_api
from tests.ringstead.api.test_ec2 import ec2_of
from tests.ringstead.api.test_front_ends import ringstead

pytestmark = pytest.mark.slow

SHOWN = "booting\n<script>x</script>\nlogin: "
VERSION = {"OpenStack-API-Version": "compute 2.79"}


class EchoPorts:
    """`SerialVerbs` of a guest that tries to set the clipboard."""

    def __init__(self, nursery):
        self._nursery = nursery

    async def log(self, server_id):
        return b"\x1b[32mbooting\x1b[m\r\n\x1b]52;c;eA==\x07<script>x</script>\r\nlogin: "

    async def connect(self, server_id):
        ours, guest = memory_stream_pair()
        self._nursery.start_soon(self._echo, guest)
        return ours

    async def _echo(self, guest):
        async for data in guest:
            await guest.send_all(b"\x1b]52;c;eA==\x07got " + data.hex().encode() + b".")


@pytest.fixture
async def api(tmp_path, memory_path, monkeypatch):
    """With the server `web` on a pool with serial ports, and `old` on one without."""
    async with served_api(tmp_path) as served, trio.open_nursery() as nursery:
        tools = served.cloud.service.tools
        url = await nursery.start(ConsoleProxy(tools).run, "127.0.0.1", 0)
        operations = console_operations(served.cloud.service, url, url)
        await nursery.start(serve_control, memory_path / "controller", operations)
        monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "controller")
        tools.pools.hypervisor("p1").serial_ports = EchoPorts(nursery)
        await served.cloud.create("web")
        await served.cloud.create("old", zone="z2")
        yield served
        nursery.cancel_scope.cancel()


async def path_of(api, name):
    return f"/compute/v2.1/servers/{(await api.cloud.server(name)).record.id}"


async def test_each_front_end_shows_the_log_as_text(api):
    """Other projects do not get it, and a pool without logs says so."""
    assert await ringstead("server log web --project demo") == SHOWN + "\n"
    assert json.loads(await ringstead("server log web -n 1 --project demo --json")) == {"log": "login: "}
    with capture_logs():
        refused = await trio.to_thread.run_sync(CliRunner().invoke, cli, ["server", "log", "old", "--project", "demo"])
    assert "offers no console log" in refused.output + str(refused.exception)

    nova, web = await api.user(), await path_of(api, "web") + "/action"
    for length, output in ((None, SHOWN), (-1, SHOWN), (9, SHOWN), ("1", "login: "), (0, "")):
        assert (await nova.post(web, json={"os-getConsoleOutput": {"length": length}})).json() == {"output": output}
    for client, path, body, status in (
        (nova, web, {"length": -2}, 400),
        (nova, web, {"length": [1]}, 400),
        (nova, await path_of(api, "old") + "/action", {}, 501),
        (await api.user("other"), web, {}, 404),
    ):
        assert (await client.post(path, json={"os-getConsoleOutput": body})).status_code == status

    ec2 = await ec2_of(api, name="bob")
    [web_id], [old_id] = [
        [each["InstanceId"] for each in await ec2.instances(**{"tag:Name": n})] for n in ("web", "old")
    ]
    assert (await ec2("GetConsoleOutput", InstanceId=web_id, Latest=True))["Output"] == SHOWN
    assert await ec2.refusal("GetConsoleOutput", InstanceId=old_id) == "UnsupportedOperation"

    visitor = await new_visitor(api, name="carol")
    page, other = [await visitor.get("/servers/log", name=name, project="demo") for name in ("web", "old")]
    assert "booting\n&lt;script&gt;x&lt;/script&gt;\nlogin: " in page.text
    assert "offers no console log" in other.text


async def test_nova_hands_out_a_websocket_to_the_port(api):
    """The token says which console opens, whatever the path; a pool without serial ports answers 501."""
    nova, wanted = await api.user(), {"remote_console": {"protocol": "serial", "type": "serial"}}
    ask = partial(nova.post, json=wanted, headers=VERSION)
    assert (await ask(await path_of(api, "old") + "/remote-consoles")).status_code == 501
    web = await path_of(api, "web")
    first = (await ask(f"{web}/remote-consoles")).json()["remote_console"]["url"]
    second = (await nova.post(f"{web}/action", json={"os-getSerialConsole": {"type": "serial"}})).json()["console"][
        "url"
    ]
    for url in (first, second.replace("/console/serial", "/console/vnc")):
        async with open_websocket_url(url, subprotocols=["binary"]) as console:
            await console.send_message(b"a")
            assert (await console.get_message()).endswith(b"got 61.")


async def test_the_terminal_is_raw_until_the_escape_key(api, monkeypatch):
    """Ctrl-C goes to the guest, its clipboard sequence does not come back, and the terminal is left as it was."""
    url = (await ringstead("server console web --serial --url --project demo")).strip()
    user, terminal = os.openpty()
    before, results = termios.tcgetattr(terminal), []

    async def session(task_status):
        results.append(await attach(url, task_status.started))

    async def read_until(end):
        seen = b""
        while not seen.endswith(end):
            seen += await keyboard.receive_some()
        return seen

    with open(terminal, "w") as file, monkeypatch.context() as patched:
        patched.setattr(sys, "stdin", file)
        patched.setattr(sys, "stdout", file)
        async with trio.lowlevel.FdStream(user) as keyboard, trio.open_nursery() as nursery:
            with capture_logs():
                await nursery.start(session)
                await keyboard.send_all(b"\x03")
                assert await read_until(b".") == b"got 03."
                await keyboard.send_all(ESCAPE)
                await read_until(RESET.encode())
                while not results:
                    await trio.sleep(0.01)
            assert (results, termios.tcgetattr(terminal)) == ([True], before)
    with pytest.raises(RingsteadError, match="unknown, used or expired"):
        await attach(url, lambda: None)
