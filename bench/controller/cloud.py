"""The cluster of the benchmark: a store, an active controller with automatic failover, a standby, and the model hosts."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from http.cookiejar import CookieJar
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from bench.controller import hosts
from bench.controller.site import HostState, SimulatedHosts
from bench.systems.base import SystemFailed, await_lines, free_port, wait_s
from bench.systems.ringstead import Ringstead
from bench.systems.usage import activity_of
from ringstead.commands.cloud.client import Controller
from ringstead.errors import RingsteadError
from ringstead.node.certificates import issue_all
from ringstead.one_machine.layout import DataDirectory, write_config
from ringstead.processes.control import ask, control_path
from ringstead.settings.config import ApiConfig, ControllerConfig
from ringstead.settings.config_file import load
from ringstead.settings.wire_tls import TlsFiles
from scheduler.requests.base import Request
from scheduler.requests.storage import ShowRingHealth

STANDBY: Final = "standby"
METADATA_ADDRESS: Final = "192.0.2.254"
"""With one, the plan has each server's documents. Nothing connects to it: these hosts drop the plan."""
PATIENCE_S: Final = 600.0


def until(what: str, is_reached: Callable[[], object], every_s: float = 0.5) -> None:
    """Poll a condition. A controller that does not answer yet counts as not reached. Raises SystemFailed."""
    deadline_s = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline_s:
        with suppress(RingsteadError, OSError):
            if is_reached():
                return
        wait_s(every_s)
    raise SystemFailed(f"waited {PATIENCE_S:.0f} s in vain until {what}")


class Cloud(Ringstead):
    """Its ports count up from `first_port`; with 0 they are any free ones."""

    def __init__(self, folder: Path, host_count: int, first_port: int, lease_s: float) -> None:
        super().__init__(folder)
        self.host_count, self._lease_s = host_count, lease_s
        ports = [first_port + index if first_port else free_port() for index in range(4)]
        self.port, self.api_port, self._standby_port, self._simulator_port = ports
        self._first_host_port = first_port and first_port + len(ports)
        self.state_file = self.data / hosts.STATE_FILE
        self.database_file = self.data / "scheduler" / "controller.db"
        self._directory = DataDirectory(self.data)
        self.is_filling = False
        """While it is set, the cloud starts without failover, so that its database can be changed by hand."""

    def start(self) -> None:
        """Return once the controller has seen the hosts."""
        if not self.data.exists():
            self._lay_out()
        self._write_settings()
        (self.folder / "hosts.log").unlink(missing_ok=True)
        command = [sys.executable, "-m", "bench.controller.hosts", str(self.data), str(self._first_host_port)]
        self.hosts = self.spawn(command, "hosts", self.environment)
        await_lines(self.folder / "hosts.log", hosts.READY, 1)
        self._up("--xen")
        self.controller = Controller(self.data, None)
        until("the controller is active", lambda: self.is_filling or self._role("controller")["active"])
        until("the controller answers", lambda: self.controller.ask("controller.jobs"))
        self.controller_pid = next(pid for pid, kind in self.services().items() if kind == "controller")
        self._ask("hold", name="xensim", signal="SIGKILL")
        until("the hosts have reported the ring", lambda: self.controller.send(ShowRingHealth(), typed=True), 2.0)

    def _up(self, *options: str) -> None:
        ports = ("--port", self.port, "--api-port", self.api_port, "--xen-port", self._simulator_port)
        shape = ("--devices-per-zone", "1", "--workers", "1", *map(str, ports), *options)
        self.spawn([sys.executable, "-m", "ringstead", "up", "--data", str(self.data), *shape], "up", self.environment)
        self.wait_http("/healthcheck")

    def _lay_out(self) -> None:
        self._up("--no-xen")
        self._credentials()
        self.stop()
        issue_all(TlsFiles(self._directory.key_file), "127.0.0.1", (), datetime.now(UTC))
        SimulatedHosts([HostState(number) for number in range(self.host_count)]).save(self.state_file)

    def _write_settings(self) -> None:
        directory = self._directory
        api = load(ApiConfig, directory.config_file("api"))
        active = ControllerConfig(
            name="controller",
            ring_file=api.ring_file,
            cluster_key_file=api.cluster_key_file,
            socket_dir=api.socket_dir,
            log_file=directory.logs_dir / "controller.log",
            data_dir=self.database_file.parent,
            devices_dir=api.devices_dir,
            topology_file=self.data / "ring.toml",
            hosts_file=self.data / hosts.HOSTS_FILE,
            api_file=directory.config_file("api"),
            failover="off" if self.is_filling else "automatic",
            lease_s=self._lease_s,
            metadata_address=METADATA_ADDRESS,
        )
        standby = replace(
            active,
            name=STANDBY,
            log_file=directory.logs_dir / f"{STANDBY}.log",
            data_dir=self.data / STANDBY,
            api_file=directory.config_file(f"{STANDBY}-api"),
            writer=active.writer + 1,
        )
        standby_api = replace(api, name=f"{STANDBY}-api", port=self._standby_port, writer=api.writer + 1)
        for config in (active, standby, standby_api):
            write_config(directory, config)

    def _role(self, name: str) -> dict[str, Any]:
        return ask(control_path(self.data / "run", name), "controller.role", 60.0)

    def start_standby(self) -> None:
        """Return once it has seen the active controller renew its lease."""
        settings = self._directory.config_file(STANDBY)
        command = [sys.executable, "-m", "ringstead", "serve", "controller", "--config", str(settings)]
        self._standby = self.spawn(command, STANDBY, self.environment)
        until("the standby stands by", lambda: self._role(STANDBY)["holder_alive"])

    def kill_controller(self) -> None:
        """kill -9 of the active controller, for good. Requests go to the standby from now on."""
        self._ask("hold", name="controller", signal="SIGKILL")
        self.controller = Controller(self.data, self._directory.config_file(STANDBY))
        self.controller_pid, self.api_port = self._standby.pid, self._standby_port

    def controller_cpu_s(self) -> float:
        """The active controller's CPU time so far. Raises SystemFailed if it has died."""
        try:
            return activity_of(self.controller_pid).cpu_s
        except OSError:
            raise SystemFailed("the controller has died; on a busy machine, try a longer --lease") from None

    def send(self, request: Request[Any]) -> dict[str, Any]:
        """Ask as the command line does, and wait for the task if there is one."""
        answer = self.controller.send(request)
        if isinstance(task := answer.get("task"), int):
            self.controller.follow(task, quiet=True)
        return answer

    def run_status(self) -> None:
        """Run `ringstead status`, whatever it finds."""
        command = [sys.executable, "-m", "ringstead", "status", "--data", str(self.data)]
        subprocess.run(command, capture_output=True, check=False, cwd=self.checkout)

    def started_guests(self) -> list[tuple[str, float]]:
        """The id of each server that a host has started, and when."""
        lines = re.findall(rf"^{hosts.STARTED} (\S+) (\S+)\n", (self.folder / "hosts.log").read_text(), re.MULTILINE)
        return [(server_id, float(at_s)) for server_id, at_s in lines]


