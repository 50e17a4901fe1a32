"""A guest's screen and serial port as tunnels, and its console log.

The screen has no port: libvirt hands over a connected socket. The serial port's terminal is opened directly, because
libvirt's streams buffer without a limit when one end does not read. On a node, the port is a socket in the VM's folder.

virtlogd writes the log and rolls it over. Where QEMU writes it by itself, `trim_log` does.
"""

from __future__ import annotations

import os
import tty
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final
from weakref import WeakValueDictionary
from xml.etree import ElementTree

import libvirt
import trio

from scheduler.drivers.capabilities import LOG_BYTES_MAX
from scheduler.drivers.hypervisor import Refused, WrongState
from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.connection import Domain
from scheduler.libvirt.agent.files import write_file
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.calls.consoles import OpenScreen, OpenSerial, ReadLog
from scheduler.libvirt.wire import relay
from storage_node.wire.sockets import unix_name

LOG_FILE_BYTES_MAX: Final = 4 << 20
"""Twice the size at which virtlogd rolls over by default."""
_sessions: Final[WeakValueDictionary[tuple[str, str], trio.CancelScope]] = WeakValueDictionary()
"""The open serial connections, by host and server."""


async def _running(host: Host, server_id: str) -> Domain:
    vm = host.vms.get(server_id)
    if (domain := await host.domain(vm)) is None:
        raise WrongState(f"server {vm.name} does not run, so it has no console")
    if (await host.machine()).is_xen and os.geteuid() != 0:
        raise Refused(f"on Xen, consoles belong to root, and the agent of host {host.name} does not run as root")
    return domain


async def open_screen(host: Host, call: OpenScreen, channel: Channel) -> None:
    domain = await _running(host, call.server_id)
    if (machine := await host.machine()).is_xen:
        if not machine.has_hvm:
            raise Refused("a paravirtualized guest on Xen has no screen; use the serial console")
        with unix_name(str(host.vms.files(call.server_id).screen)) as path:
            screen = await trio.open_unix_socket(path)
        async with screen:
            await relay(await channel.tunnel(), screen)
        return
    screens = ElementTree.fromstring(await host.libvirt.call(domain.XMLDesc)).findall("devices/graphics")
    kinds = [screen.get("type") for screen in screens]
    if "vnc" not in kinds:
        raise Refused(
            "the server has no VNC screen; an adopted one with a video card gets it when it is stopped and started"
        )
    flags = libvirt.VIR_DOMAIN_OPEN_GRAPHICS_SKIPAUTH
    descriptor = await host.libvirt.call(domain.openGraphicsFD, kinds.index("vnc"), flags)
    async with trio.SocketStream(trio.socket.socket(fileno=descriptor)) as screen:
        await relay(await channel.tunnel(), screen)


def _terminal_of(domain: Domain) -> tuple[str | None, str | None]:
    root = ElementTree.fromstring(domain.XMLDesc())
    ports = (port for kind in ("serial", "console") for port in root.iterfind(f"devices/{kind}[@type='pty']/source"))
    return root.get("id"), next((port.get("path") for port in ports), None)


def _open_terminal(domain: Domain) -> int:
    """Open the domain's serial terminal in raw mode, and return its descriptor.

    Blocks. A terminal's name is used again, so the domain must still have it once it is open.
    """
    before = _terminal_of(domain)
    if (path := before[1]) is None:
        raise Refused("the server was started without a serial console; it gets one when it is stopped and started")
    descriptor = os.open(path, os.O_RDWR | os.O_NOCTTY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        if _terminal_of(domain) != before:
            raise WrongState("the server was stopped meanwhile")
        tty.setraw(descriptor)
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor


async def open_serial(host: Host, call: OpenSerial, channel: Channel) -> None:
    domain, key = await _running(host, call.server_id), (host.uuid, call.server_id)
    port: trio.abc.Stream
    if await trio.Path(socket := host.vms.files(call.server_id).serial_socket).is_socket():
        port = await trio.open_unix_socket(socket)  # QEMU accepts it when the earlier session has ended
    else:
        port = trio.lowlevel.FdStream(await host.libvirt.call(_open_terminal, domain))
    async with port:
        caller = await channel.tunnel()
        if earlier := _sessions.get(key):
            earlier.cancel()
        with trio.CancelScope() as scope:
            _sessions[key] = scope
            await relay(caller, port)


@contextmanager
def _opened(path: Path, flags: int) -> Iterator[BinaryIO]:
    """Open a file in QEMU's folder without following a link.

    QEMU may write to the folder, and must not make the agent read or cut another file.
    """
    with open(os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC), "rb") as file:
        yield file


def _tail(path: Path, length: int) -> bytes:
    # When virtlogd rolls a log over, the new file is root's until the server's next start.
    with suppress(FileNotFoundError, PermissionError), _opened(path, os.O_RDONLY) as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - length))
        return file.read(length)
    return b""


def _rolled(path: Path) -> Path:
    return path.with_name(f"{path.name}.0")


def log_tail(path: Path) -> bytes:
    """The last LOG_BYTES_MAX of a log and its predecessor. Blocks."""
    newer = _tail(path, LOG_BYTES_MAX)
    return _tail(_rolled(path), LOG_BYTES_MAX - len(newer)) + newer


def trim_log(path: Path) -> None:
    """Roll a log over that has grown too large. Its writer appends, so it goes on at the start. Blocks."""
    with suppress(FileNotFoundError):
        if path.lstat().st_size > LOG_FILE_BYTES_MAX:
            with _opened(path, os.O_RDWR) as file:
                write_file(_rolled(path), _tail(path, LOG_BYTES_MAX), 0o600)
                os.ftruncate(file.fileno(), 0)


async def read_log(host: Host, call: ReadLog, channel: Channel) -> bytes:
    host.vms.get(call.server_id)
    if host.libvirt.uri.startswith("xen"):  # the log needs no libvirt, so libvirt is not asked
        raise Refused("Xen keeps no console log; use the serial console")
    return await trio.to_thread.run_sync(log_tail, host.vms.files(call.server_id).console_log)


HANDLERS: Final[Handlers] = {OpenScreen: open_screen, OpenSerial: open_serial, ReadLog: read_log}
