"""Runs one file reader's VM, with the export of its disks.

Invariant: no crash leaves either behind. The export is a call to the backup worker, and ends with its connection. libvirt
destroys the domain when the agent's connection closes. If libvirt dies too, the next agent finds the domain by its name.
"""

from __future__ import annotations

import secrets
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import libvirt
import trio

from scheduler.backup_files.dialogue import Dialogue, packed_program
from scheduler.backup_files.verbs import ReaderSpec
from scheduler.drivers.hypervisor import HypervisorError, NextHost, Refused, TryAgain, Unreachable
from scheduler.libvirt.agent.file_readers.domain import NBD_SOCKET, PORT_SOCKET, reader_xml
from scheduler.libvirt.agent.file_readers.images import image_folder
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.socket_folders import make_sockets_folder
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.calls.backup_worker import worker_address
from scheduler.libvirt.calls.file_readers import DOMAIN_PREFIX, FETCHED, ServeBackupDisks
from scheduler.libvirt.wire import Agent, first_error

BOOT_S_MAX: Final = 300.0
"""Seconds are usual, but an emulated CPU on a busy host can be very slow."""


def _prefix(host: Host) -> str:
    return f"{DOMAIN_PREFIX}{host.uuid[:8]}-"


def new_name(host: Host) -> str:
    """Return a name for a domain and its folder of sockets, which other guests' QEMUs cannot guess."""
    return _prefix(host) + secrets.token_hex(8)


def _sockets_parent(host: Host) -> Path:
    is_session = "///session" in host.settings.libvirt_uri
    return Path(tempfile.gettempdir()) if is_session else host.settings.migration_folder


@asynccontextmanager
async def running(host: Host, name: str, spec: ReaderSpec, fetched: Callable[[int], None]) -> AsyncIterator[Dialogue]:
    """Boot a reader for the block. `fetched` is told the sum of the bytes that came from the store.

    Raises HypervisorError, BadReply and OSError, also by interrupting the block.
    """
    sockets = await make_sockets_folder(host, _sockets_parent(host) / name)
    try:
        with first_error():
            async with trio.open_nursery() as nursery, await listen_at(sockets / PORT_SOCKET) as listener:
                (sockets / PORT_SOCKET).chmod(0o666)  # the folder decides who may connect
                await nursery.start(_export, host, spec, sockets / NBD_SOCKET, fetched)
                async with _domain(host, name, spec, sockets), await listener.accept() as port:
                    dialogue = Dialogue(port)
                    with trio.move_on_after(BOOT_S_MAX) as booting:
                        await dialogue.start(await trio.to_thread.run_sync(packed_program))
                    if booting.cancelled_caught:
                        raise Refused(f"the file reader did not boot in {BOOT_S_MAX:.0f} s on host {host.name}")
                    yield dialogue
                nursery.cancel_scope.cancel()
    finally:
        shutil.rmtree(sockets, ignore_errors=True)


async def _export(
    host: Host, spec: ReaderSpec, socket: Path, fetched: Callable[[int], None], task_status: trio.TaskStatus[None]
) -> None:
    """Have the backup worker export the disks, until cancelled. Started once it listens."""
    worker = Agent(host.name, worker_address(host.settings.folder), host.access)
    if host.settings.backup_worker is not None:
        await host.backup_worker.require_running()
    try:
        async with worker.download(ServeBackupDisks(spec.source_id, spec.backup_id, str(socket))) as counts:
            task_status.started()
            async for count in counts:
                fetched(FETCHED.unpack(count)[0])
    except Unreachable as error:
        raise TryAgain(f"the backup worker of host {host.name} has ended or hangs; try again") from error


@asynccontextmanager
async def _domain(host: Host, name: str, spec: ReaderSpec, sockets: Path) -> AsyncIterator[None]:
    """Keep the reader's domain for the block. Raises NextHost."""
    machine = await host.machine()
    qemu_ids = None if host.group is None else machine.qemu_ids
    xml = reader_xml(name, machine.hypervisor, image_folder(host, spec.image_md5), sockets, spec.disk_count, qemu_ids)
    try:
        domain = await host.libvirt.call(host.libvirt.connection.createXML, xml, libvirt.VIR_DOMAIN_START_AUTODESTROY)
    except Refused as error:
        raise NextHost(f"the file reader does not start: {error}") from error
    try:
        yield
    finally:
        with trio.CancelScope(shield=True), suppress(HypervisorError):  # `remove_leftovers` tries again
            await host.libvirt.call(domain.destroy)


async def remove_leftovers(host: Host, is_wanted: Callable[[str], bool]) -> None:
    """Destroy this host's reader domains whose names are not wanted, and remove their sockets. Raises HypervisorError."""

    def domains(connection: Any) -> Collection[tuple[str, Any]]:
        return [(each.name(), each) for each in connection.listAllDomains() if each.name().startswith(_prefix(host))]

    for name, domain in await host.libvirt.call(domains, host.libvirt.connection):
        if not is_wanted(name):
            await host.libvirt.call(domain.destroy)
    with suppress(OSError):
        for folder in _sockets_parent(host).glob(f"{_prefix(host)}*"):
            if not is_wanted(folder.name):
                shutil.rmtree(folder)
