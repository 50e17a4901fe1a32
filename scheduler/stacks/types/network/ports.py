"""Ports.

Problem: a port keeps its addresses while a server or a floating IP uses it. But an update may change them, and a
replacement may ask for them.

Idea: to change or give up its addresses, a port notes its users and leaves them. It returns to them after the change,
also if the cloud refuses that, and when it is restored. A port has its MAC for life, so it is deleted first if its
replacement asks for that.

Invariant: the users are saved before the port leaves any, and a repeated step does not overwrite them. They are forgotten
only once the port has returned to those that still exist.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence, Set
from dataclasses import replace
from ipaddress import ip_network
from typing import Final

from scheduler.answers.neutron import INTERFACE, has_addresses, network_view, port_view, subnet_view
from scheduler.errors import ErrorKind, ServiceError
from scheduler.networks import xcp_limits
from scheduler.networks.addresses import host_address, mac_of_port, parse_address, parse_mac
from scheduler.networks.flows import check_enforceable
from scheduler.networks.operations import port_security
from scheduler.networks.operations.errors import NoRouter
from scheduler.networks.operations.port_security import WantedPair
from scheduler.networks.ports import ADDRESSES_MAX, NewNic, WantedAddress
from scheduler.networks.trial.drafts import Draft, PortDraft
from scheduler.records.network.networks import PortRecord, Protection
from scheduler.requests.networks import AddCard, ListNetworks, ListSubnets, RemoveCard
from scheduler.requests.ports import CreatePort, DeletePort, ListPorts, UpdatePort
from scheduler.requests.routers import ListFloatingIps, UpdateFloatingIp
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Cloud, Preview, Resource, Step
from scheduler.stacks.types.lookups import ask_with_retries, differences, ignoring, or_none, run_task
from scheduler.stacks.types.network.base import (
    ENABLED,
    NAME,
    QOS_POLICY,
    TAGS,
    NetworkType,
    api_attributes,
    as_tuple,
    at_property,
    first,
    has_changed,
    notes_of,
    offer_of,
    updatable,
    value_specs,
)
from scheduler.stacks.types.network.networks import NETWORK, network_of
from scheduler.stacks.types.network.security_groups import GROUP, planned_rules

SUBNET: Final = Property("string", "A subnet.", old_names=("subnet_id",), refers_to="neutron.subnet")
FIXED_IP: Final = Property("map", fields={"subnet": SUBNET, "ip_address": Property()})
_PAIR: Final = Property("map", fields={"ip_address": Property(required=True), "mac_address": Property()})
EXTRA_PROPERTIES: Final = {
    "admin_state_up": ENABLED,
    "mac_address": Property("string", "By default a new one."),
    "allowed_address_pairs": updatable("list", "Further addresses that it may send from.", default=[], items=_PAIR),
    "binding:vnic_type": updatable("string", "The kind of NIC.", default="normal", allowed=("normal",)),
    "port_security_enabled": updatable("boolean", "Whether hosts filter it; by default as its network says."),
    "qos_policy": QOS_POLICY,
    "no_fixed_ips": updatable("boolean", "Give it no address.", default=False),
    "value_specs": value_specs({"port_security_enabled": updatable("boolean")}),
}
"""Those that a server can also give to the ports that it makes."""


def wanted_addresses(fixed_ips: list[Values] | None) -> tuple[WantedAddress, ...]:
    """Return the subnets and addresses that `fixed_ips` asks for, with canonical texts. Raises RequestError."""
    found = []
    for each in fixed_ips or ():
        subnet = each.get("subnet") or ""
        address = each.get("ip_address") or ""
        if address:
            address = str(parse_address(address))
        if subnet or address:
            found.append(WantedAddress(subnet, address))
    return tuple(found)


def _pair(pair: Values) -> WantedPair:
    """Turn an item of `allowed_address_pairs` into its form in requests."""
    return WantedPair(pair["ip_address"], pair["mac_address"] or "")


def _draft(settings: Values, mac: str = "") -> PortRecord:
    """Return a made-up port record with the MAC, security settings and QoS policy of these settings, for checks.

    `mac` overrides the settings' MAC. Raises RequestError for a wrong MAC or address pair.
    """
    mac = parse_mac(mac or settings["mac_address"] or mac_of_port(""))
    port = PortRecord("", "", "", "", 0, mac)
    return replace(
        port,
        group_ids=tuple(settings["security_groups"] or ()),
        address_pairs=port_security.parse_pairs(port, [*map(_pair, settings["allowed_address_pairs"])]),
        port_security=settings["port_security_enabled"] is not False,
        qos_policy_id=settings["qos_policy"],
    )


async def new_port(cloud: Cloud, port_id: str, name: str, properties: Values) -> CreatePort:
    """Return the request that creates a port with these properties, of which any but `network` may be missing."""
    settings = await PORT.settings(cloud, properties, name, strict=True)
    return CreatePort(
        settings["name"],
        cloud.project,
        settings["network"],
        wanted_addresses(settings["fixed_ips"]),
        as_tuple(settings["security_groups"]),
        settings["port_security_enabled"],
        notes_of(settings),
        tuple(map(_pair, settings["allowed_address_pairs"])),
        settings["qos_policy"],
        settings["admin_state_up"],
        settings["mac_address"] or "",
        settings["device_id"],
        settings["device_owner"],
        id=port_id,
        no_addresses=settings["no_fixed_ips"],
    )


async def check_address(preview: Preview, wanted: WantedAddress) -> None:
    """Raise RequestError if the address is outside its subnet, which may be a planned one."""
    if not (wanted.subnet_id and wanted.address):
        return
    _, planned = preview.planned(wanted.subnet_id) or (None, {})
    cidr = planned.get("cidr")
    if isinstance(wanted.subnet_id, str):
        found = await first(preview, ListSubnets(preview.project, wanted.subnet_id))
        if found:
            cidr = found.record.cidr
    if cidr and isinstance(cidr, str):
        host_address(wanted.address, ip_network(cidr.strip(), strict=False))


async def port_draft(preview: Preview, key: str, network: object, fixed_ips: object) -> PortDraft:
    """Draft for a plan a port, or the like, with these `fixed_ips` on a network. It is not certain if one is not known."""
    draft = PortDraft(key, await preview.key_of("neutron.network", network))
    if not isinstance(fixed_ips, list | None):
        return replace(draft, is_certain=False)
    if not all(isinstance(each, dict) for each in fixed_ips or ()):
        return replace(draft, is_certain=False)
    addresses = []
    for each in fixed_ips or ():
        subnet = await preview.key_of("neutron.subnet", each.get("subnet"))
        address = each.get("ip_address") or ""
        if first_unknown(address) or (each.get("subnet") and not subnet):
            return replace(draft, is_certain=False)
        if subnet or address:
            addresses.append(WantedAddress(subnet, address and str(parse_address(address))))
    return replace(draft, addresses=tuple(addresses))


def with_extras(draft: PortDraft, properties: Values) -> PortDraft:
    """Add what a port's `EXTRA_PROPERTIES` say to its draft."""
    mac = properties.get("mac_address")
    return replace(
        draft,
        mac=parse_mac(mac) if mac and isinstance(mac, str) else "",
        is_certain=draft.is_certain and not properties.get("no_fixed_ips"),
    )


