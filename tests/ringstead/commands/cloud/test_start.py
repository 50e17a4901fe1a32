"""What a cloud command imports decides how long it takes to start."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from ringstead.cli import cli
from ringstead.commands.cloud import client
from ringstead.services.controller import wire
from scheduler.service.service import DEFAULT_PROJECT
from tests.support.command_line import call, every_command

pytestmark = pytest.mark.cluster

SCRIPT = """
import sys
from ringstead.cli import cli
def loaded(): print("loaded", *sys.modules)
for name in ("server", "volume", "pool", "network", "router", "security-group", "backup"):
    cli.main([name, "list", "--help"], standalone_mode=False)
cli.main(["server", "create", "--help"], standalone_mode=False)
loaded()
from scheduler.requests import backups, guests, hosts, images, networks, pools, routers, server_changes, servers, volumes
loaded()
"""


def test_help_loads_no_service_and_requests_load_no_controller() -> None:
    """Libraries that only the controller's work needs stay out of the request classes' imports."""
    output = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True).stdout
    for_help, for_requests = (set(line.split()) for line in output.splitlines() if line.startswith("loaded "))
    assert not for_help & {"scheduler.service.service", "sqlalchemy", "structlog"}
    assert not for_requests & {"scheduler.lifecycle.controller", "numpy", "pycdlib", "yaml"}


CREATE = """
import sys
from ringstead.cli import cli
from ringstead.commands.cloud import client
task = {"state": "done", "kind": "build", "verb": "build server", "stage": "start"}
client.ask = lambda *_, **given: {"task": task if given.get("type") == "WaitForTask" else 1, "server": {"id": "1"}}
cli.main(["server", "create", "web", "--flavor", "small", "--image", "demo", "--wait"], standalone_mode=False)
print(*sys.modules)
"""


def test_creating_a_server_loads_no_large_library() -> None:
    """Each of these takes a good part of the time that libvirt needs to start a guest."""
    output = subprocess.run([sys.executable, "-c", CREATE], capture_output=True, text=True, check=True).stdout
    assert not set(output.split()) & {"trio", "sqlalchemy", "cattrs", "ringstead.settings.config", "importlib.abc"}


@pytest.mark.parametrize(
    "options",
    [
        "",
        "--image demo --network lan --zone z1 --group apart --storage local --disk 1G --stopped --firmware UEFI",
        "--template t --network a=10.0.0.5 --network b --volume v --same-host x --different-host y --require r --forbid f",
        "--boot-volume v --security-group g --no-security-group --tag a --property k=v --ssh-key me",
        "--hostname h --user-data {script} --project demo",
    ],
)
def test_a_request_sent_by_name_is_what_its_class_would_send(
    options: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So the controller takes it, and it has no field at its default, which an earlier controller might lack."""
    sent = []

    def receive(_: object, operation: str, message: dict[str, Any], _request: object) -> dict[str, Any]:
        sent.append((operation, json.loads(json.dumps(message))))
        return {"keypairs": [{"name": "me", "id": "1"}], "task": 1, "server": {"name": "web"}}

    monkeypatch.setattr(client.Controller, "_ask", receive)
    (script := tmp_path / "script").write_text("#!/bin/sh\n")
    answer = call(cli, ["server", "create", "web", "--flavor", "small", *options.format(script=script).split()])
    assert answer.code == 0, answer
    for operation, message in sent:
        assert operation == wire.OPERATION
        assert message == json.loads(json.dumps(wire.encode_request(wire.decode_request(message))))
    assert sent[-1][1]["fields"]["wanted"]["project"] == ("demo" if "--project" in options else DEFAULT_PROJECT)


LISTS = """
import collections, sys
from ringstead.cli import cli
from ringstead.commands.cloud import client
client.ask = lambda *_, **given: collections.defaultdict(list, answer=[])
for line in sys.argv[1:]:
    cli.main(line.split(), standalone_mode=False)
    print(f"loaded by {line}:", *sys.modules)
"""
HEAVY = {"cattrs", "cryptography", "numpy", "rich", "sqlalchemy", "structlog", "trio"}
HEAVY |= {"ringstead.settings.config", "scheduler.records.types", "scheduler.answers", "scheduler.service"}


def test_no_list_of_the_controller_loads_a_heavy_module(monkeypatch: pytest.MonkeyPatch) -> None:
    """So each starts as fast as `server list`, also that of a new kind."""
    monkeypatch.delenv("RINGSTEAD_PROJECT", raising=False)
    lines = [
        line + " name" * sum(each.required for each in command.params)
        for line, command in every_command(cli)
        if command.name == "list" and command.callback.__module__.startswith("ringstead.commands.cloud.")
    ]
    lines.remove("project list")  # it reads the object store
    assert {"server list", "certificate list", "backup schedule list"} <= set(lines)
    output = subprocess.run([sys.executable, "-c", LISTS, *lines], capture_output=True, text=True, check=True).stdout
    loaded = dict(line.split(":") for line in output.splitlines() if line.startswith("loaded by "))
    for line in lines:
        assert not HEAVY & set(loaded[f"loaded by {line}"].split()), line
