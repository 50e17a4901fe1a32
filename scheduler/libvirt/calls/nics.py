"""Calls about a server's NICs."""

from __future__ import annotations

from dataclasses import dataclass

from scheduler.libvirt.wire import Call


@dataclass(frozen=True)
class SetNics(Call[None]):
    """Change a server's NICs; see `Networking.set_cards`.

    `wanted` has MACs and bridges. A running guest has `wait_s` to release each NIC.
    """

    server_id: str
    wanted: tuple[tuple[str, str], ...]
    remove: str
    wait_s: float
