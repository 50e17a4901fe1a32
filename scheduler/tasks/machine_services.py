"""What machines need of the cluster around the controller. The controller's service implements it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from scheduler.errors import SchedulerError
from scheduler.formats.installer_protocol import Download
from scheduler.records.types import ImageRecord


class ClusterUnavailable(SchedulerError):
    """The object store cannot answer now. Nobody is at fault, and a later try may work."""


@dataclass(frozen=True, slots=True)
class ClusterNode:
    """A member of the cluster.

    zone         as `node join --zone` takes it
    devices      the names of its devices
    is_in_ring   a ring in force has one of them
    is_up        its agent or one of its devices answers
    """

    name: str
    address: str
    zone: str
    devices: tuple[str, ...] = ()
    is_in_ring: bool = False
    is_up: bool = False
    is_host: bool = False
    port: int = 0


@dataclass(frozen=True, slots=True)
class BootSetup:
    """What `machine image` and `machine netboot` have set up.

    system          the node's system; None until there is an installer
    system_bytes    the smallest disk that takes it
    iso_url         where a BMC finds the installer for virtual media, on a node that answers
    interface       where machines boot from the network; empty if they don't
    is_own_dhcp     the cluster hands out the addresses, and keeps those of nodes
    """

    system: Download | None = None
    system_bytes: int = 0
    iso_url: str = ""
    interface: str = ""
    is_own_dhcp: bool = False


class MachineServices(Protocol):
    """What the controller asks of its cluster for machines: nodes, boot servers, join tokens and marks.

    All methods raise ClusterUnavailable. Nothing here is in the controller's database, so none of it goes back with that.
    """

    async def nodes(self) -> tuple[ClusterNode, ...]:
        """Return the cluster's members, as a majority knows them. There are none in a cluster of `ringstead up`."""
        ...

    async def boot_service(self) -> BootSetup: ...

    async def served_count(self, clients: Sequence[str]) -> int | None:
        """Count what the boot servers have given out: bytes of the ISO to IP addresses, and scripts to MACs.

        None if a node serves, but does not count.
        """
        ...

    async def why_not_stop(self, node: str, *, loses_system: bool) -> str:
        """Say why a node must not lose power now, as `node may-stop --power-off` does; empty if it may.

        With `loses_system`, also what would be lost with its system disk. A node that is down may always lose power.
        """
        ...

    async def why_last_copies(self, node: str) -> str:
        """Say why the system disk of a host that is down may have the last copy of a ring disk; empty if it has not."""
        ...

    async def why_not_invite(self) -> str:
        """Say why the cluster's keys allow no join token for a machine now; empty if they do."""
        ...

    async def invite(self, *, replaces: str = "", reinstalls: str = "") -> tuple[str, ...]:
        """Make join tokens with one new secret, for a few nodes that answer. RequestError if the named node is running."""
        ...

    def download(self, image: ImageRecord) -> Download:
        """Return where an installer fetches this image from the boot servers, with its size and checksum."""

    async def read_mark(self, machine_id: str) -> str:
        """Return what `swap_mark` stored last for a machine, read from a majority; empty at first."""
        ...

    async def swap_mark(self, machine_id: str, old: str, new: str) -> str:
        """Store `new` if the mark is `old`, as one step. Returns the mark as it is afterwards."""
        ...
