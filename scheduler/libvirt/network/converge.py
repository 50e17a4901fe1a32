"""Makes this host's namespaces agree with its plan, its taps, and the routers and load balancers that it should run.

Problem: the plan has thousands of ports, a change must take effect at once, and anything can be found half done.

Idea: each pass computes what every namespace should be, and sets up those that differ from their last success. A failure is
tried again within seconds. Twice a minute each namespace is compared with the kernel anyway, one at a time.
What is inside a router or load balancer is finished in the background, because a project can make that slow. No pass
waits for it.

Invariant: a tap is connected only while the plan has a port with its MAC and its server, and does not call it stale.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog
import trio

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.network_plan import Balancer, Network, NetworkPlan, Peer, Port, Router, group_members
from scheduler.libvirt.network import devices, machine, sites
from scheduler.libvirt.network.firewall.nodes import NodeGuard
from scheduler.libvirt.network.local import LocalNetwork, local_network
from scheduler.libvirt.network.namespaces import FOLDER, HOST, Namespace
from scheduler.libvirt.network.neighbour_rules import stranger_limit, surroundings
from scheduler.libvirt.network.neighbours import Neighbours
from scheduler.libvirt.network.parts import Place
from scheduler.libvirt.network.proxies import Proxies
from scheduler.libvirt.network.signals import SignalQueue
from scheduler.libvirt.network.sites import Leased, NetworkNamespace
from scheduler.libvirt.network_needs import DEFAULT_NEIGHBOURS, neighbour_table_size

RETRY_S: Final = 3.0
COMPARE_S: Final = 30.0
AT_ONCE_MAX: Final = 4
"""Namespaces that are set up at the same time."""
FINISHING_MAX: Final = 16
"""Routers that are finished at the same time, and as many load balancers. Stalled HAProxies thus hold up no router."""

log = structlog.get_logger("scheduler.network")


class Index:
    """What is looked up in a plan's networks. It is made again only when one of them changes."""

    def __init__(self, networks: Mapping[str, Network]) -> None:
        self.networks = networks
        self.ports = {port.mac: (network, port) for network in networks.values() for port in network.ports}
        self.members = group_members(networks.values())


@dataclass(frozen=True, slots=True)
class _Finishing:
    """The last attempt to finish a router or load balancer."""

    wanted: object
    is_retry: bool
    """Whether the previous attempt had the same goal and failed. Its error is then known, so this one is not pending."""
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    done: trio.Event = field(default_factory=trio.Event)


