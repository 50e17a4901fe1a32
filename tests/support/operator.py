"""An operator at a cluster with real hosts: types commands, and checks that the hosts hold what the records say."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ringstead.cli import cli
from scheduler.libvirt.agent.storage.layers import HEADER_BYTES, parse_header
from tests.support.cluster import GuestCluster
from tests.support.command_line import Answer, call
from tests.support.guest import IDLE_READY, idle_disk
from tests.support.waiting import until

XEN_WORDS = re.compile(r"\b(xen\w*|xcp-ng|xapi|xvd[a-z]|vdis?|vbds?)\b", re.IGNORECASE)


class Operator:
    """Commands run in this process, except for `server ssh`."""

    def __init__(self, cluster: GuestCluster) -> None:
        self.cluster = cluster

    def attempt(self, line: str) -> Answer:
        """`ringstead LINE`, whatever comes of it."""
        answer = call(cli, [*shlex.split(line), "--data", str(self.cluster.data)])
        print(f"$ ringstead {line}\n{answer.error}{'' if '--json' in line else answer.out}", end="")
        return answer

    def __call__(self, line: str) -> str:
        """What `ringstead LINE` prints. It must succeed."""
        answer = self.attempt(line)
        assert answer.code == 0, (line, answer)
        return answer.out

    def do(self, *lines: str) -> None:
        """Run commands that begin tasks, and wait for each."""
        for line in lines:
            self(f"{line} --wait")

    def refusal(self, line: str) -> str:
        """Why a command that begins a task fails."""
        answer = self.attempt(f"{line} --wait")
        assert answer.code != 0, (line, answer)
        return answer.error

    def json(self, line: str) -> Any:
        """What `ringstead LINE --json` prints."""
        return json.loads(self(f"{line} --json"))

    def server(self, name: str) -> dict[str, Any]:
        """As `server show` has it."""
        return dict(self.json(f"server show {name}"))

    def by_serial(self, volume: str) -> str:
        """Where a guest finds a volume."""
        return f"/dev/disk/by-id/virtio-{self.json(f'volume show {volume}')['id'][:20]}"

    def add_idle_image(self) -> None:
        """The image and the flavor `idle`, for guests that need no Linux."""
        (path := self.cluster.data.parent / "idle.raw").write_bytes(idle_disk())
        self(f"image create idle {path} --format raw")
        self("flavor create idle --memory 64M --vcpus 1 --disk 16M")

    def await_boots(self, server: str, count: int = 1) -> None:
        """Until an idle guest has booted that often on its host."""
        until(lambda: self(f"server log {server}").count(IDLE_READY.decode().strip()) >= count, f"{server} boots")

    @contextmanager
    def session(self, server: str) -> Iterator[Session]:
        """One shell in a guest, over one SSH connection. Entering waits for the guest."""
        command = [sys.executable, "-m", "ringstead", "server", "ssh", server, "--data", self.cluster.data, "--", "sh"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                (session := Session(process))("true")
                yield session
            finally:
                process.kill()

    def domains(self) -> dict[str, int]:
        """The process of each domain, by `HOST/SERVER-ID`."""
        return {
            f"host-{number}/{path.stem.removeprefix('ringstead-')}": int(path.read_text())
            for number in self.cluster.folder.numbers
            for path in (self.cluster.folder.host(number) / "system/run/libvirt/qemu").glob("ringstead-*.pid")
        }

    def assert_consistent(self) -> None:
        """Soon no task is open, no host has a domain or a file too many or too few, and `reconcile` agrees."""

        def faults() -> list[str]:
            try:
                return list(self._faults())
            except FileNotFoundError as error:  # an agent is still tidying up
                return [str(error)]

        until(lambda: not faults(), faults, poll_s=0.5)
        assert (found := self.json("reconcile")) == {"differences": [], "silent_pools": [], "foreign": []}, found

    def _faults(self) -> Iterator[str]:
        yield from (f"open task: {task}" for task in self.json("task list"))
        servers, folder = self.json("server list"), self.cluster.folder
        running = {f"{each['host']}/{each['id']}" for each in servers if each["state"] in ("active", "paused")}
        yield from _unequal("domain", running, set(self.domains()))
        homes = {f"{path.parents[2].name}/{path.name}" for path in folder.path.glob("host-*/compute/vms/*")}
        yield from _unequal("VM", {f"{each['host']}/{each['id']}" for each in servers if each["host"]}, homes)
        volumes = {each["id"] for each in self.json("volume list")}
        disks = []
        for storage in (folder.shared, *folder.path.glob("host-*/compute/disks")):
            entries = [json.loads(path.read_text())["record"] for path in storage.glob("records/*.json")]
            disks += [each["disk"] for each in entries if not each["disk"]["disk_id"].startswith("image-")]
            layers = {name for each in entries for name in _chain(storage, each["top"])}
            yield from _unequal(f"layer in {storage}", layers, {path.name for path in storage.glob("layers/*")})
            yield from (f"left: {path}" for pattern in ("work/*/*", "records/.*") for path in storage.glob(pattern))
        owners = {disk["server_id"] or disk["snapshot_of"] or disk["disk_id"] for disk in disks}
        yield from _unequal("owner of disks", volumes, owners - {each["id"] for each in servers})
        yield from (f"unfinished: {disk}" for disk in disks if disk["unfinished"])
        ids = [disk["disk_id"] for disk in disks]
        yield from (f"several copies of disk {each}" for each in set(ids) if ids.count(each) > 1)

    def delete_everything(self) -> None:
        """Delete all servers and volumes. Only cached images may stay on the hosts."""
        for kind in ("server", "volume"):
            self.do(*(f"{kind} delete {each['id']} --project {each['project']}" for each in self.json(f"{kind} list")))
        self.assert_consistent()


class Session:
    """A shell in a guest."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def __call__(self, command: str) -> str:
        """What a command prints, stripped. It must succeed."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(f'{{ {command}\n}} 2>&1 </dev/null; printf "\\n=== %s\\n" $?\n')
        self._process.stdin.flush()
        output = ""
        for line in self._process.stdout:
            if line.startswith("=== "):
                assert line == "=== 0\n", (command, output)
                return output.strip()
            output += line
        raise AssertionError(f"the SSH session ended during {command!r}: {output}")

    def await_true(self, test: str) -> None:
        """Until a shell condition holds."""
        until(lambda: self(f"if {test}; then echo yes; fi") == "yes", test, poll_s=0.3)


def _unequal(what: str, wanted: set[str], found: set[str]) -> Iterator[str]:
    yield from (f"lost {what}: {each}" for each in sorted(wanted - found))
    yield from (f"leaked {what}: {each}" for each in sorted(found - wanted))


def _chain(storage: Path, name: str) -> Iterator[str]:
    while name:
        yield name
        with (storage / "layers" / name).open("rb") as file:
            name = parse_header(name, file.read(HEADER_BYTES), name).backing
