"""libvirt's live migration, carried through the two agents.

libvirt and QEMU use only Unix sockets, and the agents relay between them. So memory and disks travel over the nodes' TLS,
and a host opens no other port.

The source's agent is libvirt's client on both hosts. If it dies, libvirt ends the arriving domain and keeps the old one.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, get_args
from urllib.parse import parse_qs, quote, urlsplit

import libvirt
import trio

from scheduler.drivers.hypervisor import HypervisorError, MigrationFailed, Progress
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.agent.socket_folders import make_sockets_folder
from scheduler.libvirt.agent.sockets import listen_at
from scheduler.libvirt.agent.vms import checked_id
from scheduler.libvirt.calls.host import AwaitChange
from scheduler.libvirt.calls.moves import OpenTunnel, Passage, Prepared
from scheduler.libvirt.model import Move, Vm
from scheduler.libvirt.wire import Agent, first_error, relay

WATCH_S: Final = 1.0
LIBVIRT_SOCKETS: Final = (Path("/run/libvirt/virtqemud-sock"), Path("/run/libvirt/libvirt-sock"))
_FLAGS: Final = (
    libvirt.VIR_MIGRATE_LIVE
    | libvirt.VIR_MIGRATE_PAUSED  # the target resumes the guest when it has committed
    | libvirt.VIR_MIGRATE_AUTO_CONVERGE  # slow a guest that dirties memory faster than the network carries it
    | libvirt.VIR_MIGRATE_ABORT_ON_ERROR
    | libvirt.VIR_MIGRATE_UNSAFE  # libvirt guesses from the file system's type what is shared; we know it from its label
)


def sockets_folder(host: Host, move: Move) -> Path:
    """Return the folder for a move's sockets. Its name is short, since the path of a socket has at most 107 bytes."""
    return host.settings.migration_folder / checked_id(move.move_id)[:13]


async def send_domain(host: Host, vm: Vm, move: Move, domain: Domain, prepared: Prepared, progress: Progress) -> None:
    """Migrate the domain. It arrives paused, and is gone from here. Cancelling ends the migration."""
    target = Agent(*move.target_agent, host.access)
    folder = await make_sockets_folder(host, Path(prepared.sockets))
    try:
        with first_error():
            async with trio.open_nursery() as nursery:
                for passage in get_args(Passage):
                    listener = await listen_at(folder / passage)
                    await trio.Path(folder / passage).chmod(0o600 if passage == "libvirt" else 0o666)
                    forward = partial(_forward, target, OpenTunnel(vm.server_id, move.move_id, passage))
                    await nursery.start(trio.serve_listeners, forward, [listener])
                ended = trio.Event()
                nursery.start_soon(_watch, host, domain, target, progress)
                nursery.start_soon(_abort_unless, ended, host, domain)
                try:
                    await host.libvirt.call(_migrate, domain, prepared)
                finally:
                    ended.set()
                nursery.cancel_scope.cancel()
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _migrate(domain: Domain, prepared: Prepared) -> None:
    parameters: dict[str, object] = {
        libvirt.VIR_MIGRATE_PARAM_DEST_XML: prepared.domain,
        libvirt.VIR_MIGRATE_PARAM_URI: f"unix://{prepared.sockets}/memory",
    }
    flags = _FLAGS
    if prepared.devices:
        flags |= libvirt.VIR_MIGRATE_NON_SHARED_INC if prepared.shallow else libvirt.VIR_MIGRATE_NON_SHARED_DISK
        flags |= libvirt.VIR_MIGRATE_NON_SHARED_SYNCHRONOUS_WRITES  # or a busy guest's copy never catches up
        parameters[libvirt.VIR_MIGRATE_PARAM_MIGRATE_DISKS] = list(prepared.devices)
        parameters[libvirt.VIR_MIGRATE_PARAM_DISKS_URI] = f"unix://{prepared.sockets}/disks"
    connection = libvirt.open(f"qemu+unix:///system?socket={quote(prepared.sockets)}/libvirt")
    try:
        domain.migrate3(connection, parameters, flags)
    finally:
        with suppress(libvirt.libvirtError):
            connection.close()


async def _forward(target: Agent, call: OpenTunnel, local: trio.abc.Stream) -> None:
    async with await target.tunnel(call) as remote:
        await relay(local, remote)


async def _abort_unless(ended: trio.Event, host: Host, domain: Domain) -> None:
    """Abort the domain's migration if this is cancelled before `ended` is set.

    QEMU notices closed tunnels only at its next write.
    """
    try:
        await ended.wait()
    finally:
        if not ended.is_set():
            with trio.CancelScope(shield=True), suppress(HypervisorError):
                await host.libvirt.call(domain.abortJob)


async def _watch(host: Host, domain: Domain, target: Agent, progress: Progress) -> None:
    """Report a migration's progress until cancelled.

    Raises Unreachable when the target falls silent: a tunnel to it would wait for ever.
    """
    while True:
        await trio.sleep(WATCH_S)
        await target.call(AwaitChange("", 0))
        with suppress(HypervisorError):
            stats = await host.libvirt.call(domain.jobStats)
            if stats.get("data_total"):
                progress(1 - stats.get("data_remaining", 0) / stats["data_total"])


async def open_tunnel(host: Host, call: OpenTunnel, channel: Channel) -> None:
    vm = host.vms.find(call.server_id)
    if vm is None or vm.move is None or vm.move.move_id != call.move_id or not vm.is_arriving_at(host.uuid):
        raise MigrationFailed(f"host {host.name} does not expect this move")
    path = _libvirt_socket(host) if call.passage == "libvirt" else sockets_folder(host, vm.move) / call.passage
    async with await trio.open_unix_socket(path) as local:
        await relay(local, await channel.tunnel())


def _libvirt_socket(host: Host) -> Path:
    if named := parse_qs(urlsplit(host.libvirt.uri).query).get("socket"):
        return Path(named[0])
    return next((path for path in LIBVIRT_SOCKETS if path.exists()), LIBVIRT_SOCKETS[-1])


HANDLERS: Final[Handlers] = {OpenTunnel: open_tunnel}
