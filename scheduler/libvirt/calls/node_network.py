"""Calls of a node's own agent to its network agent. The compute agent passes none of them on."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class HoldAddress(Call[None]):
    """Answer at this address until that time of the machine's monotonic clock. A time in the past removes the address.

    Raises Refused if no device is on the address's network, or if the address is one of the machine's own.
    """

    changes = False

    address: str
    until_s: float = 0.0
    announce: bool = False


@dataclass(frozen=True)
class ProbeAddress(Call[bool]):
    """Whether another machine answers for this address. Raises as `HoldAddress`."""

    changes = False

    address: str


@dataclass(frozen=True)
class CutOff(Call[None]):
    """Drop all packets between this machine and these addresses, until the caller goes away or the time is over.

    The caller gets a tunnel once the cut is in force. The TCP connection between the two `kept_ports` stays open.
    """

    changes = False

    addresses: tuple[str, ...]
    duration_s: int
    kept_ports: tuple[int, int]
