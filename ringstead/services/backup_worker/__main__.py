"""Runs a host's backup worker: `python -m ringstead.services.backup_worker LISTENER AGENT`.

The arguments are descriptors, see `WorkerCommand`. It gets the settings that the agent runs with.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import trio

from ringstead.errors import ConfigError
from ringstead.processes.life import SETTINGS_VARIABLE, Stop
from ringstead.processes.time_slice import ask_for_slice
from ringstead.services.run import run_process
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.config import ComputeConfig
from ringstead.settings.config_file import parse
from ringstead.settings.isolation import isolated

NICENESS: Final = 5
"""It gets a third as much of a busy core as a guest or the disk service. A guest may wait for one of its blocks."""
_SLICE_S: Final = 0.005
"""Longer than any other process's, so that each of them interrupts it when it wakes."""


async def _run(
    config: ComputeConfig, listening: socket.socket, agent: socket.socket, stop: Stop, ready: Callable[[], None]
) -> None:
    """Work until the worker is idle, or a signal ends it. Raises RingsteadError if it cannot begin."""
    # After the logs are set up, these import less.
    from ringstead.services.backup_worker.store import open_backups
    from scheduler.libvirt.backup_worker.service import answer_pings, serve
    from scheduler.libvirt.calls.backup_worker import READY
    from scheduler.libvirt.wire import Access

    async def follow_stop() -> None:
        await stop.wait()
        nursery.cancel_scope.cancel()

    try:
        access = Access(load_wire_key(config.cluster_key_file))
        with isolated(config.cluster_key_file):
            async with open_backups(config) as store, trio.open_nursery() as nursery:
                nursery.start_soon(follow_stop)
                ready()
                agent.send(READY)
                nursery.start_soon(answer_pings, agent)
                await serve(config.host, access, store, listening)
                nursery.cancel_scope.cancel()
    except ConfigError as error:
        with suppress(OSError):
            agent.send(str(error).encode())
        raise


def main() -> int:
    """Run the worker, and return the exit code."""
    os.nice(NICENESS)
    ask_for_slice(_SLICE_S)
    listening, agent = (socket.socket(fileno=int(number)) for number in sys.argv[1:])
    listening.set_inheritable(False)
    agent.set_inheritable(False)
    config = parse(ComputeConfig, os.environ.pop(SETTINGS_VARIABLE), base=Path.cwd(), source=SETTINGS_VARIABLE)
    name = f"{config.title}-backups"
    log_file = config.log_file and config.log_file.with_name(f"{name}.log")
    return run_process(replace(config, name=name, log_file=log_file), partial(_run, config, listening, agent))


if __name__ == "__main__":
    sys.exit(main())
