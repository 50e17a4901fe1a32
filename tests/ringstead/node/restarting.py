"""A supervisor with one forked service at the socket SOCKET, which restarts in place into COMMAND.

Usage: restarting.py SOCKET [COMMAND...]. Each program prints its own pid, and that of the service that answers.
With the COMMAND `fail` it gives up at once. With $SIGNAL_AT `end` or `start`, it gets SIGTERM just before or after `execve`.
"""

import os
import signal
import socket
import sys
from functools import partial
from pathlib import Path

import trio

from ringstead.node import in_place
from ringstead.processes import logs
from ringstead.processes.fork_server import ForkServer
from ringstead.processes.life import Stop, run_until_stopped
from ringstead.processes.supervisor import Handover, ServiceSpec, Supervisor


def report(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(path))
        print(os.getpid(), int(client.recv(20)), flush=True)


async def supervise(supervisor: Supervisor, path: Path, stop: Stop) -> None:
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


def signal_at(moment: str) -> None:
    if os.environ.get("SIGNAL_AT") == moment:
        os.kill(os.getpid(), signal.SIGTERM)


async def await_stop(stop: Stop) -> None:
    await stop.wait()
    print("asked to stop", flush=True)


def main(path: Path, command: list[str], inherited: Handover | None) -> None:
    if command == ["fail"]:
        sys.exit(1)
    if inherited is not None and "SIGNAL_AT" in os.environ:
        signal_at("start")
        run_until_stopped(await_stop)
        return
    server = ForkServer.start(lambda: None)
    logs.set_up("supervisor", file=path.with_name("supervisor.log"))
    greeter = (sys.executable, "-m", "tests.ringstead.processes.greeter")
    spec = ServiceSpec("first", "first", greeter, path.with_name("first.err"), listens_at=path)
    supervisor = Supervisor([spec], {"first": server}, inherited)
    supervisor.keeps = "first" if command else ""
    with in_place.handing_over(supervisor):
        run_until_stopped(partial(supervise, supervisor, path))
        server.close()
        if command:
            signal_at("end")
            in_place.execute(in_place.Program(command, os.environ, "."), supervisor.handover)


if __name__ == "__main__":
    with in_place.inheritance() as inherited:
        main(Path(sys.argv[1]), sys.argv[2:], inherited)
