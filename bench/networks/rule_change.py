"""The time from a request that changes a rule to the first packet that is treated differently."""

from __future__ import annotations

import socket
import struct
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, TypeVar

from bench.networks.cloud import GROUP, PROJECT, Cloud, Guest, network_of
from bench.systems.base import SystemFailed, wait_s
from scheduler.networks.operations.security_groups import NewRule
from scheduler.requests.security_groups import AddRule, RemoveRule

A = TypeVar("A")
PORT: Final = 9
PROBE_EVERY_S: Final = 0.002
MARGIN_S: Final = 0.2
"""Probes flow this long before a request and after its answer."""
_TIME: Final = struct.Struct("d")


def allow_and_revoke_s(cloud: Cloud, guests: Sequence[Guest]) -> tuple[float, float]:
    """Let the group's members reach a UDP port, and take that back."""
    wanted = NewRule(protocol="udp", ports=(PORT, PORT), remote_group=GROUP)
    rule, first = _probed(guests, lambda: cloud.controller.send(AddRule(GROUP, PROJECT, wanted), typed=True))
    _, last = _probed(guests, lambda: cloud.controller.send(RemoveRule(GROUP, PROJECT, rule.record.id)))
    if not first or min(first) < 0 or not last or max(last) < -MARGIN_S / 2:
        raise SystemFailed("the rule did not decide which probes arrived")
    return min(first), max(last) + PROBE_EVERY_S


def _probed(guests: Sequence[Guest], request: Callable[[], A]) -> tuple[A, list[float]]:
    """The request's answer, and when each probe that arrived was sent, in seconds after the request."""
    sending, receiving = map(_udp_socket, guests)
    arrived: list[float] = []
    done = threading.Event()

    def probe() -> None:
        while not done.wait(PROBE_EVERY_S):
            sending.sendto(_TIME.pack(time.monotonic()), (guests[1].address, PORT))
            with suppress(BlockingIOError):
                while True:
                    arrived.extend(_TIME.unpack(receiving.recv(_TIME.size)))

    with sending, receiving:
        (thread := threading.Thread(target=probe)).start()
        try:
            wait_s(MARGIN_S)
            began_s = time.monotonic()
            answer = request()
            wait_s(MARGIN_S)
        finally:
            done.set()
            thread.join()
    return answer, [each - began_s for each in arrived]


def _udp_socket(guest: Guest) -> socket.socket:
    with network_of(guest.namespaces.pid).entered():
        made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    made.bind((guest.address, PORT))
    return made
