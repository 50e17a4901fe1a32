"""Ends the open TLS connections of a node that was shut out.

Problem: a certificate is checked once, and connections between nodes last for weeks. A dozen kinds of server and client
hold them, in callbacks, tasks and threads.

Idea: every connection reports its peer's certificate after its handshake. One thread in each process compares them with the
list. It makes the next read or write of such a connection fail, so its owner sees a broken connection and needs no code for
this. Reads and writes cost nothing until then.

Connections from before the list have no listed certificate, but belong to rightful nodes. They end one node after the other,
so that every request still finds a majority.

Invariant: a connection whose peer is not in a closed list ends within a minute of a revocation.
"""

from __future__ import annotations

import os
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, NoReturn, TypeAlias

from ringstead.settings.node_list import NodeList
from ringstead_common.tls import TlsSocket
from ringstead_common.waiting import pause

LOOK_S: Final = 2.0
TURN_S: Final = 30.0
"""Between the turns of two nodes to end their connections from before the list. Most uploads take less."""
HURRIED_TURN_S: Final = 5.0
HURRIED_TURNS: Final = 9
"""After a revocation, all turns must be over within a minute. In a larger cluster, nodes share them."""

Connection: TypeAlias = ssl.SSLObject | ssl.SSLSocket


@dataclass(frozen=True)
class Peer:
    """The other end of a connection."""

    certificate: str
    """In PEM; empty if it showed none."""
    is_client: bool
    is_from_before: bool
    """Whether it was admitted without the list."""


def peer_certificate(connection: Any) -> str:
    """Return the certificate that the other end has proved in the handshake, in PEM; empty if it showed none."""
    der = connection.getpeercert(binary_form=True)
    return ssl.DER_cert_to_PEM_cert(der) if der else ""


def turn_s(nodes: NodeList, own_certificate: str, *, is_client: bool, is_hurried: bool) -> float:
    """Return how long this node leaves a connection from before the list. Servers end them; clients only afterwards."""
    certificates = [certificate for _, certificate in sorted(nodes.certificates.items())]
    turn = len(certificates)
    if is_client and own_certificate in certificates:
        turn = certificates.index(own_certificate)
    if not is_hurried:
        return (turn + 1) * TURN_S
    return (turn % HURRIED_TURNS if is_client else min(turn, HURRIED_TURNS)) * HURRIED_TURN_S


class ConnectionWatch:
    """The connections of one process to other nodes. `present` returns the list and the node's own certificate.

    A port that `takes_strangers` keeps the callers that it knows to be strangers, such as joining machines.
    """

    def __init__(self, present: Callable[[], tuple[NodeList | None, str]], *, takes_strangers: bool = False) -> None:
        self._present = present
        self._takes_strangers = takes_strangers
        self._peers: weakref.WeakKeyDictionary[Connection, Peer] = weakref.WeakKeyDictionary()
        self._lock = threading.Lock()
        self._thread_pid = 0
        """The process in which the thread runs; 0 while there is nothing to watch."""
        self._first_closed: tuple[NodeList, float] | None = None
        self._hurried_s: float | None = None

    def attach(self, context: ssl.SSLContext) -> None:
        """Watch the connections that this context makes."""
        watch = self

        class WatchedObject(ssl.SSLObject):
            def do_handshake(self) -> None:
                super().do_handshake()
                watch.add(self)

        class WatchedSocket(TlsSocket):
            def do_handshake(self, block: bool = False) -> None:
                super().do_handshake(block)
                watch.add(self)

        context.sslobject_class = WatchedObject
        context.sslsocket_class = WatchedSocket

    def add(self, connection: Connection) -> None:
        """Watch a connection whose handshake is done."""
        nodes, own = self._present()
        certificate = peer_certificate(connection)
        is_known = nodes is not None and (nodes.is_closed or nodes.lists(certificate) or certificate == own)
        if self._takes_strangers and is_known and not certificate:
            return
        with self._lock:
            self._peers.setdefault(connection, Peer(certificate, connection.server_side, not is_known))
            if self._thread_pid != os.getpid():
                threading.Thread(target=self._run, name="connections", daemon=True).start()
                self._thread_pid = os.getpid()

    def look(self, now_s: float) -> None:
        """End the connections that are due. `now_s` is a monotonic time."""
        nodes, own = self._present()
        if nodes is None or not nodes.is_closed:
            return
        first, closed_s = self._first_closed = self._first_closed or (nodes, now_s)
        has_revoked = any(entry.revoked_serial for entry in nodes.entries.values())
        if self._hurried_s is None and (has_revoked or nodes.ended_serials != first.ended_serials):
            self._hurried_s = now_s
        listed = {own, *nodes.certificates.values()} - {""}
        with self._lock:
            unlisted = [(each, peer) for each, peer in self._peers.items() if peer.certificate not in listed]
        for connection, peer in unlisted:
            due_s = closed_s + turn_s(nodes, own, is_client=peer.is_client, is_hurried=False)
            if self._hurried_s is not None:
                due_s = min(due_s, self._hurried_s + turn_s(nodes, own, is_client=peer.is_client, is_hurried=True))
            if not peer.is_from_before or due_s <= now_s:
                self._end(connection)

    def _end(self, connection: Connection) -> None:
        with self._lock:
            self._peers.pop(connection, None)
        if isinstance(connection, ssl.SSLSocket):
            with suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)  # below TLS: another thread may be reading
        else:
            inside = vars(connection)
            inside["_sslobj"] = _Ended(inside["_sslobj"])

    def _run(self) -> None:
        while True:
            pause(LOOK_S)
            self.look(time.monotonic())
            with self._lock:
                if not self._peers:
                    self._thread_pid = 0
                    return


class _Ended:
    """Takes the place of OpenSSL's connection inside an `SSLObject`, so that a read which is already waiting fails too."""

    def __init__(self, real: Any) -> None:
        self._real = real

    def read(self, *_: Any) -> NoReturn:
        raise ssl.SSLError(ssl.SSL_ERROR_SSL, "the other end is not in the list of nodes")

    write = read

    def __getattr__(self, name: str) -> Any:
        return getattr(self._real, name)
