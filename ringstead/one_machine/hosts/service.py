"""The service `hosts` of a one-machine cluster: `python -m ringstead.one_machine.hosts.service DATA`.

It stands for the machines: it boots the hosts, and starts their daemons again when they die. The compute agents and disk
services run apart from it. When it is asked to stop, it shuts the guests down first. When it is killed, the hosts
lose power.

Invariants:
- The controller has stopped before the guests do. Its records still say that they run, so it starts them again when it sees
  that their hosts have booted.
- The guests have stopped before the disk services do, so they can write what they have cached.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from ringstead.errors import RingsteadError
from ringstead.one_machine.hosts.entering import note_pid
from ringstead.one_machine.hosts.folder import COMPUTE_INSIDE, HOSTS, SHARED_INSIDE, SHUT_DOWN_S, HostsFolder
from ringstead.one_machine.hosts.host import LocalHost
from ringstead.one_machine.hosts.mounts import QEMU_ID
from ringstead.one_machine.hosts.session import SessionHost
from ringstead.one_machine.hosts.switch import Switch
from ringstead.processes import logs
from ringstead.processes.control import Answer, control_path, serve_control
from ringstead.processes.life import Stop, one_failure, run_until_stopped, take_ready_pipe, tie_to_supervisor

MAINTAIN_S: Final = 1.0
ASK_AGAIN_EVERY: Final = 4
"""Rounds between presses of the power button. A guest that is still booting misses it."""

log = structlog.get_logger("ringstead.hosts")


def allows_other_owners(folder: Path) -> bool:
    """Whether files there can be given to QEMU's user. Some network and foreign file systems refuse, or ignore it."""
    with suppress(OSError), tempfile.TemporaryFile(dir=folder) as file:
        os.fchown(file.fileno(), QEMU_ID, QEMU_ID)
        return os.fstat(file.fileno()).st_uid == QEMU_ID
    return False


class Machines:
    """The hosts and their switch. Methods block, and raise ServiceFailed or OSError."""

    def __init__(self, folder: HostsFolder, stack: ExitStack) -> None:
        """`stack` ends all that is started."""
        self.hosts: list[LocalHost | SessionHost] = []
        self.held_off: set[str] = set()
        self._switch: Switch | None = None
        logs_dir = folder.data / "logs"
        if folder.is_session:
            name = folder.host(1).name
            self.hosts.append(SessionHost(name, folder.session, folder.session_sockets, logs_dir / f"{name}.err"))
        else:
            self._switch = Switch(folder.switch, logs_dir / "switch.err")
            stack.callback(self._switch.close)
            note_pid(folder.switch, self._switch.namespaces.pid)
            as_root = not allows_other_owners(folder.path)
            for number in folder.numbers:
                own = folder.host(number)
                binds = {folder.data: folder.data, COMPUTE_INSIDE: own / "compute", SHARED_INSIDE: folder.shared}
                host_log = logs_dir / f"{own.name}.err"
                network_log = logs_dir / f"network-{number}.err"
                self.hosts.append(
                    LocalHost(
                        own.name, number, own / "system", host_log, binds, qemu_as_root=as_root, network_log=network_log
                    )
                )
        for host in self.hosts:
            stack.callback(host.power_cut)

    def maintain(self) -> None:
        """Start whatever should run and does not."""
        if (switch := self._switch) is not None:
            if not switch.namespaces.is_alive:
                raise RingsteadError("the hosts' switch was killed")
            if switch.dhcp.poll() is not None:
                log.warning("dnsmasq has ended, and is started again")
                switch.dhcp = switch.start_dhcp()
        for host in self.hosts:
            if host.name in self.held_off:
                host.power_cut()
            elif not host.is_on:
                self._boot(host)
            elif isinstance(host, LocalHost):
                for daemon in [name for name, process in host.daemons.items() if process.poll() is not None]:
                    log.warning("a daemon has ended, and is started again", host=host.name, daemon=daemon)
                    host.start_daemon(daemon)

    def _boot(self, host: LocalHost | SessionHost) -> None:
        log.info("a host boots", host=host.name)
        host.power_cut()
        if isinstance(host, SessionHost):
            host.power_on()
            host.await_daemons()
        else:
            assert self._switch is not None
            host.power_on(self._switch)
            host.await_daemons()
            note_pid(host.folder.parent, host.namespaces.pid)


async def shut_down_guests(host: LocalHost | SessionHost) -> None:
    """Return when the host has no guests. A paused one is resumed first, so that it can write what it has cached."""

    async def virsh(*arguments: str) -> subprocess.CompletedProcess[bytes]:
        command = [*host.virsh(), "--quiet", *arguments]
        return await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)

    rounds = 0
    while host.is_on and ((listed := await virsh("list", "--uuid")).returncode or listed.stdout.strip()):
        if rounds % ASK_AGAIN_EVERY == 0:
            for uuid in listed.stdout.decode().split():
                await virsh(f"resume {uuid}; shutdown {uuid}")
        rounds += 1
        await trio.sleep(MAINTAIN_S)


async def _run(folder: HostsFolder, ready: Callable[[], None], stop: Stop) -> None:
    async def maintain() -> None:
        async with maintaining:
            await trio.to_thread.run_sync(machines.maintain)

    async def power(request: Mapping[str, Any]) -> Answer:
        """Cut a host's power, or restore it, to see what the cluster does."""
        (machines.held_off.discard if request["on"] else machines.held_off.add)(str(request["host"]))
        await maintain()
        return {"on": [host.name for host in machines.hosts if host.is_on]}

    async def shut_down(_: Mapping[str, Any]) -> Answer:
        """Shut all guests down, once."""
        with trio.move_on_after(SHUT_DOWN_S) as scope:
            async with trio.open_nursery() as nursery:
                while with_guests:
                    nursery.start_soon(shut_down_guests, with_guests.pop())
        if scope.cancelled_caught:
            log.warning("guests did not shut down, and lose their power", waited_s=SHUT_DOWN_S)
        return {}

    maintaining = trio.Lock()
    with ExitStack() as stack:
        machines = Machines(folder, stack)
        with_guests = list(machines.hosts)
        await maintain()
        async with trio.open_nursery() as nursery:
            operations = {"power": power, "shut_down_guests": shut_down}
            await nursery.start(serve_control, control_path(folder.data / "run", HOSTS), operations)
            ready()
            while not stop.asked:
                await maintain()
                with trio.move_on_after(MAINTAIN_S):
                    await stop.wait()
            nursery.cancel_scope.cancel()
        await shut_down({})


def main(data: Path) -> None:
    tie_to_supervisor()
    ready = take_ready_pipe()
    logs.set_up(HOSTS, file=data / "logs" / f"{HOSTS}.log")
    try:
        with one_failure():
            run_until_stopped(partial(_run, HostsFolder(data), ready))
    except (RingsteadError, OSError) as error:
        sys.exit(f"ringstead: {error}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
