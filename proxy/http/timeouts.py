"""Timeouts of clients: how long a connection may be silent or slow. Pure.

Problem: a client that is silent, or that sends or takes a byte a minute, must not hold memory and connections for ever. A
timer per read would cost some microseconds for every client.

Idea: a connection records what it waits for, and only when it has to wait; it counts the bytes that it transfers anyway.
Once a second the server compares each connection's counters with those of the last check and adds up the time it has
waited.

Invariants: only waiting for the client counts, never the time that the server itself takes; a connection that waits for
nothing never times out.
"""

from __future__ import annotations

from enum import IntEnum

from proxy.http.limits import HttpLimits


class Wait(IntEnum):
    """What a connection waits for."""

    NOTHING = 0
    """Not for the client: it is being served."""
    REQUEST = 1
    """Waiting for the first byte of a next request."""
    HEAD = 2
    """Waiting for the rest of a request's head."""
    BODY = 3
    """Waiting for more of a request's body."""
    SEND = 4
    """Waiting for room to send more of a response."""
    LINGER = 5
    """Waiting for the client to close, after the last response."""


class ClientTimeout:
    """The timeout of one connection: what is remembered of it between two sweeps."""

    __slots__ = ("_moved_bytes", "_requests", "_start_bytes", "_wait", "_waited_s", "silent_s")

    def __init__(self) -> None:
        self._wait = Wait.NOTHING
        self._requests = -1
        self._moved_bytes = 0
        self._start_bytes = 0
        """Moved before the present kind of waiting, within the present request, began."""
        self._waited_s = 0.0
        self.silent_s = 0.0
        """How long the client has moved nothing while it was waited for, as of the last sweep."""

    def is_over(self, wait: Wait, requests: int, moved_bytes: int, elapsed_s: float, limits: HttpLimits) -> bool:
        """Whether the client has been waited for long enough.

        `requests` and `moved_bytes` are the connection's counts so far; `elapsed_s` is the time since the last sweep.
        """
        if wait is Wait.NOTHING:
            # Served at the moment; if the same kind of waiting comes again, its count goes on.
            self.silent_s = 0.0
            return False
        if wait is not self._wait or requests != self._requests:
            self._wait = wait
            self._requests = requests
            self._start_bytes = self._moved_bytes
            self._waited_s = 0.0
            self.silent_s = 0.0
        if moved_bytes != self._moved_bytes:
            self.silent_s = 0.0
            self._moved_bytes = moved_bytes
        else:
            self.silent_s += elapsed_s
        self._waited_s += elapsed_s
        if wait is Wait.REQUEST:
            return self.silent_s > limits.idle_s
        if wait is Wait.HEAD:
            return self._waited_s > limits.head_s
        if wait is Wait.LINGER:
            return self._waited_s > limits.linger_s
        if self.silent_s > (limits.body_idle_s if wait is Wait.BODY else limits.send_idle_s):
            return True
        # A reader may pause for as long as silence may last, however little it has read before.
        grace_s = limits.rate_grace_s if wait is Wait.BODY else max(limits.rate_grace_s, limits.send_idle_s)
        earned_s = (moved_bytes - self._start_bytes) / limits.rate_bytes_per_s_min
        return self._waited_s > grace_s + earned_s