class Administrator:
    """A user of the APIs and the console, signed in to both."""

    def __init__(self, cloud: Cloud) -> None:
        self._cloud = cloud
        self._opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor(CookieJar()))
        lines = (line.removeprefix("export ").partition("=") for line in (cloud.data / "credentials.env").open())
        variables = {name: shlex.split(value)[0] for name, _, value in lines if name.startswith("OS_")}
        name, password, domain = variables["OS_USERNAME"], variables["OS_PASSWORD"], {"name": "Default"}
        identity = {
            "methods": ["password"],
            "password": {"user": {"name": name, "password": password, "domain": domain}},
        }
        scope = {"project": {"name": variables["OS_PROJECT_NAME"], "domain": domain}}
        login = json.dumps({"auth": {"identity": identity, "scope": scope}}).encode()
        with self._open("/identity/v3/auth/tokens", login, {"Content-Type": "application/json"}) as answer:
            self._token = answer.headers["X-Subject-Token"]
        form = urlencode({"user": name, "password": password}).encode()
        self._open("/console/session", form, {"X-CSRF-Token": "none"}).close()

    def _open(self, path: str, body: bytes | None, headers: dict[str, str]) -> Any:
        request = urllib.request.Request(f"http://127.0.0.1:{self._cloud.api_port}{path}", body, headers)
        return self._opener.open(request, timeout=PATIENCE_S)

    def get(self, path: str) -> bytes:
        """The body of a page or of an API's answer. Raises OSError unless the request succeeds."""
        with self._open(path, None, {"X-Auth-Token": self._token}) as answer:
            return bytes(answer.read())
