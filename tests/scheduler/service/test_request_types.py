"""Request types are cheap to import, and say whether they may be sent again."""

from __future__ import annotations

import subprocess
import sys

import pytest

from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.requests.servers import CreateServer, DeleteServer
from scheduler.requests.volumes import CreateVolume
from scheduler.service.service import handlers

SCRIPT = """
import dataclasses, importlib, pkgutil, sys
import scheduler.requests
from ringstead.services.controller.request_json import encode_request
from scheduler.requests.base import InProject, Request
for module in pkgutil.iter_modules(scheduler.requests.__path__, "scheduler.requests."):
    importlib.import_module(module.name)
kinds = {*Request.__subclasses__(), *InProject.__subclasses__()} - {InProject}
assert not [kind for kind in kinds if "__init__" in vars(kind)]
for kind in (each for each in kinds if each.action.endswith("list")):
    encode_request(kind(**{each.name: "x" for each in dataclasses.fields(kind.__new__(kind))}))
print(*sys.modules)
assert encode_request(scheduler.requests.servers.SetServer("web", "demo"))["fields"] == {"name": "web", "project": "demo"}
"""


@pytest.mark.medium
def test_importing_all_requests_and_writing_lists_loads_nothing_else() -> None:
    """No record, answer type or large library is loaded until a deferred default needs it."""
    loaded = subprocess.check_output([sys.executable, "-c", SCRIPT], text=True).split()
    others = {
        name for name in loaded if name.startswith("scheduler.") and name.rpartition(".")[0] != "scheduler.requests"
    }
    assert others == {"scheduler.errors", "scheduler.requests"}
    assert not {"sqlalchemy", "trio", "cattrs"} & set(loaded)


def test_reads_and_creates_with_an_id_are_repeatable() -> None:
    """A class that is named like a read is declared as one."""
    assert all(kind.is_read for kind in handlers() if kind.__name__.startswith(("List", "Show", "Find", "WaitFor")))
    assert CreateServer(NewServer("web", "demo", "small", id="1")).is_repeatable
    assert CreateVolume("data", "demo", 1, id="1").is_repeatable
    assert not CreateServer(NewServer("web", "demo", "small")).is_repeatable
    assert not DeleteServer("web", "demo").is_repeatable
