"""Spreads concurrent calls over several connections to libvirt.

Problem: libvirtd serves five calls of a connection at a time (`max_client_requests`). Meanwhile it reads nothing more from
it, not even keepalives.

Idea: a call takes the first connection that has room, and opens another if none has. A domain object belongs to one
connection, so it is looked up again on the chosen one.

Rejected: raising the limit in `libvirtd.conf`. That file is the operator's.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import libvirt

CALLS_MAX: Final = 3
"""On one connection. That leaves room for keepalives, and for a function that uses a domain which is not its argument."""


def connect(uri: str) -> Any:
    """A connection that ends when libvirtd has been silent for a minute. Blocks."""
    connection = libvirt.open(uri)
    connection.setKeepAlive(10, 6)
    return connection


class ConnectionPool:
    """The connections to one run of libvirtd. None is closed before that ends, because closing blocks."""

    def __init__(self, uri: str, first: Any) -> None:
        self.first = first
        self._uri = uri
        self._lock = threading.Lock()
        self._call_counts = {first: 0}
        self._thread = threading.local()

    @property
    def current(self) -> Any:
        """The connection of the call that this thread runs, or else the first."""
        return getattr(self._thread, "connection", self.first)

    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function of libvirt on a borrowed connection.

        Blocks. Raises libvirtError, or Disconnected if the call's outcome is unknown.
        """
        with self._borrowed() as connection:
            try:
                return _moved(function, connection)(*(_moved(each, connection) for each in arguments))
            except libvirt.libvirtError as error:
                if not connection.isAlive():
                    raise Disconnected(str(error)) from error
                raise

    @contextmanager
    def _borrowed(self) -> Iterator[Any]:
        with self._lock:
            free = (each for each, count in self._call_counts.items() if count < CALLS_MAX and each.isAlive())
            if (connection := next(free, None)) is not None:
                self._call_counts[connection] += 1
        if connection is None:
            connection = self._add()
        self._thread.connection = connection
        try:
            yield connection
        finally:
            del self._thread.connection
            with self._lock:
                self._call_counts[connection] -= 1

    def _add(self) -> Any:
        if not self.first.isAlive():  # it has the events, and nobody would see those of this call
            raise Disconnected("the connection was closed")
        try:
            connection = connect(self._uri)
        except libvirt.libvirtError as error:
            raise Disconnected(str(error)) from error
        with self._lock:
            self._call_counts[connection] = 1
        return connection


class Disconnected(Exception):
    """libvirtd has ended a connection, or accepts no new one."""


def _moved(value: Any, connection: Any) -> Any:
    """A connection, a domain or a method of one, as seen through this connection. Other values stay."""
    if isinstance(value, libvirt.virConnect):
        return connection
    if isinstance(value, libvirt.virDomain):
        return value if value.connect() is connection else connection.lookupByUUID(value.UUID())
    if isinstance(owner := getattr(value, "__self__", None), libvirt.virConnect | libvirt.virDomain):
        return getattr(_moved(owner, connection), value.__name__)
    return value
