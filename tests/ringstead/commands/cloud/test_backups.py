"""Backups, the console, volumes and adoption through the command line, on real processes."""

from __future__ import annotations

import asyncio
import json
import random
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from typing import Any

import asyncvnc
import pytest
import requests

from ringstead.cli import cli
from ringstead.commands.cloud.client import Controller
from tests.support.cluster import TestCluster
from tests.support.command_line import call
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

IMAGE = random.Random(1).randbytes(3_000_000)


class Operator:
    """Runs commands in this process."""

    def __init__(self, cluster: TestCluster) -> None:
        self.cluster = cluster

    def says(self, line: str, code: int = 0) -> str:
        """What a command prints."""
        answer = call(cli, [*line.split(), "--data", str(self.cluster.data)])
        assert answer.code == code, f"{line}: {answer}{self.cluster.logs()}"
        return answer.out + (answer.error if code else "")

    def json(self, line: str) -> Any:
        """What it answers to programs."""
        return json.loads(self.says(f"{line} --json"))

    def simulator(self, method: str, path: str, /, **body: Any) -> Any:
        """Ask its control interface."""
        port = tomllib.loads((self.cluster.data / "cluster.toml").read_text())["xen_port"]
        return requests.request(method, f"http://127.0.0.1:{port}/_sim/{path}", json=body or None, timeout=20).json()

    def killed_at(self, method: str, line: str) -> None:
        """Run a command whose controller gets kill -9 in the middle of that call to the pool; wait for its end."""
        self.simulator("POST", "faults", method=method, hang=True, count=1, pool="pool1")
        task = self.json(line)["task"]
        controller = Controller(self.cluster.data, None)
        while method in json.dumps(self.simulator("GET", "faults")):
            assert controller.ask("task.wait", task=task, within_s=0.2)["task"]["state"] == "open"
        self.cluster.kill("controller")
        self.cluster.wait_ready()
        assert self.json(f"task wait {task}")["state"] == "done"


@pytest.fixture
def operator(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    """A cluster with the server `web` in zone z1."""
    folder = tmp_path_factory.mktemp("backups")
    cluster = TestCluster(folder / "data", "--devices-per-zone", "1", "--workers", "1", xen=True).start()
    try:
        cluster.wait_ready()
        made = Operator(cluster)
        (folder / "disk.raw").write_bytes(IMAGE)
        made.says(f"image create debian {folder}/disk.raw")
        while len(made.json("host list")) < 9:
            made.says("reconcile")
        made.simulator("POST", "settings", latency=0)
        made.says("server create web --flavor tiny --image debian --zone z1 --wait")
        yield made
    finally:
        cluster.stop()


@full_size_only
def test_backup_and_restore_survive_a_killed_controller(operator: Operator) -> None:
    """Killed during the export, and between deleting the old disk and attaching the new one."""
    assert "no verified backup" in operator.says("backup status --max-age 1d", 1)
    operator.killed_at("http.export_raw_vdi", "backup create web --name night --lock 1d")
    operator.killed_at("VBD.create", "backup restore night --into-server web")
    assert operator.json("server show web")["state"] == "active"
    again = operator.json("backup create web --full --wait")["backup"]
    assert (again["read_bytes"], again["stored_bytes"]) == (4 << 20, 0)
    assert again["name"] in operator.says("backup status --max-age 1d")
    assert "deleted" in operator.says(f"backup delete {again['name']} --wait")
    assert "active" in operator.says("backup restore night --new-server twin --zone z2 --wait")
    assert "covers twin" in operator.says("backup schedule create often --server twin --every 6H --at 2:30")
    assert "paused" in operator.says("backup schedule set often --pause")
    assert "7 last" in operator.says("backup schedule list")
    assert "server web" in operator.says("backup list web")
    assert "root (1G)" in operator.says("backup show night")
    for line, code, reason in (
        ("delete night", 1, "locked until"),
        ("create", 2, "name one of the two"),
        ("create web --lock 1M", 2, "not a duration"),
        ("restore night", 2, "give one of"),
        ("restore night --new-server web", 1, "already"),
        ("restore night --into-server web --zone z2", 2, "cannot be combined with"),
        ("restore night --new-volume one --disk nothing", 2, "it has root"),
        ("schedule create empty", 2, "at least one"),
    ):
        assert reason in operator.says(f"backup {line}", code)
    assert operator.json("reconcile")["differences"] == []


def test_a_backup_is_made_and_restored(operator: Operator) -> None:
    """The shortest way through the commands."""
    operator.says("volume create small --image debian --wait")
    assert "available" in operator.says("backup create --volume small --name first --wait")
    assert "available" in operator.says("backup restore first --into-volume small --wait")
    assert "first" in operator.says("backup status")


@pytest.mark.filterwarnings("ignore:::asyncvnc")
def test_a_vnc_client_types_into_the_guest(operator: Operator) -> None:
    """Through the local port, with its password only."""

    async def visit(port: int, password: str) -> tuple[int, ...]:
        async with asyncvnc.connect("127.0.0.1", port, password=password) as client:
            client.keyboard.write("hello")
            return (await client.screenshot()).shape

    assert "/console?uuid=" in operator.says("server console web")
    assert operator.says("server console web --url").startswith("ws://127.0.0.1:")
    words = ["server", "console", "web", "--port", "0", "--json", "--data", str(operator.cluster.data)]
    with subprocess.Popen([sys.executable, "-m", "ringstead", *words], stdout=subprocess.PIPE) as command:
        try:
            found = json.loads(command.stdout.readline())
            with pytest.raises(PermissionError):
                asyncio.run(visit(found["port"], "guessed"))
            assert asyncio.run(visit(found["port"], found["password"])) == (192, 320, 4)
            assert "hello" in json.dumps(operator.simulator("GET", "vms/web/screen"))
        finally:
            command.terminate()


@full_size_only
def test_volumes_and_adoption(operator: Operator) -> None:
    """A volume gets a type and moves to another pool; a disowned server is adopted again."""
    sr = next(each for each in operator.json("volume storage") if each["pool"] == "pool2")
    assert "(pool2)" in operator.says(f"volume type create fast --sr {sr['id'][:8]}")
    assert "fast" in operator.says("volume type list")
    operator.says("volume create system --image debian --zone z1 --wait")
    operator.killed_at("VDI.destroy", "volume move system --type fast")
    assert operator.json("volume show system")["sr_id"] == sr["id"]
    assert operator.json("server create booted --flavor tiny --boot-volume system --wait")["server"]["pool"] == "pool2"
    assert "disowned" in operator.says("server disown web --wait")
    assert "server web: active" in operator.says("server adopt pool1 web")
    assert operator.json("reconcile")["differences"] == []
