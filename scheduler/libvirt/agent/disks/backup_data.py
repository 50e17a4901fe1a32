"""The calls that move backup data between this host and the object store. The backup worker does the work."""

from __future__ import annotations

from typing import Final

from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.calls.backup_worker import StartBackupWorker


async def start_backup_worker(host: Host, call: StartBackupWorker, channel: Channel) -> str:
    await host.backup_worker.require_running()
    return host.backup_worker.address


HANDLERS: Final[Handlers] = {StartBackupWorker: start_backup_worker}
