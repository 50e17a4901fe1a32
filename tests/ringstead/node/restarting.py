"""A supervisor with one forked service at the socket SOCKET, which restarts in place into COMMAND.

Usage: restarting.py SOCKET [COMMAND...]. Each program prints its own pid, and that of the service that answers.
With the COMMAND `fail` it gives up at once.
"""

import os
import socket
import sys
from pathlib import Path

import trio

from ringstead.node import in_place
from ringstead.processes import logs
from ringstead.processes.fork_server import ForkServer
from ringstead.processes.life import Stop
from ringstead.processes.supervisor import Handover, ServiceSpec, Supervisor


def report(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        print(os.getpid(), int(client.recv(20)), flush=True)


async def supervise(supervisor: Supervisor, path: Path) -> None:
    stop = Stop()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(supervisor.run, stop)
        await supervisor.started.wait()
        report(path)
        service = supervisor.services["first"]
        if service.is_inherited:
            await service.replace_inherited()
            await service.until_ready()
            report(path)
        stop.set()


def main(path: Path, command: list[str], inherited: Handover | None) -> None:
    if command == ["fail"]:
        sys.exit(1)
    server = ForkServer.start(lambda: None)
    logs.set_up("supervisor", file=path.with_name("supervisor.log"))
    greeter = (sys.executable, "-m", "tests.ringstead.processes.greeter")
    spec = ServiceSpec("first", "first", greeter, path.with_name("first.err"), listens_at=path)
    supervisor = Supervisor([spec], {"first": server}, inherited)
    supervisor.keeps = "first" if command else ""
    trio.run(supervise, supervisor, path)
    server.close()
    if command:
        in_place.execute(in_place.Program(command, os.environ, "."), supervisor.handover)


if __name__ == "__main__":
    with in_place.inheritance() as inherited:
        main(Path(sys.argv[1]), sys.argv[2:], inherited)
