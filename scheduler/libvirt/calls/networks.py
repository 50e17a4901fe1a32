"""Calls to a host's network agent. The compute agent passes on those of the controller."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from scheduler.drivers.fabric import BalancerStatus as BalancerStatus
from scheduler.drivers.fabric import GuestSignal, SignalAnswer
from scheduler.drivers.network_plan import Change
from scheduler.libvirt.wire import Call

SWITCHED: Final = "project-networks"
"""Among a host's bridges, it stands for all networks of the plan. No real bridge has so long a name."""


@dataclass(frozen=True, slots=True)
class Identity:
    """Who a host is: its uuid, and the key with which hosts sign their lease messages, and its services' sockets."""

    host_id: str = ""
    lease_key: bytes = field(default=b"", repr=False)
    socket_folder: str = ""
    key_file: str = ""
    """The path of the cluster key. A node's own key and its list of nodes lie beside it."""


@dataclass(frozen=True, slots=True)
class NetworkStatus:
    """What a host has made of its plan."""

    serial: int = 0
    """The serial of its plan."""
    accepted: bool = True
    """False if `ApplyPlan` was not for the plan that the host has."""
    problems: Mapping[str, str] = field(default_factory=dict)
    """By the id of a network, router or load balancer, or under "" for the whole host."""
    active: tuple[str, ...] = ()
    """The routers and load balancers that run here."""
    balancers: Mapping[str, BalancerStatus] = field(default_factory=dict)
    underlay_mtu: int = 0
    """The MTU of the device that has the host's tunnel address."""
    devices: Mapping[str, int] = field(default_factory=dict)
    """The MTU of each bridge and interface that a provider network could use."""
    makes_vlans: bool = False
    """Whether its kernel has VLAN devices."""
    digest: int = 0
    """That of the last accepted change."""
    pending: tuple[str, ...] = ()
    """The routers and load balancers that it is still setting up or changing. Their problems are not known yet."""
    addresses: tuple[str, ...] = ()
    """The addresses of the host's own interfaces."""
    has_node_filter: bool | None = None
    """Whether its plan has one. None: one of its agents is of release 0.3 or earlier, and drops that field."""
    has_store_relay: bool | None = None
    """Likewise; None from an agent that knows no databases."""


@dataclass(frozen=True)
class ApplyPlan(Call[NetworkStatus]):
    """Change the host's plan if its serial is `base`, and answer when its networks and firewall rules follow the plan.

    Routers and load balancers can take longer; see `NetworkStatus.pending`.

    The caller must have learnt `base` before it read the records. A caller that stalls then can't undo another's change.
    With `whole`, the change is from the empty plan. A change that leaves the plan as it is also leaves its serial. Any call
    with the right `base` confirms the plan, also one without a change. The compute agent fills in `identity`.
    """

    changes = False
    keeps_connection = True

    change: Change | None = None
    base: int = 0
    serial: int = 0
    """The serial of the changed plan. It is greater than `base`."""
    whole: bool = False
    identity: Identity = Identity()
    digest: int = 0
    """The changed plan's digest. The host only stores and reports it, so a controller recognises another's plan."""


@dataclass(frozen=True)
class RelayPlan(Call[Mapping[str, bytes]]):
    """Send an `ApplyPlan` to these agents, and return the packed statuses that come in time, by the agent's name.

    Both ways the bytes pass unread, so the relay's release does not matter.
    """

    changes = False
    keeps_connection = True

    call: bytes
    """`ApplyPlan.packed`."""
    addresses: Mapping[str, str]
    """By the agent's name."""
    within_s: float


@dataclass(frozen=True)
class PlugPorts(Call[Mapping[str, int] | None]):
    """Make the taps of a server's NICs with these MACs, and remove its other taps. Their rules are in force on return.

    The answer has the MTU of each NIC's network, by MAC. Agents of release 0.4 and earlier answer None.
    Raises TryAgain if the plan lacks one of the ports, or if no controller has confirmed the plan since the host booted.
    """

    changes = False

    server_id: str
    macs: tuple[str, ...]
    multiqueue: tuple[str, ...] = ()
    """Those whose tap, if it is new, gets several queues."""


@dataclass(frozen=True)
class CheckMultiqueue(Call[None]):
    """An agent that would ignore `PlugPorts.multiqueue` refuses this call."""

    changes = False


@dataclass(frozen=True)
class ListPlugged(Call[Mapping[str, tuple[str, ...]]]):
    """The MACs that `PlugPorts` has left, by server id."""

    changes = False


@dataclass(frozen=True, slots=True)
class Connection:
    """A tracked connection of the port with this MAC. `entry` has options of the program `conntrack`."""

    mac: str
    entry: str
    is_outgoing: bool


@dataclass(frozen=True)
class ExportConnections(Call[tuple[Connection, ...]]):
    """The connections of a server's plugged ports that have security groups."""

    changes = False

    server_id: str


@dataclass(frozen=True)
class ImportConnections(Call[None]):
    """Let a migrating server's connections go on here. Call it after `PlugPorts`, before the server runs here.

    The host keeps the connections that it knows. A second export and import after the switch-over therefore adds those that
    were opened in between.
    """

    changes = False

    server_id: str
    connections: tuple[Connection, ...]


@dataclass(frozen=True, slots=True)
class TunnelFaults:
    """The uuids of the hosts from which no packet has arrived, and of those from which only small ones have."""

    silent: tuple[str, ...] = ()
    only_small: tuple[str, ...] = ()


@dataclass(frozen=True)
class CheckTunnels(Call[TunnelFaults]):
    """Exchange packets of this size with the other hosts, which must be called at the same time."""

    changes = False

    mtu: int
    wait_s: float = 15.0


@dataclass(frozen=True)
class ExchangeSignals(Call[tuple[GuestSignal, ...]]):
    """Answer guests' signals by their ids, and get unanswered ones. If there is none, wait up to `wait_s` for one."""

    changes = False
    cancellable = True

    answers: Mapping[str, SignalAnswer] = field(default_factory=dict)
    wait_s: float = 0.0


def tap_name(mac: str) -> str:
    """The device that QEMU opens for a NIC. It has this name on every host."""
    return "rst" + mac.replace(":", "")
