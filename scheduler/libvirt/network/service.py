"""The network agent's process.

It runs as root, apart from the compute agent, which then needs no privileges. It takes calls only at a Unix socket, and has
no settings: all that it knows comes with the plan. Devices, rules and daemons outlive it, so it can be killed at any moment.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from scheduler.drivers.hypervisor import HypervisorError, Refused
from scheduler.libvirt.agent.channel import answer
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.network import drill, taps
from scheduler.libvirt.network.agent import HANDLERS, NetworkAgent
from scheduler.libvirt.network.converge import Switch
from scheduler.libvirt.network.leases.runner import LeaseRunner, MakeSigner
from scheduler.libvirt.network.store import PlanStore

RUNTIME_FOLDER: Final = Path("/run/ringstead-network")


async def serve(
    state_folder: Path,
    socket_path: Path,
    group: str = "",
    make_signer: MakeSigner | None = None,
    *,
    task_status: trio.TaskStatus[NetworkAgent] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run until cancelled; started once it listens. Root and `group` may call. Raises OSError and Refused."""
    if os.geteuid():
        raise Refused("the network agent must run as root")
    _make_folders(state_folder)
    with (RUNTIME_FOLDER / "agent.lock").open("a") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Refused("another network agent runs on this host") from None
        with suppress(HypervisorError, OSError):  # a host without nftables reports that later
            await drill.end_cut()
        store = PlanStore(state_folder / "plan.sqlite")
        head, plan = store.read()
        async with trio.open_nursery() as nursery:
            switch = Switch(RUNTIME_FOLDER, nursery, head.identity.host_id, plan, await taps.read_taps())
            leases = LeaseRunner(switch, state_folder, RUNTIME_FOLDER, make_signer)
            agent = NetworkAgent(store, head, switch, leases, RUNTIME_FOLDER)
            await nursery.start(agent.watch_devices)
            nursery.start_soon(agent.leases.run)
            nursery.start_soon(switch.converge)
            nursery.start_soon(switch.keep)
            listener = await _listen(socket_path, group)
            await nursery.start(trio.serve_listeners, partial(answer, agent, HANDLERS), [listener])
            task_status.started(agent)


def _make_folders(state_folder: Path) -> None:
    os.umask(0o022)
    state_folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    RUNTIME_FOLDER.mkdir(exist_ok=True)


async def _listen(path: Path, group: str) -> trio.SocketListener:
    """Listen at a Unix socket that `group` may use. Under the umask, only root can connect until the mode is set."""
    listener = await listen_at(path)
    try:
        shutil.chown(path, group=group or os.getegid())
    except LookupError:
        raise Refused(f"there is no group {group}") from None
    await trio.Path(path).chmod(0o660 if group else 0o600)
    return listener
