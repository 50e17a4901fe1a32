"""The agent's end of its connection to `launcher`, which runs dnsmasq. dnsmasq's log goes into the agent's.

Invariant: dnsmasq ends with this connection, and so with the agent. Otherwise it would lease addresses by old settings.
"""

from __future__ import annotations

import json
import re
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from ringstead.node.netboot import launcher
from ringstead.node.netboot.dhcp import Leases

START_S_MAX: Final = 30.0
STOP_S_MAX: Final = 10.0
_NO_RIGHTS: Final = (
    "dnsmasq needs CAP_NET_ADMIN and CAP_NET_BIND_SERVICE; with the Debian package, run "
    "`systemctl start ringstead-dhcp.socket`"
)
_BROKEN: Final = (trio.BrokenResourceError, trio.ClosedResourceError)

log = structlog.get_logger("ringstead.netboot")


def _says_no_rights(line: str) -> bool:
    """Tell whether a line of dnsmasq's log says that it lacks a capability. Only this text tells that."""
    return bool(re.search(r"required capability|bind .*: Permission denied", line))


def _says_started(line: str) -> bool:
    """Tell whether a line of dnsmasq's log says that it serves. Only this text tells that."""
    return line.startswith("started, version")


class Dnsmasq:
    """One process, with one set of settings. `leases` are those that it has now."""

    def __init__(self, unit_socket: Path | None) -> None:
        """Connect to the launcher's systemd socket or, without one, start the launcher as a child. Raises OSError."""
        self.leases: Leases = {}
        self._child: subprocess.Popen[bytes] | None = None
        self._complaint = ""
        self._has_started = False
        self._tried = trio.Event()
        self._ended = trio.Event()
        if unit_socket is None:
            ours, theirs = socket.socketpair()
            with theirs:
                command = [sys.executable, "-I" if sys.flags.isolated else "-P", "-m", launcher.__name__]
                self._child = subprocess.Popen(command, stdin=theirs.fileno(), cwd="/")
        else:
            ours = socket.socket(socket.AF_UNIX)
            ours.setblocking(False)
            ours.connect(str(unit_socket))
        self._stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))

    @property
    def runs(self) -> bool:
        """Whether the connection to the launcher is still open, and so dnsmasq has not ended."""
        return not self._ended.is_set()

    async def start(self, start: launcher.Start, nursery: trio.Nursery) -> str:
        """Start dnsmasq, and wait until it serves. Return why it does not; empty if it does.

        It ends with the nursery at the latest.
        """
        nursery.start_soon(self._watch)
        with trio.move_on_after(START_S_MAX):
            await self._send(asdict(start))
            await self._tried.wait()
        if self._has_started:
            return ""
        await self.stop()
        if _says_no_rights(self._complaint):
            return _NO_RIGHTS
        return f"dnsmasq does not start: {self._complaint or 'it said nothing'}"

    async def reserve(self, addresses: Sequence[str]) -> None:
        """Replace the list of addresses that dnsmasq must not lease."""
        await self._send({"reserved": addresses})

    async def stop(self) -> None:
        """End dnsmasq, and wait for that. Its ports are free afterwards, unless the launcher hangs."""
        with trio.move_on_after(STOP_S_MAX), suppress(*_BROKEN):
            await self._stream.send_eof()
            await self._ended.wait()

    async def _send(self, message: Mapping[str, Any]) -> None:
        """Send the launcher one message. A broken connection is no error here."""
        with suppress(*_BROKEN):  # `runs` tells
            await self._stream.send_all(json.dumps(message).encode() + b"\n")

    async def _watch(self) -> None:
        """Take in the launcher's messages until its connection ends. Then mark dnsmasq as ended, and reap the child."""
        rest = b""
        try:
            with self._stream.socket, suppress(*_BROKEN):
                async for piece in self._stream:
                    *lines, rest = (rest + piece).split(b"\n")
                    for line in lines:
                        self._take(json.loads(line))
        finally:
            self._tried.set()
            self._ended.set()
            if self._child is not None:
                with trio.CancelScope(shield=True, relative_deadline=STOP_S_MAX):
                    await trio.to_thread.run_sync(self._child.wait, abandon_on_cancel=True)

    def _take(self, message: Mapping[str, Any]) -> None:
        """Take in one message of the launcher: the present leases, or a line of dnsmasq's log."""
        if "leases" in message:
            self.leases = {address: (until_s, mac) for address, (until_s, mac) in message["leases"].items()}
        elif said := message.get("said"):
            log.info("dnsmasq", said=said)
            self._complaint = self._complaint or said
            if _says_started(said):
                self._has_started = True
                self._tried.set()
