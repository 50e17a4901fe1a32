"""Running a host's network agent.

It is the one process of a node that needs root, so it is no child of `node run`: it has a systemd unit of its own. It reads
none of the node's files, and only the node's user can reach its socket.
"""

from __future__ import annotations

import grp
import os
import sys
from typing import NoReturn

from ringstead.errors import RingsteadError
from ringstead.node.location import service_user
from ringstead.settings.config import NETWORK_SOCKET, NETWORK_STATE
from scheduler.libvirt.network_needs import missing_packages


def become_agent(group: str | None) -> NoReturn:
    """Replace this process with the agent, which loads few modules. `group` may call it. Raises RingsteadError."""
    if os.geteuid() != 0:
        raise RingsteadError("the network agent makes devices and firewall rules, so it needs root")
    if packages := missing_packages():
        raise RingsteadError(f"project networks need more packages: apt-get install {' '.join(packages)}")
    if group is None and (user := service_user()) is not None:
        group = grp.getgrgid(user.pw_gid).gr_name
    options = ("-I",) if sys.flags.isolated else ("-P",)
    arguments = (str(NETWORK_STATE), str(NETWORK_SOCKET), *([group] if group else []))
    os.execv(sys.executable, [sys.executable, *options, "-m", "scheduler.libvirt.network", *arguments])
