"""Subnets. One whose replacement overlaps it is deleted first, which works only while it is unused."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_network
from typing import Any, Final

from scheduler.answers.neutron import (
    allocation_pools,
    subnet_view,
)
from scheduler.networks.addresses import parse_cidr
from scheduler.networks.operations import dhcp, subnets
from scheduler.networks.operations.subnets import NewSubnet, SubnetChange, with_ranges
from scheduler.networks.trial.drafts import Draft, SubnetDraft
from scheduler.records.network.networks import Protection
from scheduler.requests import networks as requests
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Preview, Resource, Step
from scheduler.stacks.types.lookups import differences, or_none
from scheduler.stacks.types.network.base import (
    NAME,
    OWNER,
    ROUTE,
    TAGS,
    NetworkType,
    api_attributes,
    as_tuple,
    at_property,
    first,
    has_changed,
    notes_of,
    offer_of,
    route_of,
    updatable,
    value_specs,
)
from scheduler.stacks.types.network.networks import NETWORK, network_of

_ADDRESSING: Final = ("cidr", "subnetpool", "prefixlen", "gateway_ip", "allocation_pools", "enable_dhcp")


def _ranges(pools: Iterable[Values] | None) -> list[tuple[str, str]] | None:
    """Return allocation pools as pairs of their first and last addresses. None stays None."""
    return None if pools is None else [(each["start"], each["end"]) for each in pools]


def _new_subnet(settings: Values) -> NewSubnet:
    """Translate a subnet's settings into the `NewSubnet` of a request."""
    wanted = NewSubnet(
        settings["cidr"] or "",
        settings["gateway_ip"],
        dns=tuple(settings["dns_nameservers"]),
        dhcp_asked=settings["enable_dhcp"],
        routes=tuple(map(route_of, settings["host_routes"])),
        ipv6_address_mode=settings["ipv6_address_mode"] or "",
        ipv6_ra_mode=settings["ipv6_ra_mode"] or "",
        any_next_hop=True,
        subnet_pool=settings["subnetpool"] or "",
        prefix_length=settings["prefixlen"] or 0,
    )
    return with_ranges(wanted, _ranges(settings["allocation_pools"]))


