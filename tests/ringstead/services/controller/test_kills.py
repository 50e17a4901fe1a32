"""Three controller processes with automatic failover, on one store and one simulated pool, under clients' requests."""

from __future__ import annotations

import json
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from ringstead.errors import ClusterDown
from ringstead.processes.control import ask, control_path
from scheduler.leases.attempts import CAUSE, HOLD_AFTER
from tests.support.cluster import TestCluster
from tests.support.sizes import FULL_SIZE, full_size_only
from tests.support.waiting import until
from tests.support.xensim import Xensim, running_xensim

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

KILLS = 20 if FULL_SIZE else 2
LEASE_S = 6.0


class Controllers:
    def __init__(self, data: Path, pool_url: str, stack: ExitStack) -> None:
        self.data, self.pool_url, self.stack = data, pool_url, stack
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.answered_by: list[str] = []
        self.kept: set[str] = set()
        """Ids whose creation was answered, and whose deletion was not requested."""

    def start(self, name: str) -> None:
        settings = {"service": "controller", "name": name, "data_dir": name, "writer": 3000 + ord(name)}
        settings |= {"lease_s": LEASE_S, "failover": "automatic", "simulator": self.pool_url}
        path = self.data / f"{name}.toml"
        path.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        command = [sys.executable, "-m", "ringstead", "serve", "controller", "--config", str(path)]
        self.processes[name] = self.stack.enter_context(subprocess.Popen(command))
        self.stack.callback(self.processes[name].kill)

    def ask(self, name: str, operation: str, **arguments: Any) -> dict[str, Any]:
        with suppress(ClusterDown):
            return ask(control_path(self.data / "run", name), operation, 5.0, **arguments)
        return {"lost": True}

    def request(self, kind: str, **fields: Any) -> dict[str, Any]:
        """The answer of whichever controller is active."""
        answers = []

        def answered() -> bool:
            for name in "abc":
                answers.append(self.ask(name, "request", type=kind, fields=fields))
                if "lost" not in answers[-1] and "stands by" not in answers[-1].get("error", ""):
                    self.answered_by.append(name)
                    return True
            return False

        until(answered, lambda: answers[-3:])
        return answers[-1]

    def busy(self, count: int = 12, *, other_than: str = "") -> str:
        """Wait for so many answers in a row from one controller. Returns its name."""
        first = len(self.answered_by)

        def has_answered() -> bool:
            for name, process in self.processes.items():  # as a supervisor does; a starved one loses its lease
                if name != other_than and process.poll() is not None:
                    self.start(name)
            last = self.answered_by[first:][-count:]
            return len(last) == count and len(set(last)) == 1 and other_than not in last

        until(has_answered, "no controller answers", poll_s=0.01)
        return self.answered_by[-1]

    @contextmanager
    def clients(self) -> Iterator[None]:
        """Create and delete during the block. Afterwards records and pool must be exactly as the answers said."""
        done = threading.Event()
        with ThreadPoolExecutor() as threads:
            clients = [threads.submit(self._client, kind, done) for kind in ("Server", "Volume") * 2]
            try:
                yield
            finally:
                done.set()
                for client in clients:
                    client.result()
        until(lambda: not self.request("ListTasks")["tasks"], lambda: self.request("ListTasks"))
        things = self.request("ListServers")["servers"] + self.request("ListVolumes")["volumes"]
        assert {one["id"] for one in things} == self.kept
        assert {one["state"] for one in things} == {"active", "available"}
        assert self.request("Reconcile")["differences"] == []

    def _client(self, kind: str, done: threading.Event) -> None:
        own: list[tuple[str, int]] = []
        while not done.is_set():
            new = str(uuid.uuid4())
            fields = {"name": f"n{new[:8]}", "project": "default", "id": new}
            if kind == "Server":
                answer = self.request(
                    "CreateServer", wanted=fields | {"flavor": "tiny", "template": "Debian Bookworm 12"}
                )
            else:
                answer = self.request("CreateVolume", size_bytes=1 << 30, **fields)
            assert "error" not in answer, answer
            self.kept.add(new)
            own.append((new, answer["task"]))
            if len(own) > 2:
                old, task = own.pop(0)
                while (
                    task
                    and (state := self.request("WaitForTask", task_id=task, within_s=1.0)["task"])["state"] != "done"
                ):
                    assert (state["state"], bool(state.get("held"))) == ("open", False), state
                assert self.request(f"Show{kind}", name=old).get("error") is None
                self.kept.remove(old)
                self.request(f"Delete{kind}", name=old, project="default")  # a repeated one may find nothing


