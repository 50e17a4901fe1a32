"""What a pool offers whose hosts carry out a `NetworkPlan`: overlays, firewalls, DHCP, routers and load balancers.
Optional."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from scheduler.drivers.hypervisor import Hypervisor, NetworkFacts
from scheduler.drivers.network_plan import Group, NetworkPlan, Peer

Repeat = Callable[[Callable[[], Awaitable[float]], float], Awaitable[None]]
"""Runs a periodic job of the controller, given one round and the interval. A round returns the pause after it."""


@dataclass(frozen=True, slots=True)
class BalancerStatus:
    """`members` says by id whether each checked member is up. `listeners` has Octavia's counters and `requests`."""

    members: Mapping[str, bool] = field(default_factory=dict)
    listeners: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    reasons: Mapping[str, str] = field(default_factory=dict)
    """Why members are down, by id. Hosts of release 0.3 give none."""


@dataclass(frozen=True, slots=True)
class FabricStatus:
    """What the hosts that answer said last, joined.

    problems    by the id of a network, group, router or load balancer; those of whole hosts are under ""
    active      the uuid of the host that runs each router and load balancer, by its id
    balancers   by id, from the host that runs it
    """

    problems: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    active: Mapping[str, str] = field(default_factory=dict)
    balancers: Mapping[str, BalancerStatus] = field(default_factory=dict)
    addresses: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    """The addresses of each host's interfaces, by its uuid."""
    without_node_filter: tuple[str, ...] = ()
    """The names of the hosts whose release ignores `Cluster.node_filter`."""
    answered_s: Mapping[str, float] = field(default_factory=dict, compare=False)
    """When each host gave its status, by its uuid, on the controller's monotonic clock."""
    reporters: Mapping[str, str] = field(default_factory=dict)
    """By the text of each problem that a host has reported: that host's name, which the text gives away."""


@dataclass(frozen=True, slots=True)
class BuiltPlan:
    """A plan, and why records were left out of it, by the id of the part that lacks them."""

    plan: NetworkPlan
    problems: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    projects: Mapping[tuple[str, str], str] = field(default_factory=dict)
    """Whose each part is, by its kind and id. Metadata is missing: it has a limit of its own."""
    metadata_bytes: int = 0


@dataclass(frozen=True, slots=True)
class GuestSignal:
    """What a guest has posted for a wait condition. It may be delivered several times, always with the same `id`."""

    id: str
    resource_id: str
    secret: str = field(repr=False)
    body: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class SignalAnswer:
    """An HTTP status and one line of text, for the guest."""

    status: int
    text: str


Deliver = Callable[[GuestSignal], Awaitable[SignalAnswer]]


class PlanSource(Protocol):
    """The records. Each answer includes all that was committed before the call. Raises HypervisorError."""

    async def whole(self, hosts: Sequence[Peer]) -> BuiltPlan: ...

    async def group(self, group_id: str) -> Group:
        """One security group, at a cost that does not grow with the cloud."""
        ...


class Fabric(Protocol):
    """The hosts of one pool, as carriers of the plan."""

    @property
    def network(self) -> NetworkFacts:
        """Stands for all networks of the plan in `Networking.set_cards`. No inventory lists it."""
        ...

    async def run(self, source: PlanSource, every_s: float, repeat: Repeat) -> None:
        """Keep each host's plan equal to the records, and its status current, until cancelled."""
        ...

    async def apply(self, owner_ids: Collection[str] = (), *, group_id: str = "") -> None:
        """Return when the hosts have acted on the records as they are now. With `group_id`, only its rules have changed,
        and its servers count as named.

        Raises Unreachable if that fails on a host that runs one of these servers, routers or load balancers. Other hosts
        are waited for only briefly, and those that are known to be silent not at all. All catch up by themselves.
        """
        ...

    async def fetch_signals(self, deliver: Deliver, for_s: float) -> None:
        """Deliver the guests' signals for about this long. If `deliver` raises, its signal stays on the host."""
        ...

    def status(self) -> FabricStatus:
        """The last known status. No host is called."""
        ...

    async def largest_mtus(self, device: str = "") -> Mapping[str, int]:
        """Return, by host uuid, the largest MTU that an overlay can have there, or a network on `device`.

        Unknown hosts are left out.
        """
        ...

    async def cannot_carry(self, *, mtu: int, device: str = "", vlan: bool = False) -> Mapping[str, str]:
        """The hosts that cannot carry an overlay, or a network on that device or on a VLAN of it: uuid -> reason."""
        ...


def fabric_of(hypervisor: Hypervisor) -> Fabric | None:
    fabric: Fabric | None = getattr(hypervisor, "fabric", None)
    return fabric
