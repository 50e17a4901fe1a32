"""A service's held socket, and its handover from one supervisor to the next."""

from __future__ import annotations

import os
import signal
import sys
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio

from ringstead.processes import supervisor as supervisor_module
from ringstead.processes.life import Stop
from ringstead.processes.supervisor import ServiceSpec, State, Supervisor

GREETER = (sys.executable, str(Path(__file__).with_name("greeter.py")))


@pytest.fixture
def path():
    """A short one, for a socket."""
    with TemporaryDirectory(prefix="rs-", dir="/tmp") as folder:
        yield Path(folder, "held.sock")


def spec_of(path, *arguments):
    return ServiceSpec("first", "first", (*GREETER, *arguments), path.with_name("first.err"), listens_at=path)


@asynccontextmanager
async def running(supervisor):
    stop = Stop()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(supervisor.run, stop)
        await supervisor.started.wait()
        yield supervisor.services.get("first")
        stop.set()


async def greeting(path):
    """Return the pid of the process that answers."""
    async with await trio.open_unix_socket(path) as stream:
        return int(await stream.receive_some())


async def handed_over(*specs):
    supervisor = Supervisor(specs)
    async with running(supervisor):
        supervisor.keeps = "first"
    return supervisor.handover


async def test_a_client_waits_for_the_next_process(path):
    """It is not refused while the service has none."""
    async with running(Supervisor([spec_of(path)])) as service:
        old_pid = service.pid
        service.send(signal.SIGKILL)
        await service.until_down()
        assert await greeting(path) == service.pid != old_pid


async def test_a_held_service_refuses_clients(path):
    """They would wait for ever."""
    async with running(Supervisor([spec_of(path)])) as service:
        service.hold()
        await service.until_ready()
        with pytest.raises(ConnectionRefusedError):
            await greeting(path)
        service.release()
        await service.until_ready()
        assert await greeting(path) == service.pid


async def test_a_service_that_keeps_dying_refuses_clients(path, monkeypatch):
    monkeypatch.setattr(supervisor_module, "BACKLOG_DELAY_S_MAX", 0.0)
    async with running(Supervisor([spec_of(path)])) as service:
        async with await trio.open_unix_socket(path) as first:
            await first.receive_some()
        os.kill(service.pid, signal.SIGSTOP)
        os.waitpid(service.pid, os.WUNTRACED)
        async with await trio.open_unix_socket(path) as waiting:
            service.send(signal.SIGKILL)
            with pytest.raises(trio.BrokenResourceError):
                await waiting.receive_some()


async def test_a_deleted_socket_is_made_anew(path):
    async with running(Supervisor([spec_of(path)])) as service:
        path.unlink()
        service.send(signal.SIGKILL)
        await service.until_ready()
        assert await greeting(path) == service.pid


@pytest.mark.parametrize("arguments", [(), ("deaf",)])
async def test_a_kept_service_serves_until_it_is_replaced(path, monkeypatch, arguments):
    """The others stop. A replacement is no death, also if it takes a kill."""
    monkeypatch.setattr(supervisor_module, "REPLACE_S", 0.1)
    other = ServiceSpec("other", "other", GREETER, path.with_name("other.err"))
    old = Supervisor([spec_of(path, *arguments), other])
    async with running(old):
        old.keeps = "first"
    assert old.services["other"].pid == 0
    assert await greeting(path) == old.handover.pid
    async with running(Supervisor([spec_of(path)], inherited=old.handover)) as service:
        assert (service.state, service.pid) == (State.READY, old.handover.pid)
        await service.replace_inherited()
        await service.until_ready()
        assert await greeting(path) == service.pid != old.handover.pid
        assert (service.deaths, service.is_inherited) == (0, False)


async def test_a_kept_service_that_died_meanwhile_is_started_again(path):
    handover = await handed_over(spec_of(path))
    os.kill(handover.pid, signal.SIGKILL)
    os.waitid(os.P_PID, handover.pid, os.WEXITED | os.WNOWAIT)
    async with running(Supervisor([spec_of(path)], inherited=handover)) as service:
        assert await greeting(path) == service.pid != handover.pid
        assert service.deaths == 1


async def test_a_kept_service_that_is_no_longer_wanted_ends(path):
    Supervisor([], inherited=await handed_over(spec_of(path)))
    with pytest.raises(ConnectionRefusedError):
        await greeting(path)
