"""Calls that move a VM. The controller sends `MoveVm` to the source, and the source sends the others to the target."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal, TypeAlias

from scheduler.libvirt.calls.networks import Connection
from scheduler.libvirt.model import Move, Vm
from scheduler.libvirt.wire import Call

Passage: TypeAlias = Literal["libvirt", "memory", "disks"]
"""What a tunnel leads to: the target's libvirt, or one of the sockets at which its QEMU waits."""


@dataclass(frozen=True)
class MoveVm(Call[None]):
    """Move it, running or not. Raises MigrationFailed if it has stayed, Unreachable if that is not known yet."""

    cancellable = True

    server_id: str
    move: Move


@dataclass(frozen=True)
class CheckTarget(Call[None]):
    """Check that the VM could come here.

    Raises NextHost or NextSr if not. `domain` describes it if it has a guest's memory.
    """

    changes = False

    vm: Vm
    domain: str


@dataclass(frozen=True)
class Prepared:
    """What the source needs for libvirt's migration."""

    domain: str = ""
    """The domain's description with the target's paths."""
    sockets: str = ""
    """The folder of QEMU's sockets. libvirt uses one path on both hosts."""
    devices: tuple[str, ...] = ()
    """The disks that QEMU has to copy."""
    shallow: bool = False
    """Whether only their top layers are missing."""


@dataclass(frozen=True)
class PrepareTarget(Call[Prepared]):
    """Record the VM as arriving, and copy what its guest does not change. The upload is its saved memory, if it has any."""

    cancellable = True

    vm: Vm
    domain: str
    nvram: bytes = field(repr=False)


@dataclass(frozen=True)
class OpenTunnel(Call[None]):
    """A tunnel for a move that the target has prepared."""

    changes = False

    server_id: str
    move_id: str
    passage: Passage


@dataclass(frozen=True)
class EndMove(Call[bool]):
    """Decide the move, unless it is decided; True if the VM is the target's. `commit` says that the source has let go."""

    server_id: str
    move_id: str
    commit: bool
    asked: tuple[str, str] | None = None
    """The target's uuid and name: another host may have its address by now, and must not decide for it."""
    connections: tuple[Connection, ...] = field(default=(), repr=False)
    """Those that the source's security groups had let through when the guest stopped there."""


@dataclass(frozen=True)
class IsMoving(Call[bool]):
    """Asked of the source: whether it still has that move, and so will end it."""

    changes = False

    server_id: str
    move_id: str
    asked: tuple[str, str] | None = None
    """The source's uuid and name."""


@dataclass(frozen=True)
class Readdress(Call[None]):
    """Tell either host of a move the names and addresses that both have now."""

    server_id: str
    move_id: str
    source_agent: tuple[str, str]
    target_agent: tuple[str, str]
