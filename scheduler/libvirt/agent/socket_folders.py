"""Folders for the sockets that the agent shares with QEMU: those of a migration and of a TPM."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import trio

from scheduler.libvirt.agent.host import Host


async def make_sockets_folder(host: Host, folder: Path) -> Path:
    """Create a folder for sockets, and return it.

    The folder is for this agent and QEMU alone: the guest's memory passes through it.
    """
    _, group = (await host.machine()).qemu_ids or (-1, -1)

    def make() -> None:
        for parent in reversed(folder.parents):
            if not parent.exists():
                parent.mkdir(exist_ok=True)
                parent.chmod(0o755)
        folder.mkdir(0o700, exist_ok=True)
        with suppress(PermissionError):  # a QEMU that runs as root needs no group
            os.chown(folder, -1, group)
        folder.chmod(0o770)

    await trio.to_thread.run_sync(make)
    return folder