class Switch:
    """Change `plan`, `taps` or `leased`, and then call `converge`."""

    def __init__(
        self, folder: Path, nursery: trio.Nursery, host_id: str, plan: NetworkPlan, taps: dict[str, str]
    ) -> None:
        self.host_id = host_id
        self.plan = plan
        self.taps = taps
        """The server of each tap, by MAC."""
        self.leased: Collection[str] = ()
        """The ids of the routers and load balancers to set up here."""
        self.after_guards: Callable[[str], Awaitable[None]] | None = None
        """Called with the id of a router or load balancer when its gate is there."""
        self.sites: dict[str, NetworkNamespace[Any]] = {}
        """By the id of their network, router or load balancer."""
        self.problems: dict[str, str] = {}
        """As `NetworkStatus.problems`."""
        self.lock = trio.Lock()
        """Held while namespaces and devices are changed."""
        self.signals = SignalQueue()
        self.proxies = Proxies()
        self._folder = folder
        self._nursery = nursery
        self._host: NetworkNamespace[NetworkPlan] = NetworkNamespace(
            Place(HOST, folder, nursery), sites.HOST_GUARDS, ()
        )
        self._index = Index(plan.networks)
        self._limiter = trio.CapacityLimiter(AT_ONCE_MAX)
        self._finishing: dict[str, _Finishing] = {}
        self._finishing_limiters = {kind: trio.CapacityLimiter(FINISHING_MAX) for kind in (Router, Balancer)}
        self._following_neighbours = trio.Lock()  # more threads would hold the GIL and delay lease renewals

    @property
    def own(self) -> Peer | None:
        """Return this host's entry in the plan, or None if it has none."""
        return next((host for host in self.plan.cluster.hosts if host.id == self.host_id), None)

    @property
    def index(self) -> Index:
        if self._index.networks is not self.plan.networks:
            self._index = Index(self.plan.networks)
        return self._index

    @property
    def pending(self) -> tuple[str, ...]:
        """The routers and load balancers that `converge` has begun, and that have neither finished nor failed."""
        return tuple(
            key
            for key, last in sorted(self._finishing.items())
            # A cancelled attempt is about to be followed by another.
            if not (last.done.is_set() or last.is_retry) or (last.scope.cancel_called and key not in self.problems)
        )

    def is_set_up(self, key: str) -> bool:
        """Whether this router or load balancer is finished here, as the present plan has it."""
        site, thing = self.sites.get(key), self.plan.routers.get(key) or self.plan.balancers.get(key)
        return site is not None and site.applied is not None and site.applied[0] == thing

    def port_of(self, mac: str, owner_id: str) -> tuple[Network, Port] | None:
        found = self.index.ports.get(mac)
        return found if found is not None and found[1].owner_id == owner_id else None

    async def converge(self, again: Collection[str] = ()) -> None:
        """One pass. The namespaces of the ids in `again` are compared with the kernel in any case."""
        async with self.lock:
            if self.host_id:  # a lost plan is no reason to take down what runs
                with trio.CancelScope(shield=True):
                    await self._converge(again)

    async def keep(self) -> None:
        """Repair and retry until cancelled."""
        while True:
            for _ in range(int(COMPARE_S / RETRY_S)):
                await trio.sleep(RETRY_S)
                await self.converge([""])
            for key in list(self.sites):
                await self.converge([key])

    async def _converge(self, again: Collection[str]) -> None:
        plan, own = self.plan, self.own
        everything: dict[str, Leased] = {**plan.routers, **plan.balancers}
        leased = {key: everything[key] for key in self.leased if key in everything}
        taps = {mac: key for mac, key in self.taps.items() if own is None or mac not in own.stale_macs}
        owners = {**taps, **{each.mac: key for key, thing in leased.items() for each in thing.interfaces}}
        networks = self._local_networks(owners)
        names = {key: sites.namespace_of("network", key) for key in networks}
        names |= {key: sites.namespace_of(type(thing).__name__.lower(), key) for key, thing in leased.items()}
        inside = {each.mac: names[key] for key, thing in leased.items() for each in thing.interfaces}
        # A router's interfaces are made by its networks, so it is set up again when they change.
        wanted: dict[str, object] = {key: (local, own) for key, local in networks.items()}
        for key, thing in leased.items():
            joined = [found[0].mtu for each in thing.interfaces if (found := self.port_of(each.mac, key))]
            wanted[key] = (thing, joined, plan.cluster.node_filter)

        await self._guard_host(plan, names, "" in again)
        busy = {key: last.wanted for key, last in self._finishing.items() if not last.done.is_set()}
        sound = {key: site.applied for key, site in self.sites.items() if not site.place.has_ended}
        stale = {key for key, each in wanted.items() if key in again or sound.get(key) != each}
        stale = (stale - busy.keys()) | {key for key in busy.keys() & wanted.keys() if busy[key] != wanted[key]}
        if "" in self.problems:
            stale &= self.sites.keys()  # rules may still be tightened
        stale |= {each.network_id for key in stale & leased.keys() for each in leased[key].interfaces} & networks.keys()
        limit = stranger_limit(neighbour_table_size() or DEFAULT_NEIGHBOURS, len(leased))
        around = {key: surroundings(thing, plan.networks, limit) for key, thing in leased.items()}
        failed: dict[str, str] = {}

        async def prepare(key: str) -> None:
            if last := self._finishing.get(key):
                last.scope.cancel()
            await self._open(key, names[key], leased.get(key))
            if key in leased:
                self.sites[key].part(Neighbours).around = around[key]
                self.sites[key].part(NodeGuard).nodes = plan.cluster.node_filter
                await self.sites[key].apply_guards(leased[key])
                if self.after_guards is not None:
                    await self.after_guards(key)

        async def set_up_network(key: str) -> None:
            local = networks[key]
            if unguarded := {each.mac for k in failed.keys() & leased.keys() for each in leased[k].interfaces}:
                macs = {port.mac for port in local.ports} - unguarded
                local = local_network(plan, local.network, macs, self.index.members)
            await sites.set_up_network(self.sites[key], local, own, inside)

        await self._each(stale, prepare, failed)
        await self._each(stale & networks.keys(), set_up_network, failed)
        for key in stale:
            if key in leased and key not in failed and not self.sites[key].place.has_ended:
                site, last = self.sites[key], self._finishing.get(key)
                is_retry = key in self.problems and last is not None and last.wanted == wanted[key]
                self._finishing[key] = attempt = _Finishing(wanted[key], is_retry)
                site.place.nursery.start_soon(self._finish, site, leased[key], attempt, last)
            else:
                self._conclude(key, wanted[key], failed)
        for key in around.keys() & self.sites.keys():
            site = self.sites[key]
            if site.part(Neighbours).around != around[key] and not site.place.has_ended:
                site.part(Neighbours).around = around[key]
                site.place.nursery.start_soon(self._follow_neighbours, site)

    async def _follow_neighbours(self, site: NetworkNamespace[Any]) -> None:
        """Update only the neighbours of a router or load balancer.

        A change of a network's ports needs no whole set-up of each router and load balancer on it.
        """
        async with self._following_neighbours:
            try:
                await site.part(Neighbours).catch_up()
            except (HypervisorError, OSError):
                site.applied = None  # the next pass tries again, and reports the failure

    async def _finish(
        self, site: NetworkNamespace[Any], thing: Leased, attempt: _Finishing, last: _Finishing | None
    ) -> None:
        failed: dict[str, str] = {}
        try:
            if last is not None:  # it is cancelled, but a program that it has started runs to its end
                await last.done.wait()
            with attempt.scope:
                async with self._finishing_limiters[type(thing)]:
                    with _noting(failed, thing.id):
                        await sites.set_up_leased(site, thing)
                if not site.place.has_ended and not attempt.scope.cancel_called:
                    self._conclude(thing.id, attempt.wanted, failed)
        finally:
            attempt.done.set()

    def _conclude(self, key: str, wanted: object, failed: Mapping[str, str]) -> None:
        self._note(key, failed.get(key, ""))
        if key in self.sites:
            self.sites[key].applied = None if key in failed else wanted

    def _local_networks(self, owners: Mapping[str, str]) -> dict[str, LocalNetwork]:
        macs: dict[str, set[str]] = {}
        for mac, owner_id in owners.items():
            if found := self.port_of(mac, owner_id):
                macs.setdefault(found[0].id, set()).add(mac)
        plan, members = self.plan, self.index.members
        return {key: local_network(plan, plan.networks[key], here, members) for key, here in macs.items()}

    async def _guard_host(self, plan: NetworkPlan, names: Mapping[str, Namespace], is_due: bool) -> None:
        """Remove the namespaces that are not wanted, and then apply the host's guards."""
        failed: dict[str, str] = {}
        with _noting(failed, ""):
            for key in (self.sites.keys() | self.problems.keys()) - names.keys() - {""}:
                self.problems.pop(key, None)
                self._finishing.pop(key, None)
                if site := self.sites.pop(key, None):
                    site.place.nursery.cancel_scope.cancel()
            present = {Namespace(path.name) for path in FOLDER.glob(f"{sites.PREFIX}*")}
            for namespace in present - set(names.values()):
                await sites.remove(namespace, self._folder / namespace.name)
            last = self._host.applied
            if is_due or last is None or last.networks is not plan.networks or last.cluster != plan.cluster:
                self._host.applied = None
                if names:
                    await machine.load_bridge_filter()
                await self._host.apply_guards(plan)
                self._host.applied = plan
        self._note("", failed.get("", ""))

    async def _open(self, key: str, namespace: Namespace, leased: Leased | None) -> None:
        if leased is None:
            await machine.load_bridge_filter()
        is_new = not await devices.make_namespace(namespace, devices.NETWORK_SYSCTLS if leased is None else {})
        if key in self.sites and (is_new or self.sites[key].place.has_ended):
            self.sites.pop(key).place.nursery.cancel_scope.cancel()
        if key not in self.sites:
            place = await sites.open_place(self._nursery, namespace, self._folder / namespace.name)
            place = replace(place, signals=self.signals, proxies=self.proxies)
            if leased is None:
                self.sites[key] = NetworkNamespace(place, sites.NETWORK_GUARDS, sites.NETWORK_PARTS)
            elif isinstance(leased, Router):
                self.sites[key] = NetworkNamespace(
                    place, (*sites.LEASED_GUARDS, *sites.ROUTER_GUARDS), sites.ROUTER_PARTS
                )
            else:
                self.sites[key] = NetworkNamespace(place, sites.LEASED_GUARDS, sites.BALANCER_PARTS)

    async def _each(self, keys: set[str], work: Callable[[str], Awaitable[None]], failed: dict[str, str]) -> None:
        async def one(key: str) -> None:
            async with self._limiter:
                with _noting(failed, key):
                    await work(key)

        async with trio.open_nursery() as nursery:
            for key in sorted(keys - failed.keys()):
                nursery.start_soon(partial(one, key))

    def _note(self, key: str, problem: str) -> None:
        if problem and problem != self.problems.get(key):
            log.warning("networking is not as planned", id=key, reason=problem)
        self.problems = {k: each for k, each in {**self.problems, key: problem}.items() if each}


@contextmanager
def _noting(failed: dict[str, str], key: str) -> Iterator[None]:
    try:
        yield
    except (HypervisorError, OSError) as error:
        failed[key] = str(error)
    except Exception as error:  # a defect that one network brings out must not stop the others
        log.exception("setting up a namespace failed unforeseen", id=key)
        failed[key] = f"{error!r}; see the network agent's log"
