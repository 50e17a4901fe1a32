"""The IP addresses of this machine's interfaces, from rtnetlink(7). Any user can ask.

Rejected: running `ip address`. Idle nodes ask every few seconds, and a storage node need not have that program.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

_MESSAGE: Final = struct.Struct("=IHHII")
_ATTRIBUTE: Final = struct.Struct("=HH")
_IFADDRMSG_BYTES: Final = 8
_NLMSG_DONE, _RTM_NEWADDR, _RTM_GETADDR = 3, 20, 22
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_DUMP_REQUEST: Final = 0x301


def interface_addresses() -> tuple[str, ...]:
    """Return this machine's addresses, sorted, without loopback and link-local ones, to which nothing is routed.

    Raises OSError.
    """
    found = map(ip_address, _dump())
    return tuple(sorted({str(each) for each in found if not each.is_loopback and not each.is_link_local}))


def _dump() -> Iterator[bytes]:
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE) as kernel:
        length = _MESSAGE.size + _IFADDRMSG_BYTES
        kernel.send(_MESSAGE.pack(length, _RTM_GETADDR, _DUMP_REQUEST, 0, 0).ljust(length, b"\0"))
        while True:
            for kind, body in _split(_MESSAGE, kernel.recv(1 << 16)):
                if kind == _NLMSG_DONE:
                    return
                if kind != _RTM_NEWADDR:
                    raise OSError(errno.EPROTO, "the kernel does not list this machine's addresses")
                if body[0] in (socket.AF_INET, socket.AF_INET6):
                    attributes = dict(_split(_ATTRIBUTE, body[_IFADDRMSG_BYTES:]))
                    # On a point-to-point link, IFA_ADDRESS is the peer's.
                    yield attributes.get(_IFA_LOCAL) or attributes[_IFA_ADDRESS]


def _split(header: struct.Struct, data: bytes) -> Iterator[tuple[int, bytes]]:
    """The type and body of each message or attribute. Both are padded to four bytes."""
    while data:
        length, kind, *_ = header.unpack_from(data)
        yield kind, data[header.size : length]
        data = data[(length + 3) & ~3 :]
