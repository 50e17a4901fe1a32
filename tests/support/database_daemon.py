"""The daemon of database guests without a controller: in plain QEMU, or in this process on this machine's PostgreSQL."""

from __future__ import annotations

import base64
import json
import os
import pwd
import shutil
import socket
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import boto3
import psycopg
import pytest
import trustme

from scheduler.drivers.capabilities import GUEST_PROGRAM
from scheduler.managed_databases.daemon import wire
from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.instance import Instance
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.postgresql.pgbackrest import STORE_NAME
from scheduler.managed_databases.daemon.volume import Volume
from scheduler.managed_databases.guest_protocol import (
    Configure,
    GuestCall,
    Job,
    JobKind,
    Phase,
    ReadLog,
    ReadStatus,
    Source,
    StartJob,
    Status,
    Store,
)
from scheduler.managed_databases.postgresql import verifier
from tests.support.cluster import TestCluster, free_port
from tests.support.guest import READY, built
from tests.support.waiting import until

TIMEOUT_S = 800
SECRET = verifier("secret", b"salt")
Make = Callable[..., "LocalDaemon"]
PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
needs_postgresql = pytest.mark.skipif(
    not (PROGRAMS and shutil.which("pgbackrest")),
    reason="needs PostgreSQL and pgbackrest",
)


@contextmanager
def next_version() -> Iterator[Path]:
    """The programs of PostgreSQL 17, in a place that its account can read."""
    if not (installed := built("postgresql-17")).is_dir():
        pytest.skip("PostgreSQL 17 is missing: run .ci/install")
    with tempfile.TemporaryDirectory(prefix="ringstead-postgresql-") as folder:
        os.chmod(folder, 0o755)
        subprocess.run(["cp", "-a", f"{installed}/.", f"{folder}/17"], check=True)
        yield Path(folder, "17/bin")


