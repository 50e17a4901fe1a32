"""Guests' addresses from the leases of a dnsmasq on the host's bridges. They need nothing in the guest."""

from __future__ import annotations

import ipaddress
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from scheduler.libvirt.agent.host import Host

WATCH_S: Final = 1.0


def parse_leases(text: str) -> dict[str, str]:
    """Parse dnsmasq's leases into IPv4 addresses by MAC.

    A line has the expiry, the MAC, the address, and what the guest calls itself.
    """
    found = {}
    for line in text.splitlines():
        with suppress(ValueError):  # dnsmasq rewrites the file in place, so the last line may be cut short
            _, mac, address, _ = line.split(maxsplit=3)
            found[mac.lower()] = str(ipaddress.IPv4Address(address))
    return found


def read_leases(path: Path | None) -> dict[str, str]:
    """Read dnsmasq's leases as addresses by MAC; none without a file. Blocks."""
    try:
        return {} if path is None else parse_leases(path.read_text(errors="replace"))
    except OSError:
        return {}


async def watch_leases(host: Host) -> None:
    """Have the report read again when the file changes."""
    seen = 0
    while (path := host.settings.leases_file) is not None:
        with suppress(OSError):
            if seen != (seen := path.stat().st_mtime_ns):
                host.changed()
        await trio.sleep(WATCH_S)
