"""A router in its namespace: its rules, its settings and its floating addresses. `router_rules` has the decisions."""

from __future__ import annotations

from typing import Final

import trio

from scheduler.drivers.network_plan import Interface, Router
from scheduler.libvirt.network import interfaces, router_rules
from scheduler.libvirt.network.firewall.tables import Loader, Table
from scheduler.libvirt.network.local import port_device
from scheduler.libvirt.network.parts import Place

REANNOUNCE_S: Final = (1.0, 2.0)
"""The pauses before an announcement is repeated. The address's last router may have answered for it a moment longer."""
_SETTINGS: Final = {
    # The outside network must not get answers for inside addresses, which other machines there may have.
    "ipv4/conf/all/arp_ignore": 1,
    "ipv4/conf/all/arp_announce": 2,
    "ipv4/conf/all/send_redirects": 0,
    "ipv4/conf/default/send_redirects": 0,
    # The rules check sources. A namespace inherits these from its host.
    "ipv4/conf/all/rp_filter": 0,
    "ipv4/conf/default/rp_filter": 0,
    "ipv4/conf/all/proxy_arp": 0,
    "ipv4/conf/default/proxy_arp": 0,
    # After a move, connections are picked up in the middle, with unknown windows.
    "netfilter/nf_conntrack_tcp_loose": 1,
    "netfilter/nf_conntrack_tcp_be_liberal": 1,
    "ipv4/ip_forward": 1,
    "ipv6/conf/all/forwarding": 1,
}


class RouterRules:
    """A guard: the namespace has its rules before it has an interface, and before it forwards."""

    def __init__(self, place: Place) -> None:
        self._namespace = place.namespace
        self._loader = Loader(place.namespace)
        self._written: tuple[Router, Table] | None = None

    async def apply(self, wanted: Router) -> None:
        """See `Part.apply`."""
        if self._written is None or self._written[0] != wanted:
            self._written = wanted, await trio.to_thread.run_sync(router_rules.table, wanted)
        await self._loader.load({router_rules.TABLE: self._written[1]})
        self._namespace.sysctl(_SETTINGS)


class FloatingAddresses:
    """Answers for a router's floating addresses, and ends the connections of translations that are gone."""

    def __init__(self, place: Place) -> None:
        self._namespace = place.namespace
        self._place = place
        self._applied: Router | None = None
        self._repeating = trio.CancelScope()

    async def apply(self, wanted: Router) -> None:
        """See `Part.apply`."""
        namespace, before = self._namespace, self._applied
        self._applied = None
        if (outside := wanted.outside) is not None:
            has_more = await self._set_floating(outside, router_rules.floating_addresses(wanted))
            if has_more or before is None or before.outside != outside:
                await interfaces.announce(self._place, [outside])
                self._repeating.cancel()
                self._repeating = trio.CancelScope()
                self._place.nursery.start_soon(self._repeat, outside, self._repeating)
        if wanted != before:
            tracked = router_rules.parse_connections(await namespace.run("conntrack", "-L", "-f", "ipv4"))
            for each in await trio.to_thread.run_sync(router_rules.outdated, wanted, tracked):
                await namespace.run("conntrack", "-D", *each, check=False)  # it fails if they have ended meanwhile
        self._applied = wanted

    async def _set_floating(self, outside: Interface, wanted: list[str]) -> bool:
        """Whether any was added. They are the interface's only addresses of prefix length 32."""
        device = port_device(outside.mac)
        listed = await self._namespace.show("-4", "address", "show", "dev", device)
        present = {each["local"] for link in listed for each in link["addr_info"] if each["prefixlen"] == 32}
        removed = (f"address del {each}/32 dev {device}" for each in present.difference(wanted))
        added = [f"address add {each}/32 dev {device}" for each in wanted if each not in present]
        await self._namespace.batch("ip", *removed, *added)
        return bool(added)

    async def _repeat(self, outside: Interface, scope: trio.CancelScope) -> None:
        with scope:
            for pause_s in REANNOUNCE_S:
                await trio.sleep(pause_s)
                await interfaces.announce(self._place, [outside])
