"""Running a host's network agent.

It is the one process of a node that needs root, so it is no child of `node run`: it has a systemd unit of its own. Of the
node's files it reads only the identity and the list of nodes, and only the node's user can reach its socket. Without that
unit, root starts it in the background together with the node. Either way it outlives `node stop`, as the guests do.
"""

from __future__ import annotations

import grp
import os
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from ringstead.errors import RingsteadError
from ringstead.node.location import service_user
from ringstead.settings.config import NETWORK_SOCKET, NETWORK_STATE
from ringstead_common.waiting import polls
from scheduler.libvirt.network_needs import missing_packages

LOG_FILE: Final = NETWORK_STATE / "agent.log"
START_S_MAX: Final = 30.0


def is_listening(path: Path) -> bool:
    """Whether an agent is at this socket. One that was killed leaves the file behind."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.settimeout(1.0)
        return probe.connect_ex(str(path)) == 0


def start_agent(group_id: int) -> None:
    """Start the network agent in the background, unless it runs, and wait for it. This needs root.

    A failure is in LOG_FILE; the node can run without the agent.
    """
    if is_listening(NETWORK_SOCKET):
        return
    command = [sys.executable, "-I" if sys.flags.isolated else "-P", "-m", "ringstead", "node", "run-network"]
    with suppress(KeyError):
        command += ["--group", grp.getgrgid(group_id).gr_name]
    NETWORK_STATE.mkdir(parents=True, exist_ok=True, mode=0o700)
    with LOG_FILE.open("ab") as log:
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/", start_new_session=True
        )
    for _ in polls(START_S_MAX, 0.2):
        if process.poll() is not None or is_listening(NETWORK_SOCKET):
            break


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
    os.execv(sys.executable, [sys.executable, *options, "-m", "ringstead.node.network_main", *arguments])
