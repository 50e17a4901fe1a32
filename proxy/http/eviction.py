"""Which connections are closed when there is no room for new ones. Pure.

Problem: idle connections and paused downloads cost their clients nothing. Some thousands of them must not keep other
clients from being served.

Idea: at the limit, a new connection replaces the one that has been silent for longest. Idle connections are closed first:
HTTP clients expect that of keep-alive. If none is idle, one that paused in the middle of a transfer is closed. Several are
closed at once, so that the search costs little for each new connection. nginx does the same with its reusable connections,
up to 32 at once (`ngx_drain_connections` in src/core/ngx_connection.c).

Rejected: turning new clients away (whoever came first would own the server); a queue by last use (a step more for each
request, for the sake of a rare shortage).
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import nlargest
from itertools import islice
from typing import Final

from proxy.http.client_socket import ClientSocket
from proxy.http.timeouts import Wait

AT_ONCE_MAX: Final = 32
PAUSED_S: Final = 10.0
"""After so much silence in the middle of a transfer its client has paused; a slow network moves something sooner."""


def who_gives_way(wires: Iterable[ClientSocket], count_max: int = AT_ONCE_MAX) -> list[ClientSocket]:
    """Choose connections to close for new ones; none where everybody is at work, or about to be.

    `wires` come oldest first.
    """
    present = [wire for wire in wires if not wire.expired]
    resting = [wire for wire in present if wire.at_rest]
    if resting:
        resting.sort(key=_silence, reverse=True)
        return list(islice((wire for wire in resting if not wire.has_come), max(1, min(count_max, len(resting) // 8))))
    return nlargest(1, (wire for wire in present if has_paused(wire)), key=_silence)


def has_paused(wire: ClientSocket) -> bool:
    """The client has stopped in the middle of a transfer."""
    return wire.waits_for in (Wait.SEND, Wait.BODY, Wait.HEAD) and wire.timeout.silent_s >= PAUSED_S


def too_many_paused(wires: Iterable[ClientSocket], count_max: int) -> list[ClientSocket]:
    """The longest pauses beyond so many: each holds a piece of its response, and what its socket buffers."""
    paused = [wire for wire in wires if wire.waits_for is Wait.SEND and has_paused(wire) and not wire.expired]
    return nlargest(len(paused) - count_max, paused, key=_silence) if len(paused) > count_max else []


def _silence(wire: ClientSocket) -> float:
    return wire.timeout.silent_s
