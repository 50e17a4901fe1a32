"""Running a host's network agent.

It is the one process of a node that needs root, so it is no child of `node run`: it has a systemd unit of its own. It reads
none of the node's files, and only the node's user can reach its socket.
"""

from __future__ import annotations

import grp
import os
import subprocess
import sys
from typing import NoReturn

from ringstead.errors import RingsteadError, UsageError
from ringstead.node.location import service_user
from ringstead.one_machine.hosts.requirements import find_program
from ringstead.settings.config import NETWORK_SOCKET, NETWORK_STATE
from scheduler.libvirt.network.requirements import BRIDGE_FILTER, missing_packages


def prepare_machine() -> None:
    """Raises RingsteadError unless the agent can work here."""
    if os.geteuid() != 0:
        raise RingsteadError("the network agent makes devices and firewall rules, so it needs root")
    if packages := missing_packages():
        raise RingsteadError(f"project networks need more packages: apt-get install {' '.join(packages)}")
    if not BRIDGE_FILTER.exists():
        _load_bridge_filter()


def _load_bridge_filter() -> None:
    """The module would also send the traffic of the operator's bridges through the host's firewall. That stays off."""
    if modprobe := find_program("modprobe"):
        subprocess.run([modprobe, "br_netfilter"], capture_output=True, check=False)
    if not BRIDGE_FILTER.exists():
        raise RingsteadError("security groups need the kernel module br_netfilter, and `modprobe br_netfilter` fails")
    for setting in BRIDGE_FILTER.glob("bridge-nf-call-*"):
        setting.write_text("0")


def become_agent(group: str | None) -> NoReturn:
    """Replace this process, so that root runs none of the command line's modules for long. Raises UsageError."""
    if group is None and (user := service_user()) is not None:
        group = grp.getgrgid(user.pw_gid).gr_name
    if group is not None and group not in {each.gr_name for each in grp.getgrall()}:
        raise UsageError(f"there is no group {group!r}; name the group of the user that runs the node")
    options = ("-I",) if sys.flags.isolated else ("-P",)
    arguments = (str(NETWORK_STATE), str(NETWORK_SOCKET), *([group] if group else []))
    os.execv(sys.executable, [sys.executable, *options, "-m", "scheduler.libvirt.network", *arguments])
