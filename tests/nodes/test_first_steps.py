"""The README and the first steps on three machines that were joined as the manual says."""

import json
import sys
from pathlib import Path

import pytest

from tests.nodes.site import tokens_in, until
from tests.support import first_hour
from tests.support.first_hour import Shell, lines_of
from tests.support.hosts import BRIDGE, TestHosts, needs_hosts
from tests.support.service_user import add_service_user

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, pytest.mark.timeout(1200)]

CLUSTER = "docs/start/cluster.md"
ONE_MACHINE_ONLY = ("make ", ". .venv/", ". data/")


def machine(hosts, number):
    """A terminal on a machine that has the package, a mounted disk and the manual's address."""
    host, folder = hosts[number], hosts.folder / f"home-{number}"
    (folder / "disk").mkdir(parents=True)
    add_service_user(host, 64901 + number)
    shell = Shell(folder, host.command())
    shell.run(f"PATH={Path(sys.executable).parent}:$PATH")
    shell.run(f"ip address add 192.0.2.1{number + 1}/24 dev {BRIDGE}")
    shell.run("mount -t tmpfs -o mode=755 none /srv; mkdir /srv/disk1; mount --bind disk /srv/disk1")
    # The host has an /etc of its own. Nobody is there to accept the guest's host key.
    shell.run(r"printf 'StrictHostKeyChecking accept-new\nUserKnownHostsFile /run/known\n' >/etc/ssh/ssh_config")
    return shell


def test_the_readme_and_the_first_steps_work_word_for_word():
    """Only the tokens are filled in. The cluster has flavors before it has a host."""
    init, *joins, apply = lines_of(CLUSTER, "Build a cluster of several machines")
    *log_in, add_compute = lines_of(CLUSTER, "Use it")
    with TestHosts(3, agents=False) as hosts:
        first, *others = (machine(hosts, number) for number in range(3))
        for shell, line, token in zip(others, joins, tokens_in(first.run(init)), strict=True):
            shell.run(line.replace("TOKEN", token))
        assert "tiny" in first.run("ringstead flavor list")
        completing = "_RINGSTEAD_COMPLETE=bash_complete COMP_WORDS='ringstead node drain n' COMP_CWORD=3 ringstead"
        assert "n1" in first.run(completing)
        first.run(f"script -qec '{apply}' /dev/null", "y\n")
        others[0].run(add_compute)
        until(lambda: [host["state"] for host in json.loads(first.run("ringstead host list --json"))] == ["up"])
        steps = [*lines_of("README.md"), *lines_of(first_hour.FIRST_STEPS)]
        first.follow([*log_in, *(line for line in steps if not line.startswith(ONE_MACHINE_ONLY))])
        first_hour.check_outcome(first)
