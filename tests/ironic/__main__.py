"""Runs Ironic's Tempest plugin and `openstack baremetal` against new clusters. The scenarios need root."""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from tests.ironic.clients import Admin, commands
from tests.ironic.scenarios import scenarios
from tests.support.cluster import TestCluster
from tests.support.guest import built
from tests.trove.__main__ import _passes

API_TESTS = {
    "test_nodes.TestNodes": 19,
    "test_nodes.TestNodeProtected": 4,
    "test_ports.TestPorts": 15,
    "test_ports_negative.TestPortsNegative": 25,
    "test_nodestates.TestNodeStatesV1_11": 3,
    "test_api_discovery.TestApiDiscovery": 3,
}
"""With the number of their tests."""


def api(folder: Path) -> None:
    """With the driver `fake-hardware`."""
    cluster = TestCluster(folder / "data", xen=True, api=True)
    try:
        admin = Admin(cluster.start().credentials, folder)
        admin.configure()
        with ThreadPoolExecutor(1) as pool:
            by_hand = pool.submit(commands, admin)
            admin.tempest({f"api.admin.{name}": count for name, count in API_TESTS.items()})
            by_hand.result()
    finally:
        cluster.kill_all()


def main() -> int:
    parts = {each.__name__: each for each in (api, scenarios)}
    parser = argparse.ArgumentParser(prog="python -m tests.ironic", description=__doc__)
    parser.add_argument("--only", choices=parts, help="only this part")
    only = parser.parse_args().only
    if not built("ironic/installed").exists():
        parser.error("run `make build/ironic/installed` first")
    folder = Path(tempfile.mkdtemp(prefix="ringstead-ironic-"))
    for name in [only] if only else parts:
        (folder / name).mkdir()
        if not _passes(name, partial(parts[name], folder / name)):
            print(f"The logs are in {folder}")
            return 1
    shutil.rmtree(folder)
    return 0


if __name__ == "__main__":
    sys.exit(main())
