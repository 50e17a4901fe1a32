"""The namespace of one network, router or load balancer on this host, and the order in which it is set up.

Invariant: a namespace's guards are in force before a device in it is set up.
"""

from __future__ import annotations

import shutil
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, Generic, TypeAlias, TypeVar

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.network_plan import Balancer, NetworkPlan, Peer, Router
from scheduler.libvirt.network import devices, interfaces, taps
from scheduler.libvirt.network.balancers.balancer import LoadBalancer
from scheduler.libvirt.network.bandwidth import BandwidthLimits
from scheduler.libvirt.network.dhcp import Advertiser, Dnsmasq, ServiceAddresses
from scheduler.libvirt.network.dns_relay import DnsRelay
from scheduler.libvirt.network.firewall.connections import DepartedAddresses
from scheduler.libvirt.network.firewall.guards import HostFirewall, NetworkFirewall
from scheduler.libvirt.network.firewall.nodes import NodeGuard
from scheduler.libvirt.network.gate import Gate
from scheduler.libvirt.network.local import BRIDGE, UPLINK, LocalNetwork, port_device
from scheduler.libvirt.network.metadata import MetadataService
from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.neighbours import Neighbours
from scheduler.libvirt.network.parts import Part, Place
from scheduler.libvirt.network.router import FloatingAddresses, RouterRules
from scheduler.libvirt.network.store_relay import StoreRelayService

W = TypeVar("W")
P = TypeVar("P")
Leased: TypeAlias = Router | Balancer
Parts: TypeAlias = Sequence[Callable[[Place], Part[W]]]

HOST_GUARDS: Final[Parts[NetworkPlan]] = (HostFirewall,)
"""In the host's namespace, for the plan's cluster and networks. No network is set up while one of them fails."""
NETWORK_GUARDS: Final[Parts[LocalNetwork]] = (NetworkFirewall, DepartedAddresses)
NETWORK_PARTS: Final[Parts[LocalNetwork]] = (
    BandwidthLimits,
    ServiceAddresses,
    DnsRelay,
    MetadataService,
    StoreRelayService,
    Dnsmasq,
)
LEASED_GUARDS: Final[Parts[Leased]] = (Gate, Neighbours, NodeGuard)
ROUTER_GUARDS: Final[Parts[Router]] = (RouterRules,)
ROUTER_PARTS: Final[Parts[Router]] = (FloatingAddresses, Advertiser)
BALANCER_PARTS: Final[Parts[Balancer]] = (LoadBalancer,)

PREFIX: Final = "ringstead-"

log = structlog.get_logger("scheduler.network")


def namespace_of(kind: str, key: str) -> Namespace:
    """Return the namespace of the thing with the id `key`. `kind` is `network`, `router` or `balancer`."""
    return Namespace(f"{PREFIX}{kind}-{key}")


class NetworkNamespace(Generic[W]):
    """A namespace with its parts. Methods raise HypervisorError and OSError."""

    def __init__(self, place: Place, guards: Parts[Any], parts: Parts[Any]) -> None:
        self.place = place
        self.namespace = place.namespace
        self.guards = [make(place) for make in guards]
        self.parts = [make(place) for make in parts]
        self.applied: W | None = None
        """None after a failure."""

    def has(self, kind: type) -> bool:
        return any(isinstance(each, kind) for each in self.parts)

    def part(self, kind: type[P]) -> P:
        return next(each for each in (*self.guards, *self.parts) if isinstance(each, kind))

    async def apply_guards(self, wanted: object) -> None:
        """Apply each of the namespace's guards. It stops at the first failure."""
        for guard in self.guards:
            await guard.apply(wanted)

    async def apply_parts(self, wanted: object) -> None:
        """A part that fails does not hold up the others."""
        await _try_all(*(partial(part.apply, wanted) for part in self.parts))


async def open_place(nursery: trio.Nursery, namespace: Namespace, folder: Path) -> Place:
    """Create a namespace's folder and nursery, and return them as a `Place`.

    Its tasks run in `nursery` until `Place.nursery` is cancelled, or one of them fails.
    """

    async def hold(task_status: trio.TaskStatus[trio.Nursery]) -> None:
        try:
            async with trio.open_nursery() as inner:
                task_status.started(inner)
                await trio.sleep_forever()
        except Exception:  # a defect that one project brings out must not end the agent, and with it the host's leases
            log.exception("a task of a namespace failed unforeseen", namespace=namespace.name)

    await trio.Path(folder).mkdir(parents=True, exist_ok=True)
    return Place(namespace, folder, await nursery.start(hold))


async def remove(namespace: Namespace, folder: Path) -> None:
    """A namespace with all that is in it."""
    await devices.remove_namespace(namespace)
    await trio.to_thread.run_sync(lambda: shutil.rmtree(folder, ignore_errors=True))


async def set_up_network(
    site: NetworkNamespace[Any], local: LocalNetwork, own: Peer | None, inside: Mapping[str, Namespace]
) -> None:
    """Set up a network's guards, bridge, ports and services on this host.

    `inside` has the namespaces of routers and load balancers by their ports' MACs. The other ports are guests'.
    """
    namespace, mtu = site.namespace, local.network.mtu
    links = await devices.links_of(namespace)
    macs = {port_device(port.mac): port.mac for port in local.ports}
    done = {name for name in macs if _is_connected(links, name, mtu)}
    await devices.remove_devices(namespace, [n for n in links if _is_port(links, n) and n not in done])
    site.part(MetadataService).forget_departed(local)
    site.part(StoreRelayService).admit(local)
    await site.apply_guards(local)
    await devices.make_bridge(namespace, links, mtu)
    new = [mac for name, mac in macs.items() if name not in done]
    await taps.connect(namespace, [mac for mac in new if mac not in inside], mtu)
    for mac in (mac for mac in new if mac in inside):
        await interfaces.connect(namespace, inside[mac], mac, mtu)
    await namespace.batch("ip", *(f"link set dev {port_device(mac)} mtu {mtu} master {BRIDGE} up" for mac in new))
    try:
        await devices.make_uplink(namespace, links, local.network, local.cluster, own)
    finally:
        await site.apply_parts(local)


def _is_port(links: devices.Links, name: str) -> bool:
    return name != UPLINK and links[name].get("linkinfo", {}).get("info_kind") == "veth"


def _is_connected(links: devices.Links, name: str, mtu: int) -> bool:
    return devices.is_up(links, name) and links[name]["mtu"] == mtu and "LOWER_UP" in links[name]["flags"]


async def set_up_leased(site: NetworkNamespace[Any], wanted: Leased) -> None:
    """Set up the addresses, neighbours, routes and parts of a router or load balancer.

    Call it after its networks, which make its interfaces. One that is missing does not hold up the others.
    """
    await _try_all(
        partial(interfaces.set_addresses, site.namespace, wanted.interfaces),
        site.part(Neighbours).set_entries,
        partial(interfaces.set_routes, site.namespace, wanted.interfaces, wanted.routes),
        partial(site.apply_parts, wanted),
    )


async def _try_all(*steps: Callable[[], Awaitable[None]]) -> None:
    """Run all steps, even if some fail. The first failure is raised after the last step."""
    errors = []
    for step in steps:
        try:
            await step()
        except (HypervisorError, OSError) as error:
            errors.append(error)
    if errors:
        raise errors[0]
