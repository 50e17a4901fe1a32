"""Runs dnsmasq for as long as the agent keeps a connection open. That connection is its standard input.

Problem: Debian 12's dnsmasq does not start without CAP_NET_ADMIN, which the node's processes must not have.

Idea: the package has a unit for this program, which systemd starts for each connection to `SOCKET`. It runs as a user of
its own, with that capability. Elsewhere the agent starts it as a child, with the agent's own rights.

Messages are lines of JSON. The agent sends a `Start`, and later `{"reserved": ADDRESSES}`. It gets `{"said": LINE}` for
dnsmasq's log, and `{"leases": LEASES}` when they change.

Invariants:
- The agent gives no path and no text of dnsmasq's settings, which could name a program to run. Every value is checked.
- dnsmasq never outlives this process. The kernel sees to that unless dnsmasq changes its user or group, so it keeps both.
"""

from __future__ import annotations

import base64
import json
import os
import select
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Interface
from pathlib import Path
from typing import Any, Final

from ringstead.errors import UsageError
from ringstead.node.netboot import dhcp

SOCKET: Final = Path("/run/ringstead-dhcp.sock")
MESSAGE_BYTES_MAX: Final = 16 << 20
LEASES_POLL_S: Final = 1.0


@dataclass(frozen=True)
class Start:
    """The first message.

    settings   the fields of a `Dhcp`
    address    the node's, with its prefix length
    share      the index of its share; None for a proxy
    loaders    the files for TFTP, in base64
    """

    settings: Mapping[str, Any]
    address: str
    http_port: int
    share: int | None
    loaders: Mapping[str, str]
    leases: dhcp.Leases
    reserved: Sequence[str]


def find_dnsmasq() -> str | None:
    return shutil.which("dnsmasq", path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")


def _write_files(start: Start, folder: Path) -> dhcp.Share | None:
    """Check the agent's first message, and write dnsmasq's files for it. Returns the share to lease; None for a proxy."""
    given = start.settings
    own = IPv4Interface(start.address)
    addresses = f"{given['first']}-{given['last']}" if start.share is not None else None
    settings = dhcp.Dhcp.parse(given["interface"], addresses, given["gateway"] or None, tuple(given["dns"]))
    share = None
    if start.share is not None:
        index = range(dhcp.SHARE_COUNT).index(start.share)  # raises ValueError for anything else
        share = settings.share(index)
    (folder / "tftp").mkdir()
    for name in dhcp.LOADERS.values():
        (folder / "tftp" / name).write_bytes(base64.b64decode(start.loaders[name]))
    (folder / "leases").write_text(dhcp.lease_file(start.leases, share) if share else "")
    _reserve(start.reserved, share, folder)
    url = f"http://{own.ip}:{int(start.http_port)}/boot.ipxe"
    (folder / "dnsmasq.conf").write_text(dhcp.settings(settings, own, share, url, folder))
    return share


def _reserve(addresses: Sequence[str], share: dhcp.Share | None, folder: Path) -> None:
    """Atomically replace the file of the addresses that dnsmasq must not lease."""
    (folder / "draft").write_text(dhcp.reservations(addresses, share) if share else "")
    (folder / "draft").replace(folder / "reserved")


class _Lines:
    """Whole lines from a descriptor."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._rest = b""

    def fileno(self) -> int:
        return self._descriptor

    def read(self) -> list[bytes]:
        """Read once, and return the lines that this completes. Raises EOFError at the end, or if a line is too long."""
        piece = os.read(self._descriptor, 1 << 20)
        if not piece or len(self._rest) > MESSAGE_BYTES_MAX:
            raise EOFError
        *lines, self._rest = (self._rest + piece).split(b"\n")
        return lines


def _send(agent: socket.socket, **message: object) -> None:
    """Send the agent one message, as a line of JSON."""
    agent.sendall(json.dumps(message).encode() + b"\n")


def _serve(agent: socket.socket, folder: Path) -> None:
    """Run dnsmasq as the agent's first message says. Pass on its log and leases, and the agent's reservations.

    It ends with EOFError when either of them ends. The agent sends nothing after `Start` until dnsmasq has said that it
    runs.
    """
    orders = _Lines(agent.fileno())
    first: list[bytes] = []
    while not first:
        first = orders.read()
    share = _write_files(Start(**json.loads(first[0])), folder)
    options = ["--keep-in-foreground", "--pid-file", "--log-facility=-", "--user=root", "--group=root"]
    with subprocess.Popen(
        ["setpriv", "--pdeathsig=KILL", find_dnsmasq() or "dnsmasq", f"--conf-file={folder}/dnsmasq.conf", *options],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        env={**os.environ, "LC_ALL": "C"},
    ) as dnsmasq:
        assert dnsmasq.stderr is not None
        log = _Lines(dnsmasq.stderr.fileno())
        sent_leases = ""
        try:
            while True:
                readable = select.select([orders, log], [], [], LEASES_POLL_S)[0]
                leases = (folder / "leases").read_text(errors="replace")
                if leases != sent_leases:
                    _send(agent, leases=dhcp.parse_leases(leases))
                    sent_leases = leases
                if log in readable:
                    for line in log.read():
                        _send(agent, said=line.decode(errors="replace").split(": ", 1)[-1])
                if orders in readable:
                    for line in orders.read():
                        _reserve(json.loads(line)["reserved"], share, folder)
                        dnsmasq.send_signal(signal.SIGHUP)
        finally:
            dnsmasq.kill()


def main() -> None:
    """Run dnsmasq in a temporary folder for the agent that is connected at standard input, and tell it of a failure."""
    os.umask(0o022)  # as root, dnsmasq sends only files that everybody may read
    with socket.socket(fileno=0) as agent, suppress(EOFError, ConnectionError):
        agent.setblocking(True)
        try:
            with tempfile.TemporaryDirectory(prefix="ringstead-dhcp-") as folder:
                _serve(agent, Path(folder))
        except (UsageError, ValueError, TypeError, KeyError, OSError) as error:
            _send(agent, said=f"its launcher has failed: {error}")


if __name__ == "__main__":
    main()
