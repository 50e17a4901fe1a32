"""Ringstead, as `ringstead up` starts it: three zones, a device each, two proxy workers, fsync on."""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from bench.systems.base import POLL_S, READY_TIMEOUT_S, S3Access, System, SystemFailed, swift_token, wait_s
from bench.systems.certificate import issue
from bench.systems.usage import tree_of
from ringstead.processes.control import ask, control_path
from storage_node.device.device import Device
from storage_node.device.reads.reader import LocalReader
from storage_node.wire.operations import LIST_ROWS_MAX, FoundEntries, ListEntries, ObjectEntry, Space, Status


def checkout_path(text: str) -> Path:
    """An argument that names a checkout. With any other folder, Python would silently run the installed version."""
    path = Path(text).resolve()
    if not (path / "ringstead" / "__main__.py").is_file():
        raise argparse.ArgumentTypeError(f"{text} is not a checkout of Ringstead")
    return path


class Ringstead(System):
    """A cluster of ours."""

    name = "ringstead"
    answers_when = "2 of 3 replicas and 2 of 3 listing rows or pending entries are fdatasynced"
    checkout = Path(__file__).resolve().parents[2]
    """Whose code runs."""

    def __init__(self, folder: Path, *options: str) -> None:
        super().__init__(folder)
        self.data = folder / "data"
        self.devices_dir = self.data / "devices"
        self.options = options or ("--devices-per-zone", "1", "--workers", "2")

    @property
    def version(self) -> str:
        """The commit of its checkout; outside a repository, what it says itself."""
        if (self.checkout / ".git").exists():
            command = ["git", "-C", str(self.checkout), "describe", "--always", "--dirty"]
            return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
        return self._run(["--version"], self.environment).strip().removeprefix("ringstead ")

    @property
    def environment(self) -> dict[str, str]:
        """Variables that make its processes run the checkout's code."""
        return {"PYTHONPATH": str(self.checkout), "PYTHONSAFEPATH": "1"}

    @property
    def pid(self) -> int:
        """The pid of its supervisor."""
        return self._processes[0].pid

    def services(self) -> dict[int, str]:
        """Pid -> kind of each running service, such as "proxy" or "storage"."""
        found = {}
        for pid in tree_of(process.pid for process in self._processes):
            with suppress(OSError):
                words = Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ").split()
                if "serve" in words:
                    found[pid] = words[words.index("serve") + 1]
        return found

    def start(self) -> None:
        """See System."""
        command = [
            sys.executable,
            "-m",
            "ringstead",
            "up",
            "--data",
            str(self.data),
            "--port",
            str(self.port),
            "--no-xen",
        ]
        if (self.checkout / "ringstead" / "api").is_dir():  # earlier versions have no such service, nor the option
            command.append("--no-api")
        self.spawn([*command, *self.options], "up", self.environment)
        self.wait_http("/healthcheck")
        self._log_in()

    def _log_in(self) -> None:
        credentials = self._credentials()
        url = f"http://127.0.0.1:{self.port}/auth/v1.0"
        self.swift = swift_token(url, credentials["ST_USER"], credentials["ST_KEY"])
        self.s3 = S3Access(credentials["AWS_ACCESS_KEY_ID"], credentials["AWS_SECRET_ACCESS_KEY"])

    def _credentials(self) -> dict[str, str]:
        path = self.data / "credentials.env"
        deadline_s = time.monotonic() + READY_TIMEOUT_S
        while not path.exists():
            if time.monotonic() > deadline_s:
                raise SystemFailed(f"no {path}")
            wait_s(POLL_S)
        exports = (line.removeprefix("export ") for line in path.read_text().splitlines() if line.startswith("export "))
        return {name: shlex.split(value)[0] for name, _, value in (line.partition("=") for line in exports)}

    def kill_node(self) -> None:
        """One storage process, held down by the supervisor."""
        self._ask("hold", name=self._storage_name(), signal="SIGKILL")

    def revive_node(self) -> None:
        """See System."""
        self._ask("release", name=self._storage_name())
        self._ask("wait", within_s=55.0)

    @property
    def devices(self) -> list[str]:
        """Their names, zone by zone."""
        return sorted(path.name for path in self.devices_dir.iterdir())

    def entries(self, device: str, space: Space) -> list[tuple[bytes, bytes, ObjectEntry]]:
        """Hash, key and entry of all objects or fragments of a device; none while it can't be read."""
        found: list[tuple[bytes, bytes, ObjectEntry]] = []
        start = b""
        with closing(LocalReader(self.devices_dir / device)) as reader:
            while True:
                page = reader.read(ListEntries(space, start, None, LIST_ROWS_MAX))
                if not isinstance(page, FoundEntries) or page.status != Status.FOUND:
                    return []
                found += [
                    (hash_, key, entry)
                    for hash_, key, entry in page.entries
                    if isinstance(entry, ObjectEntry) and hash_ != start
                ]
                if not page.truncated:
                    return found
                start = page.entries[-1].hash

    def wipe(self, device: str) -> None:
        """Replace a device's disk by an empty one."""
        self._ask("hold", name=self._process_of(device), signal="SIGKILL")
        shutil.rmtree((self.devices_dir / device).rename(self.folder / "wiped"))  # readers note missing files in it
        Device.create(self.devices_dir / device, device, replacement=True)
        self._ask("release", name=self._process_of(device))
        self._ask("wait", within_s=55.0)

    @contextmanager
    def repair_paused(self) -> Iterator[None]:
        """Within the block nothing is copied or rebuilt."""
        daemons = control_path(self.data / "run", "daemons")
        for name in ("replicator", "rebuilder"):
            ask(daemons, "change", timeout_s=60.0, name=name, paused=True)
        try:
            yield
        finally:
            for name in ("replicator", "rebuilder"):
                ask(daemons, "change", timeout_s=60.0, name=name, paused=False)

    def repaired_bytes(self) -> int:
        """What the replicator and the rebuilder have written."""
        daemons = ask(control_path(self.data / "run", "daemons"), "status", timeout_s=60.0)["daemons"]
        return int(daemons["replicator"]["statistics"]["bytes"] + daemons["rebuilder"]["statistics"]["written_bytes"])

    def begin_rebalance(self) -> None:
        """A fourth zone joins; data moves as fast as the daemons' rates allow."""
        self.command("rebalance", "grow", "--zones", "4")

    def command(self, *words: str) -> None:
        """Run `ringstead WORDS` on this cluster. Raises SystemFailed."""
        self._run((*words, "--data", str(self.data)), self.environment)

    def _run(self, words: Sequence[str], variables: Mapping[str, str]) -> str:
        command = [sys.executable, "-m", "ringstead", *words]
        environment = {**os.environ, "RINGSTEAD_ISOLATED": "1", **variables}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise SystemFailed(f"{' '.join(command)}: {done.stderr}")
        return done.stdout

    def put_names(self, container: str, count: int) -> None:
        """Rows written into the devices while the cluster is down (see offline.py)."""
        from bench.systems.offline import write_rows

        assert self.swift is not None
        self.stop()
        write_rows(self.data, self.swift.account_path.rpartition("/")[2], container, count)
        self.start()

    def _process_of(self, device: str) -> str:
        for service in self._ask("status")["services"]:
            if service["kind"] == "storage" and str(service["name"]).endswith(device):
                return str(service["name"])
        raise SystemFailed(f"{self.name}: no process serves {device}")

    def _storage_name(self) -> str:
        services = self._ask("status")["services"]
        return str(next(service["name"] for service in services if service["kind"] == "storage"))

    def _ask(self, operation: str, **arguments: object) -> dict[str, list[dict[str, object]]]:
        return ask(control_path(self.data / "run", "supervisor"), operation, timeout_s=60.0, **arguments)


class HttpsRingstead(Ringstead):
    """The same cluster, asked over HTTPS."""

    name = "ringstead-https"

    def start(self) -> None:
        """`ringstead up` writes the proxies' settings at its first start. They take the certificate on SIGHUP."""
        super().start()
        if self.tls is None:
            self._ask("wait", within_s=55.0)
            certificate, key = self.folder / "https.pem", self.folder / "https.key"
            self.tls = issue(certificate, key)
            for path in self.data.glob("config/proxy-*.toml"):
                path.write_text(f'{path.read_text()}tls_certificate_file = "{certificate}"\ntls_key_file = "{key}"\n')
            self._processes[0].send_signal(signal.SIGHUP)
            for _ in range(16):  # each connection reaches only one of the workers
                self.wait_http("/healthcheck")