@dataclass(frozen=True)
class SecureStore:
    cluster: TestCluster
    authority: trustme.CA
    s3: Any

    def configuration(self, address: str, port: int, source: Source) -> Configure:
        """For a new instance with a bucket of its own."""
        name, keys, issued = str(uuid.uuid4()), self.cluster.credentials, self.authority.issue_cert("127.0.0.1")
        self.s3.create_bucket(Bucket=name)
        trusted = self.authority.cert_pem.bytes().decode()
        store = Store(address, port, trusted, "us-east-1", keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"])
        certificate, key = issued.cert_chain_pems[0].bytes().decode(), issued.private_key_pem.bytes().decode()
        return Configure("first", name, name, {}, ("0.0.0.0/0",), certificate, key, store, name, 86400, source)


@contextmanager
def secure_store(folder: Path) -> Iterator[SecureStore]:
    authority = trustme.CA()
    authority.issue_cert("localhost", STORE_NAME).private_key_and_cert_chain_pem.write_to_path(folder / "store.pem")
    cluster = TestCluster(folder / "store", "--zones", "1", "--devices-per-zone", "1", "--workers", "1").start()
    try:
        with (cluster.data / "config/proxy-1.toml").open("a") as settings:
            settings.write(f'\ntls_certificate_file = "{folder / "store.pem"}"\n')
        cluster.kill("proxy")
        cluster.wait_ready()
        keys = cluster.credentials
        session = boto3.Session(keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
        yield SecureStore(cluster, authority, session.client("s3", endpoint_url=cluster.endpoint))
    finally:
        cluster.stop()


class Daemon:
    """What a controller and a client do with a guest."""

    port: int
    wanted: Configure
    wait_s = 0.5

    def exchange(self, given: bytes) -> bytes:
        raise NotImplementedError

    def call(self, call: GuestCall[Any]) -> Any:
        reply = json.loads(self.exchange(wire.encode({"verb": type(call).__name__, **asdict(call)})))
        if "error" in reply:
            raise GuestError(reply["error"], reply["kind"])
        return reply["answer"]

    def wait(self, good: Callable[[Status], object]) -> Status:
        """Fails at once if the guest fails unexpectedly."""
        status, give_up_s = wire.decode(Status, self.call(ReadStatus())), time.monotonic() + TIMEOUT_S
        while not good(status):
            has_failed = status.phase is Phase.FAILED and status.digest == self.wanted.digest
            assert not has_failed, (status, self.call(ReadLog(30)))
            assert time.monotonic() < give_up_s, (status, self.call(ReadLog(30)))
            status = wire.decode(Status, self.call(ReadStatus(status.token, self.wait_s)))
        return status

    def configure(self, phase: Phase = Phase.RUNNING, **changes: Any) -> Status:
        self.wanted = replace(self.wanted, digest=uuid.uuid4().hex, **changes)
        self.call(self.wanted)
        return self.wait(lambda status: status.digest == self.wanted.digest and status.phase is phase)

    def job(self, kind: JobKind, state: str = "done") -> Job:
        self.call(StartJob(name := uuid.uuid4().hex, kind))
        status = self.wait(lambda status: any(job.id == name and job.state != "running" for job in status.jobs))
        (job,) = (job for job in status.jobs if job.id == name)
        assert job.state == state, (job, self.call(ReadLog(30)))
        return job

    def sql(self, user: str, database: str, statement: str, password: str = "secret", **options: str) -> Any:
        """The first value of the result, if there is one."""
        place = {"host": "127.0.0.1", "port": self.port, "dbname": database}
        with psycopg.connect(user=user, password=password, autocommit=True, **place, **options) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchone()[0] if cursor.description else None


class _Folder(Volume):
    """A volume that is mounted already."""

    def find(self, volume_id: str) -> Path:
        return Path()

    def mount(self, device: Path, *, may_format: bool) -> bool:
        return True

    def keep_reserve(self, *, is_starting: bool = False) -> None:
        pass


class LocalDaemon(Daemon):
    def __init__(self, store: SecureStore, source: Source, programs: Path | None = None) -> None:
        self.programs = programs or PROGRAMS
        self.wanted = store.configuration("localhost", store.cluster.port, source)
        self.port = free_port()
        self.folder = Path(tempfile.mkdtemp(prefix="ringstead-daemon-"))  # PostgreSQL's account can't enter tmp_path
        self.folder.chmod(0o755)
        self.start()

    def start(self) -> None:
        account = pwd.getpwuid(os.getuid()) if os.getuid() else pwd.getpwnam("postgres")
        owner = (account.pw_uid, account.pw_gid)
        self.machine = Machine(self.folder, self.folder / "run", self.programs, owner, self.port, None)
        self.instance = Instance(self.machine, _Folder(self.machine))
        self.instance.start()

    def exchange(self, given: bytes) -> bytes:
        return wire.respond(given, self.instance.answer)

    def close(self) -> None:
        self.instance.stop()
        shutil.rmtree(self.folder, ignore_errors=True)


class QemuDaemon(Daemon):
    """A guest that reaches nothing but the store."""

    wait_s = 15.0  # each call takes time from the emulated CPU

    def __init__(self, store: SecureStore, source: Source, image: Path, folder: Path) -> None:
        self.wanted = store.configuration("10.0.2.100", 8443, source)
        self.port, self.folder, self.volume = free_port(), folder, folder / "volume"
        self._image, self._store_port = image, store.cluster.port
        folder.mkdir(exist_ok=True)
        with self.volume.open("wb") as file:
            file.truncate(512 << 20)

    def start(self) -> None:
        """With a new root disk."""
        folder, console = self.folder, self.folder / "console"
        console.write_text("")
        relay = f"guestfwd=tcp:10.0.2.100:8443-cmd:socat - TCP:127.0.0.1:{self._store_port}"
        self.qemu = subprocess.Popen([
            "qemu-system-x86_64", "-accel", "tcg", "-cpu", "qemu64,+rdrand", "-m", "512", "-nodefaults", "-display", "none",
            "-drive", f"file={self._image},if=none,id=root,snapshot=on", "-device", "virtio-blk-pci,drive=root,bootindex=0",
            "-drive", f"file={self.volume},if=none,id=data,format=raw",
            "-device", f"virtio-blk-pci,drive=data,serial={self.wanted.volume_id[:20]}",
            "-nic", f"user,model=virtio,restrict=on,hostfwd=tcp:127.0.0.1:{self.port}-:5432,{relay}",
            "-serial", f"file:{console}", "-qmp", f"unix:{folder}/monitor,server=on,wait=off",
            "-chardev", f"socket,id=agent,path={folder}/agent,server=on,wait=off",
            "-device", "virtio-serial", "-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0",
        ])  # fmt: skip
        until(
            lambda: READY in console.read_bytes() or self.qemu.poll() is not None,
            console.read_text,
            timeout_s=TIMEOUT_S,
        )
        self._agent, self._monitor = _connect(folder / "agent"), _connect(folder / "monitor")
        self.monitor("qmp_capabilities")
        until(lambda: b"answer" in self.exchange(b'{"verb": "ReadStatus"}'), console.read_text, timeout_s=TIMEOUT_S)

    def monitor(self, command: str, **arguments: Any) -> Any:
        return _ask(self._monitor, command, arguments)

    def exchange(self, given: bytes) -> bytes:
        return self.run(GUEST_PROGRAM, given=given)

    def run(self, program: str, *arguments: str, given: bytes = b"") -> bytes:
        call = {
            "path": program,
            "arg": arguments,
            "input-data": base64.b64encode(given).decode(),
            "capture-output": True,
        }
        process, status = _ask(self._agent, "guest-exec", call), {}
        until(
            lambda: status.update(_ask(self._agent, "guest-exec-status", process)) or status["exited"],
            program,
            poll_s=0.5,
            timeout_s=TIMEOUT_S,
        )
        return b"".join(base64.b64decode(status.get(name, "")) for name in ("out-data", "err-data"))

    def cut_power(self) -> None:
        self.qemu.kill()
        self.qemu.wait()
        self._agent.close()
        self._monitor.close()


def _connect(path: Path) -> Any:
    with socket.socket(socket.AF_UNIX) as peer:
        peer.connect(str(path))
        return peer.makefile("rw")


def _ask(channel: Any, command: str, arguments: dict[str, Any]) -> Any:
    print(json.dumps({"execute": command, "arguments": arguments}), file=channel, flush=True)
    while "return" not in (reply := json.loads(channel.readline())):
        assert "error" not in reply, reply
    return reply["return"]