class Subnet(NetworkType):
    """A block of addresses on a network. As in Heat, an update that drops the gateway or the pools leaves it none."""

    name = "OS::Neutron::Subnet"
    properties = {
        "name": NAME,
        "network": NETWORK,
        "cidr": Property("string", "Its block, such as 10.0.0.0/24."),
        "subnetpool": Property("string", "The pool that its block comes from.", refers_to="neutron.subnetpool"),
        "prefixlen": Property("integer", "The length of the block from the pool.", minimum=0, maximum=128),
        "ip_version": Property("integer", "The IP version of `cidr`.", default=4, allowed=(4, 6)),
        "gateway_ip": updatable("string", "By default the first address. Null or empty is no gateway.", if_null=""),
        "enable_dhcp": updatable("boolean", "Whether libvirt hosts serve DHCP.", default=True),
        "dns_nameservers": updatable("list", "The DNS servers of its guests.", default=[], items=Property()),
        "allocation_pools": updatable(
            "list",
            "The ranges from which ports get addresses.",
            items=Property("map", fields={"start": Property(required=True), "end": Property(required=True)}),
        ),
        "host_routes": updatable("list", "The routes of its guests.", default=[], items=ROUTE),
        "ipv6_address_mode": Property("string", "How guests get IPv6 addresses.", allowed=dhcp.IPV6_MODES),
        "ipv6_ra_mode": Property("string", "What routers advertise.", allowed=dhcp.IPV6_MODES),
        "tags": TAGS,
        "tenant_id": OWNER,
        "value_specs": value_specs({}),
    }
    attributes = api_attributes(
        "name network_id tenant_id allocation_pools gateway_ip host_routes ip_version cidr dns_nameservers enable_dhcp"
    )
    changes_attributes = {"gateway_ip": ("allocation_pools",)}
    quotas = ("subnets",)
    compared = ("enable_dhcp",)

    def merged(self, properties: Values) -> dict[str, Any]:
        """Return every setting, with the host bits of `cidr` cleared. As in Neutron, they don't count."""
        settings = super().merged(properties)
        with suppress(ValueError):  # `check` words the error
            settings["cidr"] = str(ip_network(settings["cidr"], strict=False))
        return settings

    def provides(self, properties: Values) -> Iterable[Hashable]:
        """Return the keys by which ports and servers wait for a subnet: one on this network, or any."""
        return [("subnet on", properties["network"]), "subnet"]

    def check(self, settings: Values) -> None:
        """Check that the subnet has a block or a pool, and that its gateway, pools, DNS servers and routes fit the block."""
        wanted = _new_subnet(settings)
        if not wanted.subnet_pool and (wanted.prefix_length or not wanted.cidr):
            raise BadProperty("a subnet needs either cidr, or subnetpool with an optional prefixlen")
        if not wanted.cidr:
            return
        with at_property("cidr"):
            block = subnets.usable_block(wanted.cidr)
        if block.version != settings["ip_version"]:
            raise BadProperty(f"{block} needs ip_version: {block.version}", "cidr")
        dhcp.check_ipv6_modes(block, wanted.ipv6_address_mode, wanted.ipv6_ra_mode)
        for key in ("gateway_ip", "allocation_pools", "dns_nameservers", "host_routes"):
            if settings[key]:
                with at_property(key):
                    alone = _new_subnet(self.merged({key: settings[key]}))
                    subnets.checked_values(block, alone)

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check that a new subnet's network is the project's and can carry it, and that no used predecessor overlaps it."""
        network = await network_of(preview, settings["network"])
        offer = await offer_of(preview)
        if old or network is None or not settings["cidr"]:
            return
        if network.project != preview.project:
            raise BadProperty(f"network {network.name} is another project's; use one of your own", "network")
        block = parse_cidr(settings["cidr"])
        subnets.check_carried(network, block, has_libvirt=offer.has_libvirt)
        has_dhcp = settings["enable_dhcp"] and (network.vni or offer.is_libvirt_only)
        if (settings["ipv6_address_mode"] or settings["ipv6_ra_mode"]) and not has_dhcp:
            raise BadProperty("IPv6 modes need DHCP, which only libvirt hosts serve; leave them out")
        if not network.id:  # it is planned, and so has no subnets
            return
        found = await first(preview, requests.ListNetworks(preview.project, network.id))
        if not found:
            return
        for each in found.subnets:
            if each.record.id != preview.predecessor_id:
                continue
            # The subnet that this one replaces makes way only if it is unused.
            service_count = 1 if each.service_address else 0
            is_used = each.used_count > service_count
            if is_used and block.overlaps(ip_network(each.record.cidr)):
                raise BadProperty(f"{block} overlaps {each.record.cidr}, which is in use; choose another block", "cidr")

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the subnet for a plan, if it is new or its addressing changes. Only a new, known one has its details."""
        if not has_changed(old, properties, "gateway_ip", "allocation_pools", "enable_dhcp"):
            return ()
        network_key = await preview.key_of("neutron.network", properties["network"])
        draft = SubnetDraft(preview.key, network_key)
        addressing = {name: properties[name] for name in _ADDRESSING}
        if old or first_unknown(addressing):
            return [draft]
        settings = await self.settings(preview, addressing)
        network = await network_of(preview, properties["network"])
        is_served = network is not None and bool(network.vni)
        if network is not None and network.protection is not Protection.NONE:
            offer = await offer_of(preview)
            is_served |= offer.is_libvirt_only
        return [replace(draft, wanted=_new_subnet(settings), has_dhcp=settings["enable_dhcp"] and is_served)]

    async def read(self, resource: Resource) -> Values | None:
        """Return the subnet's attributes, or None if it is gone."""
        found = await first(resource, requests.ListSubnets(resource.project, resource.id))
        return subnet_view(found) if found else None

    async def make(self, step: Step, settings: Values) -> None:
        """Create the subnet, and save whether the template gave its gateway and pools, as `given`."""
        if given := [key for key in ("gateway_ip", "allocation_pools") if settings[key]]:
            await step.save(given=given)
        wanted = settings["network"], _new_subnet(settings), notes_of(settings)
        await step.ask(requests.CreateSubnet(settings["name"], step.project, *wanted, any_name=True, id=step.id))

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the subnet's changed settings.

        A gateway or pools that leave the template are removed, or return to their default if the subnet began with that.
        """
        change = SubnetChange(
            changes["gateway_ip"],
            dns=as_tuple(changes["dns_nameservers"]),
            dhcp_asked=changes["enable_dhcp"],
            routes=as_tuple(changes["host_routes"], route_of),
            any_next_hop=True,
        )
        # A subnet that began with a default gets it back. Else a rollback would leave it without addresses.
        given = step.data.get("given", ())
        if "gateway_ip" in changes and change.gateway is None:
            found = await self.read(step)
            if found:
                gateway = "" if "gateway_ip" in given else str(ip_network(found["cidr"])[1])
                change = replace(change, gateway=gateway)
        if "allocation_pools" in changes:
            is_default = changes["allocation_pools"] is None and "allocation_pools" not in given
            ranges = None if is_default else _ranges(changes["allocation_pools"] or ())
            change = with_ranges(change, ranges)
        await step.ask(requests.UpdateSubnet(step.id, step.project, changes["name"], change, notes_of(changes)))

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Return how the subnet's gateway, pools, DNS servers and routes differ from the settings."""
        normal = subnets.checked_values(ip_network(found["cidr"]), _new_subnet(settings))
        ranges = [(normal["range_start"], normal["range_end"]), *normal["more_ranges"]]
        gateway = found["gateway_ip"]  # earlier releases show the pools without it
        pools = allocation_pools(_ranges(found["allocation_pools"]) or (), gateway)
        wanted = {
            "gateway_ip": settings["gateway_ip"] and normal["gateway"],
            "allocation_pools": allocation_pools(ranges, gateway) if settings["allocation_pools"] else None,
            "dns_nameservers": normal["dns"],
            "host_routes": [{"destination": to, "nexthop": by} for to, by in normal["routes"]],
        }
        return differences(wanted, {**found, "gateway_ip": gateway or "", "allocation_pools": pools})

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement's block overlaps this one on the same network."""
        is_beside = successor["network"] == found["network_id"] and bool(successor["cidr"])
        return is_beside and parse_cidr(successor["cidr"]).overlaps(ip_network(found["cidr"]))

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(requests.DeleteSubnet(step.id, step.project)))


TYPES: Final = (Subnet(),)
