"""What a driver adds to `ringstead pool check`: its own look at a pool, remedies for its errors, and a scratch connection.

The exercise itself (`scheduler.exercise`) uses only the interface, so every driver gets it.

Invariant: findings hold no secret and nothing of users' servers, because operators send them to strangers.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final, Protocol, cast

from scheduler.drivers.hypervisor import Hypervisor, Refused

CONNECTION: Final = "connection"
"""The area of the finding that says whether the pool can be used at all."""


class Status(Enum):
    OK = "ok"
    WARNING = "warning"
    """Servers and volumes work, but a feature does not, or something will break later."""
    FAILURE = "failure"
    SKIPPED = "skipped"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check or step.

    area      the group that it is printed in: `certificates`, `storage`
    subject   what was checked: a host, an SR, a step
    seen      what was found, or why it was skipped
    remedy    what to do; every warning and failure has one
    took_s    how long a step took
    """

    area: str
    subject: str
    status: Status
    seen: str = ""
    remedy: str = ""
    took_s: float = 0.0

    def __post_init__(self) -> None:
        assert self.remedy or self.status in (Status.OK, Status.SKIPPED), self


class CheckVerbs(Protocol):
    """The driver's part of a pool check."""

    blank_template: str
    """A template without disks that pools of this kind come with; empty if there is none."""
    moves_need_tools: bool
    """Whether a running guest must have its tools to be suspended or moved."""

    async def inspect(self) -> Sequence[Finding]:
        """Check the pool without changing it, within a minute. Errors become findings: it raises none."""
        ...

    def remedy(self, error: Exception) -> str:
        """What an operator can do about an error of this driver; empty if the driver does not know."""
        ...

    def without_secrets(self, text: str) -> str:
        """An error's text without passwords, sessions and tokens."""
        ...

    def scratch(self) -> Hypervisor:
        """A new connection to the pool under a second identity, which is the same for all checks of this cluster.

        The two identities are strangers to each other: neither changes what the other has made.
        """
        ...

    async def create_private_network(self, network_id: str, name: str) -> None:
        """Create a network that has no interface, so that nothing leaves a host. `Networking.delete_vlan` removes it."""
        ...

    async def unused_vlan(self, avoided: Collection[int]) -> tuple[str, int]:
        """An interface that can carry VLANs, and a tag that neither the pool nor `avoided` has. Raises Refused."""
        ...


def check_verbs(hypervisor: Hypervisor) -> CheckVerbs:
    """Return the driver's verbs for `pool check`. Raises Refused if it has none."""
    verbs = getattr(hypervisor, "checks", None)
    if verbs is None:
        raise Refused(f"pool {hypervisor.name}: its driver does not support checks")
    return cast("CheckVerbs", verbs)


@dataclass(frozen=True, slots=True)
class Disowned:
    """A scratch VM and its volume while they carry no marks. Only their uuids prove whose they are."""

    server_id: str
    vm: str
    disk_id: str
    disk: str
