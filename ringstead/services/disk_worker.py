"""A worker of the service `ring-disks`: the process that has one busy disk. Only that service starts it.

It gets the settings that the service runs with, whatever the file says by now.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from ringstead.processes.life import SETTINGS_VARIABLE, Stop
from ringstead.processes.time_slice import ask_for_slice
from ringstead.services.run import run_process
from ringstead.settings.cluster_key import load_wire_key
from ringstead.settings.config import ComputeConfig
from ringstead.settings.config_file import parse
from ringstead.settings.isolation import isolated
from ringstead.settings.wire_tls import client_context, server_context

_SLICE_S: Final = 0.004
"""Longer than any other process's, so that the disks which are not busy, and the guests, need not wait for a core."""


async def _run(config: ComputeConfig, assignment: dict[str, Any], stop: Stop, ready: Callable[[], None]) -> None:
    """Work until the service or a signal ends it."""
    # After the logs are set up, these import a fifth less.
    from ringstead.services.compute import master_key_loader
    from scheduler.libvirt.ring_disks.workers.calls import Assignment
    from scheduler.libvirt.ring_disks.workers.worker import work
    from scheduler.libvirt.wire import Access

    async def follow_stop() -> None:
        await stop.wait()
        nursery.cancel_scope.cancel()

    key_file = config.cluster_key_file
    access = Access(load_wire_key(key_file), client_context(key_file), server_context(key_file))
    with isolated(key_file):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow_stop)
            ready()
            await work(Assignment(**assignment), config.host, config.data_dir, access, master_key_loader(config))
            nursery.cancel_scope.cancel()


def main() -> int:
    """Run the worker that the command line describes, and return the exit code."""
    ask_for_slice(_SLICE_S)
    assignment = json.loads(sys.argv[1])
    config = parse(ComputeConfig, os.environ.pop(SETTINGS_VARIABLE), base=Path.cwd(), source=SETTINGS_VARIABLE)
    name = f"{config.title}-worker-{assignment['number']}"
    config = replace(config, name=name, log_file=config.log_file and config.log_file.with_name(f"{name}.log"))
    return run_process(config, partial(_run, config, assignment))


if __name__ == "__main__":
    sys.exit(main())
