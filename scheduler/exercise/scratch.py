"""What the steps of one exercise share: the connection, the ids and contents of the scratch objects, and ways to end."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from ringstead_common.trio_waiting import polls
from scheduler.drivers.checks import Disowned, check_verbs
from scheduler.drivers.hypervisor import (
    DiskSpec,
    Hardware,
    Hypervisor,
    ImageFormat,
    ImageSource,
    PowerAction,
    PowerState,
    VmFacts,
)
from scheduler.drivers.networking import Networking, networking_of
from scheduler.exercise.places import Place

PREFIX: Final = "pool-check-"
MIB: Final = 1 << 20
SMALL_DISK_BYTES: Final = 4 * MIB
SMALL_DISKS_BYTES_MAX: Final = 512 * MIB
"""All small disks and their snapshots together, with what thick storage adds to each."""
GROWTH_BYTES: Final = 128 * MIB
"""The server is built this much smaller than its claim, and then resized."""
GUEST_S_MAX: Final = 300.0
"""Without a network or a config drive, cloud-init holds up a boot for some minutes."""
_BOOT_SECTOR: Final = b"\xfb\xf4\xeb\xfd".ljust(510, b"\0") + b"\x55\xaa"
"""`sti; hlt; jmp` back. Firmware that finds nothing to boot may switch the VM off in the middle of a step."""


class Mismatch(Exception):
    """The driver's or the pool's: an operation succeeded, but its effect is not there."""


class Skip(Exception):
    """Nobody's: the step cannot run on this pool. The message says why."""


class Problem(Exception):
    """The operator's: a step has found something whose remedy it knows. With `fatal` false it is only a warning."""

    def __init__(self, seen: str, remedy: str, *, fatal: bool = True) -> None:
        super().__init__(seen)
        self.remedy = remedy
        self.fatal = fatal


def expect(holds: object, otherwise: str) -> None:
    """Raise Mismatch with the message `otherwise`, unless `holds` is true."""
    if not holds:
        raise Mismatch(otherwise)


@dataclass(frozen=True)
class Content:
    """An `ImageSource` in memory."""

    data: bytes = field(repr=False)
    format: ImageFormat = "raw"

    @classmethod
    def of(cls, seed: str, size_bytes: int = MIB) -> Content:
        """Make a disk's content that no other seed gives, and that a BIOS can boot."""
        return cls(_BOOT_SECTOR + hashlib.shake_128(seed.encode()).digest(size_bytes - len(_BOOT_SECTOR)))

    @property
    def size_bytes(self) -> int:
        return len(self.data)

    @asynccontextmanager
    async def open(self) -> AsyncIterator[AsyncIterator[bytes]]:
        async def pieces() -> AsyncIterator[bytes]:
            yield self.data

        yield pieces()


@dataclass(frozen=True)
class Guest:
    """What the scratch server runs. Without `image` it has no operating system, and so no guest tools."""

    image: ImageSource | None = None
    disk_bytes: int = SMALL_DISK_BYTES
    memory_bytes: int = 256 * MIB
    hardware: Hardware = field(default_factory=Hardware)

    @property
    def memory_bytes_max(self) -> int:
        """What the exercise needs of a host."""
        return self.memory_bytes + GROWTH_BYTES

    @property
    def disk_bytes_max(self) -> int:
        """What it needs of an SR: on thick storage the root disk, its base and its snapshot each take the full size."""
        return 3 * self.disk_bytes + SMALL_DISKS_BYTES_MAX


def scratch_id(run: str, what: str) -> str:
    """The id and the name of a scratch object. A run that has lost its lease knows no id of a later run."""
    return f"{PREFIX}{run}-{what}"


SERVERS: Final = ("server", "spare")
"""`what` of the servers that a run makes."""


@dataclass
class Scratch:
    """One run.

    place, other    where the server is, and where it can move to; a move with disks swaps them
    avoided_vlans   tags that the cloud may give to a project at any moment
    remember        stores a `Disowned` durably
    progress        told how far the present step is, 0..1
    """

    pool: Hypervisor
    run: str
    guest: Guest
    place: Place
    other: Place | None
    avoided_vlans: Collection[int]
    remember: Callable[[Disowned], Awaitable[None]]
    progress: Callable[[float], None]

    def id(self, what: str) -> str:
        return scratch_id(self.run, what)

    @property
    def server(self) -> str:
        """The id of the server that most steps use."""
        return self.id("server")

    @property
    def networking(self) -> Networking:
        """Return the driver's networking verbs. Raises Skip if it has none."""
        found = networking_of(self.pool)
        if found is None:
            raise Skip("the driver has no networking")
        return found

    @property
    def moves_need_tools(self) -> bool:
        return check_verbs(self.pool).moves_need_tools

    def disk(self, what: str, image: ImageSource | None = None, size_bytes: int = SMALL_DISK_BYTES) -> DiskSpec:
        """A disk beside the server's."""
        return DiskSpec(self.id(what), self.id(what), size_bytes, self.place.sr.uuid, image)

    async def vm(self, what: str = "server") -> VmFacts:
        """Return the facts of a scratch server's VM. Raises Mismatch if it is gone."""
        found = await self.pool.find_server(self.id(what))
        if found is None:
            raise Mismatch("the pool does not have the scratch server any more")
        return found

    async def power(self, action: PowerAction, state: PowerState, what: str = "server") -> VmFacts:
        """Change a server's power, and check the state that results."""
        host = self.place.host.uuid if action in (PowerAction.START, PowerAction.RESUME) else ""
        vm = await self.pool.power(self.id(what), action, host)
        expect(vm.power is state, f"the server is {vm.power.value}, not {state.value}")
        return vm

    async def halt(self) -> None:
        """Halt the server, however an earlier step has left it."""
        await self.power(PowerAction.CUT, PowerState.HALTED)

    async def start(self) -> None:
        """Have the server run on its host, however an earlier step has left it."""
        vm = await self.vm()
        if vm.power is not PowerState.RUNNING or vm.host != self.place.host.uuid:
            await self.halt()
            await self.power(PowerAction.START, PowerState.RUNNING)

    async def boot(self) -> str:
        """Have the server run with its guest tools; their version. Raises Skip and Problem."""
        if self.guest.image is None:
            raise Skip("needs guest tools (--image)")
        await self.start()
        async for _ in polls(GUEST_S_MAX, 0.05):
            guest = self.networking.guests().get(self.server)
            if guest is not None and guest.tools:
                return guest.tools
        raise Problem(
            f"the guest reported no tools within {GUEST_S_MAX:g} s",
            "Give --image an image that has the guest tools installed and boots without a network.",
        )

    async def make_movable(self) -> None:
        """Have the server run so that it can be suspended and moved."""
        await (self.boot() if self.moves_need_tools else self.start())

    async def expect_content(self, what: str, content: Content) -> None:
        """Export a small disk, and compare its beginning."""
        async with self.pool.export_disk(self.id(what), "raw") as pieces:
            data = b"".join([piece async for piece in pieces])
        if not data.startswith(content.data):
            raise Problem(
                "the disk's content differs from what was written",
                "Keep data off this SR until the cause is known. Try another one with --sr, and send both reports.",
            )
