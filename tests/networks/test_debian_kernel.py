"""The network agent on the kernel that most hosts have, whatever this machine runs."""

import sys
from pathlib import Path

import pytest

from tests.networks.debian_kernel import run_on
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, full_size_only]

KERNEL = Path("build/kernel")
FOLDER = "tests/scheduler/libvirt/network"
TESTS = (
    "test_converge.py::test_networks_with_the_same_addresses_stay_apart",
    "test_converge.py::test_a_vlan_carries_its_network_between_hosts_and_to_the_switch",
    "firewall/test_groups.py::test_a_change_ends_the_connections_that_depended_on_it",
    "test_neighbours.py::test_a_scan_makes_few_entries_and_known_neighbours_are_still_reached[own-link]",
    "test_neighbours.py::test_a_known_address_moves_between_ports",
    "test_balancers.py::test_a_failed_member_gets_nothing_until_it_is_back[UDP-UDP-CONNECT]",
)
"""Each takes a minute or more under emulation."""


@pytest.mark.timeout(3700)
def test_packets_pass_and_stop_on_debians_kernel():
    """Overlays, VLANs, security groups, routers and load balancers work there too."""
    pytest_there = [sys.executable, "-m", "pytest", "--tb=short", "--color=no", "-rs", "-p", "no:cacheprovider"]
    output = run_on(KERNEL, [*pytest_there, *(f"{FOLDER}/{each}" for each in TESTS)], 3600)
    assert "exit code 0" in output, output
    assert "no VLAN devices" not in output