def _next_addresses(settings: Values, found: Values, subnets: Sequence[Values]) -> tuple[WantedAddress, ...]:
    """Return the addresses that an existing port should have. `found` has its attributes, and `subnets` its network's.

    Where only a subnet is named, or nothing, the port keeps the address that it has. If it has none either, it gets one
    from the first subnet of each IP version.
    """
    held = [WantedAddress(each["subnet_id"], each["ip_address"]) for each in found["fixed_ips"]]
    usual = {each["ip_version"]: WantedAddress(each["id"]) for each in reversed(subnets)}
    wanted = list(wanted_addresses(settings["fixed_ips"]) or held or usual.values())
    for each in held:
        any_in_subnet = WantedAddress(each.subnet_id)
        is_named = any(other.address == each.address for other in wanted)
        if any_in_subnet in wanted and not is_named:
            wanted[wanted.index(any_in_subnet)] = each
    return () if settings["no_fixed_ips"] else tuple(wanted)


async def _detach_users(step: Step) -> None:
    """Unplug the port from its server and disassociate its floating IPs. They are saved first, as `users`."""
    port = await first(step, ListPorts(step.project, id=step.id))
    if port is None or port.router or port.is_vip:
        return
    all_floating = await step.ask(ListFloatingIps(step.project))
    floating = [each.record.id for each in all_floating if each.record.port_id == step.id]
    server = port.record.server_id
    await step.save(users=step.data.get("users") or {"server": server, "floating": floating})
    if server:
        await run_task(step, RemoveCard(server, step.project, step.id))
    for each in floating:
        await step.ask(UpdateFloatingIp(each, step.project, ""))


