"""Which routers and load balancers this host should leave to others. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from scheduler.drivers.network_plan import Balancer, Network, NetworkPlan, Router

PATIENCE_S: Final = 5.0
"""A set-up is tried again within this time, and only a second failure moves a router."""
REMEMBER_S: Final = 600.0
"""Without it, a router that fails everywhere would move in circles."""


def unsupported(plan: NetworkPlan, devices: Collection[str], *, makes_vlans: bool, has_haproxy: bool) -> frozenset[str]:
    """Return the ids of the routers and load balancers that need a device or a program that this host lacks."""

    def is_carried(network: Network) -> bool:
        return not network.device or (network.device in devices and (makes_vlans or not network.vlan))

    lacking = {key for key, network in plan.networks.items() if not is_carried(network)}
    things: tuple[Router | Balancer, ...] = (*plan.routers.values(), *plan.balancers.values())
    found = frozenset(thing.id for thing in things if any(each.network_id in lacking for each in thing.interfaces))
    return found if has_haproxy else found.union(plan.balancers)


class Failures:
    """Set-ups that have failed here. A change of the router or load balancer forgives them."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[int, float, float]] = {}
        """By id: its version, and the first and last time that it was seen to fail."""

    def update(self, versions: Mapping[str, int], works: Mapping[str, bool], now_s: float) -> frozenset[str]:
        """The ids that have failed for too long. `works` has those whose set-up has ended on this host."""
        self._known = {
            key: (version, first_s, last_s)
            for key, (version, first_s, last_s) in self._known.items()
            if versions.get(key) == version and not works.get(key) and now_s < last_s + REMEMBER_S
        }
        for key in works.keys() & versions.keys():
            if not works[key]:
                self._known[key] = (versions[key], self._known.get(key, (0, now_s))[1], now_s)
        return frozenset(key for key, (_, first_s, last_s) in self._known.items() if last_s - first_s >= PATIENCE_S)
