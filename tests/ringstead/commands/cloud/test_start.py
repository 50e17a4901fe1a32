"""What a cloud command imports decides how long it takes to start."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.cluster

SCRIPT = """
import sys
from ringstead.cli import cli
def loaded(): print("loaded", *sys.modules)
for name in ("server", "volume", "pool", "network", "router", "security-group", "backup"):
    cli.main([name, "list", "--help"], standalone_mode=False)
cli.main(["server", "create", "--help"], standalone_mode=False)
loaded()
from scheduler.service import backups, changes, hosts, images, key_pairs, networks, pools, routers, servers, volumes
loaded()
"""


def test_help_loads_no_service_and_requests_load_no_controller() -> None:
    """Libraries that only the controller's work needs stay out of the request classes' imports."""
    output = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=True).stdout
    for_help, for_requests = (set(line.split()) for line in output.splitlines() if line.startswith("loaded "))
    assert not for_help & {"scheduler.service.service", "sqlalchemy", "structlog"}
    assert not for_requests & {"scheduler.lifecycle.controller", "numpy", "pycdlib", "yaml"}
