"""What runs a node's network agent."""

import os
import re

from ringstead.cli import cli
from ringstead.one_machine.hosts.host import NETWORK_CAPABILITIES
from scheduler.libvirt import network_needs
from tests.support.command_line import call
from tests.support.guest import ROOT


def test_the_unit_leaves_the_agent_the_capabilities_that_it_is_tested_with():
    """No test runs systemd, so the hosts of `ringstead up` stand in for it."""
    unit = (ROOT / "packaging/deb/ringstead-network.service").read_text()
    assert {name.lower() for name in re.findall(r"\bCAP_(\w+)", unit)} == set(NETWORK_CAPABILITIES)


def test_missing_modules_are_read_from_the_kernels_lists(tmp_path):
    """A module may be built in or compressed. Without the lists, as in a container, none counts as missing."""
    assert network_needs.missing_modules(tmp_path) == []
    (folder := tmp_path / "lib/modules" / os.uname().release).mkdir(parents=True)
    (folder / "modules.builtin").write_text("kernel/drivers/net/veth.ko\n")
    (folder / "modules.dep").write_text("kernel/net/bridge/br_netfilter.ko.xz: kernel/drivers/net/vxlan/vxlan.ko.xz\n")
    assert network_needs.missing_modules(tmp_path) == ["vxlan", "nf_tables", "act_mirred"]


def test_the_package_sets_the_size_of_neighbour_tables_that_the_check_asks_for(tmp_path):
    """The smaller of the two tables counts."""
    assert network_needs.neighbour_table_size(tmp_path) == 0
    for key, value in re.findall(
        r"^-?(net\S+) = (\d+)$", (ROOT / "packaging/deb/sysctl.conf").read_text(), re.MULTILINE
    ):
        (path := tmp_path / "proc/sys" / key.replace(".", "/")).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(value)
    assert network_needs.neighbour_table_size(tmp_path) == network_needs.NEIGHBOURS
    (tmp_path / "proc/sys/net/ipv6/neigh/default/gc_thresh3").write_text("1024\n")
    assert network_needs.neighbour_table_size(tmp_path) == 1024


def test_the_command_names_what_it_lacks(monkeypatch, tmp_path):
    """Root first, then the packages."""
    monkeypatch.delattr(os, "execv")
    monkeypatch.setattr(network_needs, "PATH", str(tmp_path))
    for user, said in ((1000, "needs root"), (0, "apt-get install iproute2 nftables conntrack dnsmasq-base haproxy")):
        monkeypatch.setattr(os, "geteuid", lambda user=user: user)
        answer = call(cli, ["node", "run-network"])
        assert answer.code == 1
        assert said in answer.error
