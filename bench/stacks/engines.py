"""One cluster with two engines for stacks, ours and real Heat, and one client for both."""

from __future__ import annotations

import configparser
import os
import secrets
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import httpx

from bench.load import WrongAnswerError
from bench.openstack import Cloud
from bench.systems.base import await_lines, free_port, wait_s
from bench.systems.ringstead import Ringstead
from bench.systems.usage import tree_of

HEAT = Ringstead.checkout / "build/orchestration"
POLL_S = 0.25
OPERATION_S_MAX = 900


@dataclass
class Engine:
    """An Orchestration API with at most one stack. Each operation waits for its end. All raise WrongAnswerError."""

    name: str
    url: str
    client: httpx.Client
    pids: tuple[int, ...]
    """The processes that work for it, including the cluster's controller."""
    stack: str = ""

    def call(self, method: str, path: str, body: object = None) -> Any:
        """The answer's JSON, if it is that."""
        answer = self.client.request(method, self.url + path, json=body)
        if not answer.is_success:
            raise WrongAnswerError(f"{self.name}: {method} {path}: {answer.text}")
        return answer.json() if answer.content.startswith(b"{") else None

    def create(self, **body: object) -> None:
        made = self.call("POST", "/stacks", {"stack_name": "shop", **body})
        self.stack = f"/stacks/shop/{made['stack']['id']}"
        self._wait("CREATE")

    def update(self, **parameters: object) -> None:
        self.call("PATCH", self.stack, {"parameters": parameters})
        self._wait("UPDATE")

    def delete(self) -> None:
        self.call("DELETE", self.stack)
        self._wait("DELETE")
        self.stack = ""

    def outputs(self) -> dict[str, Any]:
        found = self.call("GET", self.stack)["stack"]["outputs"]
        return {each["output_key"]: each.get("output_error", each["output_value"]) for each in found}

    def physical_ids(self) -> dict[str, str]:
        found = self.call("GET", f"{self.stack}/resources")["resources"]
        return {each["resource_name"]: each["physical_resource_id"] for each in found}

    def _wait(self, action: str) -> None:
        """Polls the list, since Heat parses the template again for each look at the stack itself."""
        deadline_s = time.monotonic() + OPERATION_S_MAX
        while True:
            (stack,) = self.call("GET", f"/stacks?show_deleted=true&id={self.stack.rpartition('/')[2]}")["stacks"]
            if stack["stack_status"] == f"{action}_COMPLETE" and (action != "DELETE" or stack["deletion_time"]):
                return
            if stack["stack_status"] == f"{action}_FAILED" or time.monotonic() > deadline_s:
                raise WrongAnswerError(f"{self.name}: {stack['stack_status']}: {stack['stack_status_reason']}")
            wait_s(POLL_S)


@contextmanager
def own_engine(cloud: Cloud) -> Iterator[Engine]:
    """The controller's engine, for the cluster's first user."""
    catalog = cloud.call("/identity/v3/auth/catalog")["catalog"]
    url = next(each["endpoints"][0]["url"] for each in catalog if each["type"] == "orchestration")
    with httpx.Client(headers={"X-Auth-Token": cloud.token}, timeout=300, trust_env=False) as client:
        yield Engine("Ringstead", url, client, (cloud.pid,))


@contextmanager
def real_heat(cloud: Cloud, ours: Engine, folder: Path) -> Iterator[Engine]:
    """Heat for the same user, on a temporary PostgreSQL without fsync. It fails on SQLite with `database is locked`."""
    root, _, path = ours.url.partition("/orchestration")
    project, password, port = path.rpartition("/")[2], secrets.token_hex(), free_port()
    login = {"name": "heat", "password": password, "default_project_id": project}
    user = cloud.call("/identity/v3/users", {"user": login})["user"]["id"]
    ours.client.put(f"{root}/identity/v3/projects/{project}/users/{user}/roles/admin").raise_for_status()
    _write_settings(folder / "heat.conf", f"{root}/identity/v3", project, password)
    server = [HEAT / "bin/python", "-I", Path(__file__).with_name("heat_server.py"), folder / "heat.conf", port]
    command, own = ["pg_virtualenv", "-t", *map(str, server)], {"PATH": os.environ["PATH"], "PGPORT": str(free_port())}
    with (folder / "heat.log").open("w") as log, subprocess.Popen(command, env=own, stdout=log, stderr=log) as process:
        try:
            for stage in ("Applying migration", r"Migration\(s\) applied", "Heat is ready"):  # each has its own timeout
                await_lines(folder / "heat.log", stage, 1)
            yield Engine("Heat", f"http://127.0.0.1:{port}{path}", ours.client, (cloud.pid, process.pid))
        finally:
            for pid in tree_of([process.pid])[1:]:  # pg_virtualenv then removes its database
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)


def _write_settings(path: Path, auth_url: str, project: str, password: str) -> None:
    login = {"auth_type": "password", "auth_url": auth_url, "username": "heat", "password": password}
    login["user_domain_id"] = "default"
    settings = configparser.RawConfigParser()
    settings["DEFAULT"] = {
        "host": "localhost",
        "transport_url": "fake://",
        "rpc_response_timeout": "300",
        "auth_encryption_key": secrets.token_hex(16),
        "plugin_dirs": "",
        "environment_dir": f"{HEAT}/etc/heat/environment.d",
        "template_dir": f"{HEAT}/etc/heat/templates",
    }
    settings["database"] = {"connection": "postgresql+psycopg2:///postgres", "max_pool_size": "20"}
    settings["paste_deploy"] = {"api_paste_config": f"{HEAT}/etc/heat/api-paste.ini"}
    settings["keystone_authtoken"] = login | {"project_id": project, "www_authenticate_uri": auth_url}
    settings["trustee"] = login
    settings["clients_keystone"] = {"auth_uri": auth_url}
    settings["cache"] = {"enabled": "true", "backend": "dogpile.cache.memory"}
    with path.open("w") as file:
        settings.write(file)