async def _reattach_users(step: Step) -> None:
    """Plug the port into its saved server again, and associate its saved floating IPs, as far as they still exist."""
    users = step.data.get("users")
    if not users:
        return
    port = await first(step, ListPorts(step.project, id=step.id))
    if not port:
        return
    if users["server"] and not port.record.server_id:
        with ignoring(ErrorKind.NOT_FOUND):
            await run_task(step, AddCard(users["server"], step.project, NewNic("", port=step.id)))
    for each in users["floating"]:
        await or_none(ask_with_retries(step, UpdateFloatingIp(each, step.project, step.id), NoRouter))
    await step.save(users=None)


class Port(NetworkType):
    """A place on a network, with its addresses. To change them, its NIC is unplugged and plugged in again."""

    name = "OS::Neutron::Port"
    properties = {
        "name": NAME,
        "network": NETWORK,
        "fixed_ips": updatable("list", "Its addresses or their subnets; by default any.", items=FIXED_IP),
        "security_groups": updatable("list", "By default the project's default group.", items=GROUP),
        "device_id": updatable("string", "What uses it, if that is not a server.", default=""),
        "device_owner": updatable("string", "The kind of that device.", default=""),
        "replacement_policy": updatable(
            "string", "Whether every update replaces it.", default="AUTO", allowed=("AUTO", "REPLACE_ALWAYS")
        ),
        "tags": TAGS,
        **EXTRA_PROPERTIES,
    }
    attributes = api_attributes(
        "admin_state_up device_id device_owner fixed_ips mac_address name network_id security_groups status tenant_id"
        " allowed_address_pairs port_security_enabled qos_policy_id"
    ) | {"subnets": "The subnet of each address, as a map.", "network": "Its network, as a map."}
    changes_attributes = {
        "no_fixed_ips": ("fixed_ips",),
        "port_security_enabled": ("security_groups",),
        "value_specs": ("description", "port_security_enabled", "security_groups"),
    }
    quotas = ("ports",)
    volatile = ("device_id", "device_owner", "subnets", "network")

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Return the key of the subnets on the port's network."""
        return [("subnet on", properties["network"])]

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return the properties that force a replacement. With REPLACE_ALWAYS, `replacement_policy` is always one."""
        always = {"replacement_policy"} if new["replacement_policy"] == "REPLACE_ALWAYS" else set()
        return super().replacing(old, new, changed) | always

    def check(self, settings: Values) -> None:
        """Check the port's addresses and their number, its MAC and its address pairs."""
        with at_property("fixed_ips"):
            count = len(wanted_addresses(settings["fixed_ips"]))
        count_max = 0 if settings["no_fixed_ips"] else ADDRESSES_MAX
        if count > count_max:
            raise BadProperty(f"a port has at most {ADDRESSES_MAX} addresses, and none with no_fixed_ips", "fixed_ips")
        if settings["mac_address"] or settings["allowed_address_pairs"]:
            _draft(settings)

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check that the addresses are in their subnets, and that the network and the hosts allow the port's security."""
        for index, each in enumerate(wanted_addresses(settings["fixed_ips"])):
            with at_property("fixed_ips", index):
                await check_address(preview, each)
        network = await network_of(preview, settings["network"])
        if network is None:
            return
        port = _draft(settings)
        plain = PortRecord("", "", "", "", 0, "")
        offer = await offer_of(preview)
        if network.project != preview.project and not old:
            if not network.shared:
                raise BadProperty(f"network {network.name} is not shared; reach it through a router", "network")
            loosens = network.protection is not Protection.NONE and port_security.loosens(plain, port)
            if (settings["mac_address"] or loosens) and not offer.is_operator:
                raise BadProperty("on another project's network, only administrators choose a MAC or loosen security")
        if port.group_ids and network.protection is not Protection.SECURITY_GROUPS:
            raise BadProperty(f"network {network.name} has no security groups; leave them out", "security_groups")
        port_security.security_of(network, settings["port_security_enabled"])
        port_security.check_consistent(plain, port, network)
        if not offer.has_libvirt:
            if reason := xcp_limits.settings_obstacle(port, network, ()):
                raise BadProperty(reason)
            if len(port.group_ids) > 1:
                with at_property("security_groups"):
                    check_enforceable(rule for each in port.group_ids for rule in planned_rules(preview, each))

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the port for a plan, if it is new or its addresses change."""
        if not has_changed(old, properties, "fixed_ips", "no_fixed_ips"):
            return ()
        draft = await port_draft(preview, preview.key, properties["network"], properties["fixed_ips"])
        return [with_extras(draft, properties)]

    async def read(self, resource: Resource) -> Values | None:
        """Return the port's attributes, with its subnets and its network. None if it is gone."""
        port = await first(resource, ListPorts(resource.project, id=resource.id))
        if port is None:
            return None
        network = await first(resource, ListNetworks(resource.project, port.network.id))
        if network is None:
            return None
        subnets = []
        for address in port.addresses:
            subnets += [subnet_view(each) for each in network.subnets if each.record.id == address.subnet_id]
        return port_view(port) | {"subnets": subnets, "network": network_view(network, admin=False)}

    async def make(self, step: Step, settings: Values) -> None:
        """Create the port under the resource's id."""
        request = await new_port(step, step.id, step.default_name, settings)
        await step.ask(request)

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the port's changed settings. Then give it its new addresses, if they change."""
        found = await self.read(step)
        if found is None:
            return
        update = UpdatePort(
            step.id,
            step.project,
            changes["name"],
            notes=notes_of(changes),
            address_pairs=as_tuple(changes["allowed_address_pairs"], _pair),
            qos_policy=changes["qos_policy"],
            up=changes["admin_state_up"],
            device_id=changes["device_id"],
            device_owner=changes["device_owner"],
        )
        if changes.keys() & {"security_groups", "port_security_enabled"}:
            network = found["network"]
            groups = as_tuple(settings["security_groups"])
            protected = network["port_security_enabled"] and settings["port_security_enabled"] is not False
            has_groups = protected and network["ringstead:protection"] == Protection.SECURITY_GROUPS.value
            if groups is None:
                groups = ("default",) if has_groups else ()
            update = replace(update, protected=protected, security_groups=groups)
        await step.ask(update)
        if changes.keys() & {"fixed_ips", "no_fixed_ips"}:
            await self._readdress(step, settings, found)

    async def _readdress(self, step: Step, settings: Values, found: Values) -> None:
        """Give the port its wanted addresses. It leaves its server and floating IPs for that, and returns afterwards."""
        networks = await step.ask(ListNetworks(step.project, found["network_id"]))
        subnets = [subnet_view(each) for network in networks for each in network.subnets]
        wanted = _next_addresses(settings, found, subnets)
        if not has_addresses(found["fixed_ips"], wanted):
            await _detach_users(step)
            try:
                await step.ask(UpdatePort(step.id, step.project, addresses=wanted))
            except ServiceError:
                await _reattach_users(step)
                raise
        await _reattach_users(step)

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Return how the port's addresses, security groups, address pairs and port security differ from the settings."""
        drift = {}
        if not has_addresses(found["fixed_ips"], _next_addresses(settings, found, [])):
            addresses = ", ".join(each["ip_address"] for each in found["fixed_ips"])
            drift["fixed_ips"] = f"it has {addresses or 'none'}"
        if found["device_owner"] == INTERFACE:  # a router's ports are not filtered
            return drift
        port = _draft(settings, found["mac_address"])
        wanted = {
            "security_groups": None if settings["security_groups"] is None else {*port.group_ids},
            "allowed_address_pairs": [{"mac_address": mac, "ip_address": ip} for mac, ip in port.address_pairs],
            "port_security_enabled": port.port_security and found["network"]["port_security_enabled"],
        }
        return drift | differences(wanted, {**found, "security_groups": {*found["security_groups"]}})

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement asks for the port's MAC, or for one of its addresses on the same network."""
        named = {each.address for each in wanted_addresses(successor["fixed_ips"])}
        held = {each["ip_address"] for each in found["fixed_ips"] if found["network_id"] == successor["network"]}
        return bool(named & held or _draft(successor).mac == found["mac_address"])

    async def release_conflicts(self, step: Step, found: Values, successor: Values) -> None:
        """Leave the port's server and floating IPs, and give up its addresses.

        Delete it if the replacement takes its MAC.
        """
        await _detach_users(step)
        if _draft(successor).mac == found["mac_address"]:  # a port has its MAC for life
            await self.delete(step)
        else:
            await step.ask(UpdatePort(step.id, step.project, addresses=()))

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        """Give the port its earlier addresses, server and floating IPs back. Create it again if it was deleted."""
        settings = {**settings, "fixed_ips": before["fixed_ips"], "mac_address": before["mac_address"]}
        await self.make(step, settings)
        found = await self.read(step)
        await self._readdress(step, settings, found or before)

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(DeletePort(step.id, step.project)))


PORT: Final = Port()
TYPES: Final = (PORT,)
