"""The network agent on the kernel that most hosts have, whatever this machine runs."""

import sys
from pathlib import Path

import pytest

from tests.networks.debian_kernel import run_on
from tests.support.long_libvirt import long_libvirt

pytestmark = [pytest.mark.cluster, long_libvirt]

KERNEL = Path("build/kernel")
FOLDER = "tests/scheduler/libvirt/network"
TESTS = ("test_converge.py", "firewall", "test_router.py")


@pytest.mark.timeout(3700)
def test_packets_pass_and_stop_on_debians_kernel():
    """The tests of networks, VLANs, firewalls and routers pass there too."""
    pytest_there = [sys.executable, "-m", "pytest", "--tb=short", "--color=no", "-rs", "-p", "no:cacheprovider"]
    output = run_on(KERNEL, [*pytest_there, *(f"{FOLDER}/{each}" for each in TESTS)], 3600)
    assert "exit code 0" in output, output
    assert "no VLAN devices" not in output
