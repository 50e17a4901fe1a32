"""kill -9 of the controller or an agent at every point of creating, migrating and backing up a server.

A first run without a kill finds the points, and their stages are compared with the task's state machine. A run in which a
stage is refused finds those of the rollback. `tests.support.tripping_controller` does the killing.

After each kill: the task ends, no host has a domain or file too many or too few, every disk has what was
written to it, and no guest has been restarted. A task may fail only because the one host that it may use does not answer.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import pytest

from ringstead.errors import ClusterDown
from ringstead.processes.control import ask, control_path
from scheduler.tasks.task_kinds import all_kinds
from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.tripping_controller import CONTROLLER, Trap, points_file
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(3600), needs_hosts, full_size_only]

ROOT = Path(__file__).parents[2]
_marks = itertools.count(1)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuestCluster]:
    with GuestCluster(tmp_path_factory.mktemp("kills") / "data") as made:
        Operator(made).add_idle_image()
        made.kill(CONTROLLER, hold=True, with_signal="SIGTERM")
        Trap().set(made.data)
        command = [sys.executable, "-m", "tests.support.tripping_controller", made.data]
        with (
            (made.data / "logs/tripping.log").open("w") as log,
            subprocess.Popen(command, cwd=ROOT, stdout=log, stderr=log, process_group=0) as controller,
        ):
            try:
                until(lambda: controller_answers(made), made.logs)
                yield made
            finally:
                os.killpg(controller.pid, signal.SIGKILL)


@pytest.fixture
def ringstead(cluster: GuestCluster) -> Iterator[Operator]:
    """With a guest on each of the first two hosts, whose processes must outlast the test."""
    operator = Operator(cluster)
    operator.do(*(f"server create other-{zone} --flavor idle --image idle --zone {zone}" for zone in ("z1", "z2")))
    others = operator.domains()
    yield operator
    Trap().set(cluster.data)
    left = operator.domains()
    operator.delete_everything()
    assert others.items() <= left.items()


def controller_answers(cluster: GuestCluster) -> bool:
    with suppress(ClusterDown):
        return "error" not in ask(control_path(cluster.data / "run", CONTROLLER), "task.list")
    return False


def run_task(ringstead: Operator, line: str, trap: Trap) -> bool:
    """Run a command's task to its end, and bring a killed agent back. Returns whether it has succeeded."""
    cluster = ringstead.cluster
    print(f"=== {trap}")
    trap.set(cluster.data)
    while True:
        points_file(cluster.data).write_text("")
        earlier = max(task["id"] for task in ringstead.json("task list --all"))
        answer = ringstead.attempt(line)  # it is lost if the controller dies first
        # Placement learns of the last kill and of the agent's return a moment late.
        if "out of service" not in answer.error or Trap.of(cluster.data) != trap:
            break
    until(lambda: not Trap.of(cluster.data).point, f"{trap} springs")
    if trap.victim not in ("", CONTROLLER):
        until(lambda: any(each.state == "held" and not each.pid for each in cluster.processes("compute")), cluster.logs)
        cluster.control("release", name=trap.victim)

    def ended() -> list[dict[str, str]]:
        answer = ringstead.attempt("task list --all --json")
        tasks = json.loads(answer.out) if answer.code == 0 else []
        return [
            task for task in tasks if task["id"] > earlier and task["kind"] == trap.kind and task["state"] != "open"
        ]

    until(ended, lambda: ringstead("task list"), poll_s=0.5)
    [task] = ended()
    had_no_host = trap.victim not in ("", CONTROLLER) and re.search("does not answer|out of service", task["error"])
    assert task["state"] == ("failed" if trap.fails or had_no_host else "done"), task
    Trap().set(cluster.data)
    until(lambda: {host["state"] for host in ringstead.json("host list")} == {"up"}, "all hosts answer")
    ringstead.assert_consistent()
    return task["state"] == "done"


def kill_everywhere(data: Path, kind: str, fails: str, victim: str, once: Callable[[Trap], None]) -> None:
    """`once` runs a task of that kind, and checks what came of it. Refusing the stage `fails` begins its rollback."""

    def points_of(trap: Trap) -> list[str]:
        once(trap)
        return points_file(data).read_text().splitlines()

    forward, refused = points_of(Trap(kind)), points_of(Trap(kind, fails=fails))
    rollback = [point for point in refused if point not in forward]
    assert {point.partition(":")[0] for point in forward + rollback} == set(all_kinds()[kind].stages)
    for point in dict.fromkeys(forward + rollback):
        once(Trap(kind, point, victim, fails if point in rollback else ""))


