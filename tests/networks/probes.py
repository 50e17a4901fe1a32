"""Many attempts to connect at once, so that those that get no answer share one wait."""

from __future__ import annotations

import selectors
import socket
import time
from collections.abc import Collection, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple

from tests.support.network_hosts import ANSWER_S, SILENCE_S, Machine

PONG = "pong"
_AGAIN_S = 1.0
"""A datagram can be lost while its first hop is looked up."""


class Probe(NamedTuple):
    """For `icmp` it is a ping."""

    sender: Machine
    address: str
    protocol: str
    port: int


def answers(probes: Sequence[Probe], awaited: Collection[Probe]) -> dict[Probe, str]:
    """What each gets; "" for nothing. It waits long for the `awaited` ones, and then briefly for the others."""
    found = dict.fromkeys(probes, "")
    with selectors.EpollSelector() as selector, ExitStack() as stack:
        for probe in probes:
            with suppress(OSError):  # there is no route
                selector.register(_connect(probe, stack), selectors.EVENT_WRITE, probe)
        give_up_s, again_s, end_s = time.monotonic() + ANSWER_S, time.monotonic() + _AGAIN_S, None
        while (now_s := time.monotonic()) < (end_s or give_up_s):
            if end_s is None and all(found[each] for each in awaited):
                end_s = now_s + SILENCE_S
            if now_s > again_s:
                again_s = now_s + _AGAIN_S
                for key in [each for each in selector.get_map().values() if each.data.protocol != "tcp"]:
                    selector.modify(key.fileobj, selectors.EVENT_WRITE, key.data)
            for key, events in selector.select(0.05):
                _step(selector, key, events, found)
    return found


def _connect(probe: Probe, stack: ExitStack) -> socket.socket:
    is_six = ":" in probe.address
    kind = socket.SOCK_STREAM if probe.protocol == "tcp" else socket.SOCK_DGRAM
    number = 0 if probe.protocol != "icmp" else socket.IPPROTO_ICMPV6 if is_six else socket.IPPROTO_ICMP
    made = stack.enter_context(probe.sender.socket(socket.AF_INET6 if is_six else socket.AF_INET, kind, number))
    made.setblocking(False)
    with suppress(BlockingIOError):
        made.connect((probe.address, probe.port))
    return made


def _step(selector, key, events, found) -> None:
    probe, made = key.data, key.fileobj
    try:
        if events & selectors.EVENT_WRITE:
            echo_request = bytes([128 if ":" in probe.address else 8]).ljust(8, b"\0")
            made.send(echo_request if probe.protocol == "icmp" else b"?")
            selector.modify(made, selectors.EVENT_READ, probe)
            return
        answer = made.recv(100)
        found[probe] = PONG if probe.protocol == "icmp" else answer.decode()
    except OSError:
        pass
    selector.unregister(made)