@pytest.fixture
def pool() -> Iterator[Xensim]:
    with running_xensim("--hosts", "4", "--latency", "0") as started:
        yield started


@pytest.fixture
def controllers(make_cluster: Callable[..., TestCluster], pool: Xensim) -> Iterator[Controllers]:
    data = make_cluster("--zones", "3", "--devices-per-zone", "1", "--workers", "1").data
    with ExitStack() as stack:
        made = Controllers(data, pool.urls[0], stack)
        for name in "abc":
            made.start(name)
        until(lambda: "'up'" in str(made.request("ListHosts")), "no host is up")
        yield made


def test_answered_changes_survive_kills_and_no_task_is_held(controllers: Controllers) -> None:
    """Another controller takes over each time. Every third one loses its folder too."""
    draw = random.Random(0)
    with controllers.clients():
        for count in range(KILLS):
            controllers.busy(1)
            until(lambda: sum("active" in controllers.ask(one, "controller.role") for one in "abc") > 1, "no standby")
            name = controllers.busy(draw.randint(8, 40))
            controllers.processes[name].kill()
            controllers.processes[name].wait()
            killed_s = time.monotonic()
            if count % 3 == 0:
                shutil.rmtree(controllers.data / name)
            controllers.busy(1, other_than=name)
            print(f"kill {count + 1}: answer {len(controllers.answered_by)} after {time.monotonic() - killed_s:.1f} s")
    assert {path.name for path in controllers.data.glob("?/replaced-*")} <= {"replaced-last"}


def test_a_step_that_each_controller_dies_in_is_held(controllers: Controllers, pool: Xensim) -> None:
    """The count passes from machine to machine, and leaves out a clean stop. The operator can continue the task."""
    hang = {"method": "VM.start_on", "hang": True, "count": 1}
    pool.control("POST", "/faults", hang)
    wanted = {"name": "web", "project": "default", "flavor": "tiny", "template": "Debian Bookworm 12"}
    number = controllers.request("CreateServer", wanted=wanted)["task"]

    def task() -> dict[str, Any]:
        return controllers.request("WaitForTask", task_id=number, within_s=0.1)["task"]

    for ending in (signal.SIGKILL, signal.SIGTERM, *[signal.SIGKILL] * (HOLD_AFTER - 1)):
        until(lambda: not pool.control("GET", "/faults"), task)
        assert not task()["held"]
        name = controllers.answered_by[-1]
        pool.control("POST", "/faults", hang)
        controllers.processes[name].send_signal(ending)
        controllers.processes[name].wait()
        controllers.start(name)
    until(lambda: task()["held"], task)
    assert pool.control("GET", "/faults"), "the step has run again"
    assert CAUSE in controllers.request("ListServers")["servers"][0]["fault"]
    pool.control("DELETE", "/faults")
    controllers.request("RunTask", task_id=number)
    until(lambda: task()["state"] == "done", task)


@full_size_only
def test_a_frozen_controller_dies_when_it_wakes_and_others_step_down(controllers: Controllers) -> None:
    """The kernel kills it before it can act. One that has stepped down becomes active again in the same process."""
    with controllers.clients():
        frozen = controllers.processes[name := controllers.busy()]
        frozen.send_signal(signal.SIGSTOP)
        controllers.busy(1, other_than=name)
        frozen.send_signal(signal.SIGCONT)
        assert frozen.wait() == -signal.SIGALRM
        for _ in range(4):
            name = controllers.busy()
            assert controllers.ask(name, "controller.step_down")["stepped_down"]
            controllers.busy(other_than=name)
            assert not controllers.ask(name, "controller.step_down", undo=True)["active"]