def top_layer(ringstead: Operator, disk_id: str) -> Path:
    [record] = ringstead.cluster.folder.path.glob(f"**/records/{disk_id}.json")
    return record.parents[1] / "layers" / str(json.loads(record.read_text())["record"]["top"])


def root_disk(ringstead: Operator, server: str) -> str:
    [record] = ringstead.cluster.folder.path.glob(f"host-*/compute/vms/{ringstead.server(server)['id']}/vm.json")
    return str(json.loads(record.read_text())["record"]["slots"][0]["disk_id"])


def write_mark(ringstead: Operator, server: str) -> str:
    """Write a new block through the guest's first disk. Returns where and what, as `qemu-io` takes it."""
    number, shown = next(_marks), ringstead.server(server)
    mark = f"-P {number % 255 + 1} {(number % 255 + 1) << 16} 65536"
    for command in (f"write {mark}", "flush"):
        line = f'qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend "{command}"'
        host = int(shown["host"].removeprefix("host-"))
        assert not ringstead.cluster.virsh(host, "qemu-monitor-command", "--hmp", f"ringstead-{shown['id']}", line)
    return mark


def assert_marks(layer: Path, marks: list[str]) -> None:
    reads = [word for mark in marks for word in ("-c", f"read -q {mark}")]
    done = subprocess.run(["qemu-io", "-r", "-U", "-f", "qcow2", *reads, layer], capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"", b"")


@pytest.mark.parametrize("victim", [CONTROLLER, "compute-1"])
def test_create(ringstead: Operator, victim: str) -> None:
    """The server boots once, with its volume. A build that was rolled back leaves nothing, and the volume stays."""
    ringstead.do("volume create data --size 8M")

    def once(trap: Trap) -> None:
        image = f"image-{next(_marks)}"  # not cached yet, so that its upload is among the points
        ringstead(f"image create {image} {ringstead.cluster.data.parent / 'idle.raw'} --format raw")
        line = f"server create web --flavor idle --image {image} --zone z1 --storage local --volume data"
        done = run_task(ringstead, line, trap)
        [server] = [each for each in ringstead.json("server list") if each["name"] == "web"] or [None]
        assert done == (server is not None and server["state"] == "active")
        if done:
            ringstead.await_boots("web")
            assert ringstead("server log web").count("IDLE GUEST") == 1
            assert [each["name"] for each in ringstead.server("web")["volumes"]] == ["data"]
        if server is not None:
            ringstead.do("server delete web")

    kill_everywhere(ringstead.cluster.data, "build", "start", victim, once)


@pytest.mark.parametrize("storage", ["local", "shared"])
@pytest.mark.parametrize("victim", [CONTROLLER, "source", "target"])
def test_migrate(ringstead: Operator, victim: str, storage: str) -> None:
    """The guest runs on, on exactly one host, with its disk."""
    ringstead.do(f"server create web --flavor idle --image idle --zone z1 --storage {storage}")
    ringstead.await_boots("web")
    marks: list[str] = []

    def once(trap: Trap) -> None:
        source = ringstead.server("web")["host"]
        target = {"host-1": "host-2", "host-2": "host-1"}[source]
        host = {"source": source, "target": target}.get(trap.victim, trap.victim)
        marks.append(write_mark(ringstead, "web"))
        done = run_task(
            ringstead, f"server migrate web --host {target}", replace(trap, victim=host.replace("host", "compute"))
        )
        server = ringstead.server("web")
        assert (server["state"], server["host"]) == ("active", target if done else source)
        assert "IDLE GUEST" not in ringstead("server log web")  # the log begins anew on each host
        assert_marks(top_layer(ringstead, root_disk(ringstead, "web")), marks)

    kill_everywhere(ringstead.cluster.data, "migrate", "move", victim, once)


@pytest.mark.parametrize("victim", [CONTROLLER, "compute-1"])
def test_backup(ringstead: Operator, victim: str) -> None:
    """The guest's process stays, and each backup has all that was written before it, also during failed ones."""
    ringstead.do("server create web --flavor idle --image idle --zone z1 --storage local", "backup create web")
    before, marks, names = ringstead.domains(), [], (f"kill-{victim}-{number}" for number in itertools.count())

    def once(trap: Trap) -> None:
        marks.append(write_mark(ringstead, "web"))
        done = run_task(ringstead, f"backup create web --name {(name := next(names))}", trap)
        assert ringstead.domains() == before
        if done:
            ringstead.do(f"backup restore {name} --new-volume restored --disk root")
            assert_marks(top_layer(ringstead, ringstead.json("volume show restored")["id"]), marks)
            ringstead.do("volume delete restored")

    kill_everywhere(ringstead.cluster.data, "backup", "export", victim, once)
    once(Trap("backup"))
