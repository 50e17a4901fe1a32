"""The service `ring-disks`: this host's copies of disks on the ring, and the disks that its guests use.

It is a process of its own, so that guests keep their disks while the agent restarts. It reads the agent's settings file,
so an upgraded host needs no new file, and an earlier release finds none that it would refuse. It imports neither libvirt
nor the object store.

SIGHUP ends it like SIGTERM, but sooner: a successor follows at once.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

import trio

from ringstead.errors import ConfigError
from ringstead.processes.fork_server import loaded_program, program_files, stamps
from ringstead.processes.held_socket import take_listener
from ringstead.processes.host_notes import note_host
from ringstead.processes.life import Stop
from ringstead.services.compute import child_environment, master_key_loader, module_command, serve_host
from ringstead.settings.config import ComputeConfig
from ringstead.settings.wire_tls import TlsFiles
from scheduler.libvirt.ring_disks.service import serve
from scheduler.libvirt.ring_disks.settings import DiskServiceSettings, WorkerSettings

_WORKERS_AT_LEAST: Final = 2
"""So that two busy disks never share a process, even on one core."""


def _worker_settings(config: ComputeConfig) -> WorkerSettings | None:
    """Return how this process starts workers; None if it is to start none."""
    if not config.ring_busy_requests:
        return None
    program = {**stamps(program_files()), **loaded_program()}  # a forked process has imported some files long ago
    return WorkerSettings(
        command=module_command("ringstead.services.disk_worker"),
        environment=child_environment(config),
        has_same_code=lambda: stamps(program) == program,
        count_max=max(_WORKERS_AT_LEAST, len(os.sched_getaffinity(0))),
        busy_per_s=config.ring_busy_requests,
        quiet_s=config.ring_quiet_s,
    )


async def run_ring_disks(config: ComputeConfig, stop: Stop, ready: Callable[[], None]) -> None:
    """Serve until told to stop. Raises RingsteadError if it cannot begin."""
    if not config.ring_address:
        raise ConfigError("this host has no disk service; it needs QEMU, and the setting `listen` or `ring_listen`")
    config.check_nbd_socket()
    node_list = TlsFiles(config.cluster_key_file).node_list
    replaced = trio.Event()

    def make_way() -> None:
        replaced.set()
        stop.set()

    stop.on_hangup = make_way
    settings = DiskServiceSettings(
        config.host,
        config.data_dir,
        config.ring_address,
        config.nbd_socket,
        config.boot_file,
        node_list,
        load_master_keys=master_key_loader(config),
        nbd_listener=take_listener(),
        is_replaced=replaced.is_set,
        workers=_worker_settings(config),
    )

    def started() -> None:
        note_host(config.socket_dir, config.title, config.data_dir)
        ready()

    await serve_host(config, serve, settings, stop, started)
