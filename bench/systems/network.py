"""Machines as network namespaces on one bridge. Needs root.

Machine 0 holds the bridge and the server that is asked. The load generator enters it and connects to 127.0.0.1, as for
every other system. The host's own network is not touched, and the namespaces have no names that could stay behind.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from bench.systems.base import NotInstalled, System
from ringstead.errors import ServiceFailed
from ringstead.one_machine.hosts.entering import thread_inside
from ringstead.one_machine.hosts.namespaces import Namespaces


def machine_addresses(machine_count: int) -> tuple[str, ...]:
    """The addresses of so many machines."""
    return tuple(f"192.0.2.{10 + number}" for number in range(machine_count))


ADDRESSES: Final = machine_addresses(4)


class Networked(System):
    """A system that runs on several machines."""

    addresses: tuple[str, ...] = ADDRESSES

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self._machines: list[Namespaces] = []

    def make_machines(self) -> None:
        """Raises NotInstalled where this user cannot make namespaces."""
        try:
            self._machines.extend(Namespaces(self.folder / "namespaces.log") for _ in self.addresses)
            first, *others = self._machines
            first.ip("link add eth0 type bridge")
            for number, machine in enumerate(others):
                first.ip(f"link add p{number} master eth0 up type veth peer name eth0 netns {machine.pid}")
            for address, machine in zip(self.addresses, self._machines, strict=True):
                machine.ip(f"addr add {address}/24 dev eth0", "link set eth0 up", "link set lo up")
        except (ServiceFailed, OSError) as error:
            raise NotInstalled(f"it needs root and iproute2: {error}") from error

    @contextmanager
    def entered(self, machine: int = 0) -> Iterator[None]:
        """Sockets and processes that this thread makes meanwhile belong to that machine."""
        with thread_inside(f"/proc/{self._machines[machine].pid}/ns/net", "net"):
            yield

    def stop(self) -> None:
        """Also removes the machines."""
        super().stop()
        while self._machines:
            self._machines.pop().close()
