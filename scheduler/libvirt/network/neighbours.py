"""The neighbours of a router or load balancer: the rules of `neighbour_rules`, and an entry for each known neighbour.

Problem: a large network has more ports than the kernel's neighbour tables have room for.

Idea: the kernel neither counts nor evicts an entry with the flag `extern_learn`. Each is made without a MAC, so ARP and ND
resolve and update it like any other.

Rejected: permanent entries. An address could not move to another port, and a dead member would not be reported.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final

import trio

from scheduler.libvirt.network import neighbour_rules
from scheduler.libvirt.network.daemons import replace_file
from scheduler.libvirt.network.firewall.tables import Loader, Table
from scheduler.libvirt.network.neighbour_rules import Neighbour, Surroundings
from scheduler.libvirt.network.parts import Place

_KNOWN_FILE: Final = "known-neighbours"
_NO_UNSOLICITED_ENTRIES: Final = {f"ipv4/conf/{scope}/arp_accept": 0 for scope in ("all", "default")}
"""A namespace inherits these from its host."""


class Neighbours:
    """A guard. Set `around` first. Methods raise ProgramFailed and OSError."""

    around: Surroundings

    def __init__(self, place: Place) -> None:
        self._place = place
        self._loader = Loader(place.namespace)
        self._loading = trio.Lock()
        self._entering = trio.Lock()
        self._written: Surroundings | None = None
        self._known: list[Neighbour] = []
        self._tables: dict[str, Table] = {}

    async def apply(self, wanted: object) -> None:
        """Work out the known neighbours, and load their rules; see `Part.apply`."""
        async with self._loading:
            if (around := self.around) != self._written:
                known = await trio.to_thread.run_sync(neighbour_rules.known_neighbours, around)
                self._tables = await trio.to_thread.run_sync(neighbour_rules.tables, around, known)
                self._written = around
                self._known = known
            self._place.namespace.sysctl(_NO_UNSOLICITED_ENTRIES)
            await self._loader.load(self._tables)

    async def set_entries(self) -> None:
        """Give the kernel an entry for each known neighbour, and delete the stale ones.

        Call it after `apply`, once the interfaces have their addresses.
        """
        async with self._entering:
            namespace, known = self._place.namespace, set(self._known)
            replace_file(self._place.folder / _KNOWN_FILE, "\n".join(map(" ".join, known)))
            listed = await namespace.show("neighbour", "show", "nud", "all")
            present = {(each["dev"], each["dst"]) for each in listed if "extern_learn" in each}
            gone = (f"neighbour delete {address} dev {device}" for device, address in present - known)
            await namespace.batch("ip", *gone, check=False)
            if missing := known - present:
                await namespace.run("ip", "-force", "-batch", "-", text="\n".join(_adding(*each) for each in missing))

    async def catch_up(self) -> None:
        """Update the rules and entries if `around` alone has changed. A new port counts as a stranger until then."""
        if self.around != self._written:
            await self.apply(None)
            await self.set_entries()


def restoring(place: Place, devices: Collection[str]) -> list[str]:
    """The commands of `ip` that bring back the known neighbours' entries after the kernel has flushed these devices."""
    with suppress(FileNotFoundError):
        known = map(str.split, (place.folder / _KNOWN_FILE).read_text().splitlines())
        return [_adding(device, address) for device, address in known if device in devices]
    return []


def _adding(device: str, address: str) -> str:
    return f"neighbour replace {address} dev {device} nud none extern_learn"
