"""Calls about a server's screen and serial port."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class OpenScreen(Call[None]):
    """A tunnel that speaks RFB."""

    changes = False

    server_id: str


@dataclass(frozen=True)
class OpenSerial(Call[None]):
    """A tunnel to the serial port. It ends an earlier one."""

    changes = False

    server_id: str


@dataclass(frozen=True)
class ReadLog(Call[bytes]):
    """The end of what the guest wrote to its serial port on this host."""

    changes = False

    server_id: str
