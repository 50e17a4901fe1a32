"""What the agent asks of each thing that it configures in a namespace."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol, TypeVar

import trio

from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.proxies import Proxies
from scheduler.libvirt.network.signals import SignalQueue

W_contra = TypeVar("W_contra", contravariant=True)


@dataclass(frozen=True, slots=True)
class Place:
    """A namespace. `folder` is for its files, and is gone after a boot. Tasks in `nursery` end with the namespace."""

    namespace: Namespace
    folder: Path
    nursery: trio.Nursery
    signals: SignalQueue = field(default_factory=SignalQueue)
    proxies: Proxies = field(default_factory=Proxies)

    @property
    def has_ended(self) -> bool:
        """Whether its tasks were cancelled, as they are when one of them fails."""
        return self.nursery.cancel_scope.cancel_called


class Part(Protocol[W_contra]):
    """One subject in one namespace, such as its firewall. It is made from a Place, once in each run of the agent.

    When the namespace is removed, the agent kills the processes in it and deletes its folder.
    """

    async def apply(self, wanted: W_contra) -> None:
        """Bring it about, from any state that a killed agent has left. Raises HypervisorError and OSError.

        It is called after each change and after a failure, and twice a minute otherwise. A call with nothing to do is cheap.
        Work that a project can make long belongs in a thread: the event loop renews the host's leases.
        """
        ...
