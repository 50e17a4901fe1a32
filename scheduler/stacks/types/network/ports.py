"""Ports.

A port keeps its addresses while a server or a floating IP uses it. So to change or give up its addresses, it notes its
users, leaves them, and returns to them afterwards.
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
from scheduler.stacks.types.lookups import ask_patiently, differences, finish, ignoring, or_none
from scheduler.stacks.types.network.base import (
    ENABLED,
    NAME,
    QOS_POLICY,
    TAGS,
    NetworkType,
    as_tuple,
    blaming,
    first,
    has_changed,
    notes_of,
    offer_of,
    shown,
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
    """In their canonical text. Raises RequestError."""
    named = ((each.get("subnet") or "", each.get("ip_address") or "") for each in fixed_ips or ())
    return tuple(WantedAddress(subnet, ip and str(parse_address(ip))) for subnet, ip in named if subnet or ip)


def _pair(pair: Values) -> WantedPair:
    return WantedPair(pair["ip_address"], pair["mac_address"] or "")


def _draft(settings: Values, mac: str = "") -> PortRecord:
    port = PortRecord("", "", "", "", 0, parse_mac(mac or settings["mac_address"] or mac_of_port("")))
    return replace(
        port,
        group_ids=tuple(settings["security_groups"] or ()),
        address_pairs=port_security.parse_pairs(port, [*map(_pair, settings["allowed_address_pairs"])]),
        port_security=settings["port_security_enabled"] is not False,
        qos_policy_id=settings["qos_policy"],
    )


async def new_port(cloud: Cloud, port_id: str, name: str, properties: Values) -> CreatePort:
    """The request for a port with these properties, of which any but `network` may be missing."""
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
    """RequestError if the address is outside its subnet, which may be a planned one."""
    if not (wanted.subnet_id and wanted.address):
        return
    cidr = (preview.planned(wanted.subnet_id) or (None, {}))[1].get("cidr")
    if isinstance(wanted.subnet_id, str) and (
        found := await first(preview, ListSubnets(preview.project, wanted.subnet_id))
    ):
        cidr = found.record.cidr
    if cidr and isinstance(cidr, str):
        host_address(wanted.address, ip_network(cidr.strip(), strict=False))


async def port_draft(preview: Preview, key: str, network: object, fixed_ips: object) -> PortDraft:
    """Draft something with these `fixed_ips` on a network. It is not certain if one of them is not known."""
    draft = PortDraft(key, await preview.key_of("neutron.network", network))
    if not isinstance(fixed_ips, list | None) or not all(isinstance(each, dict) for each in fixed_ips or ()):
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


def _next_addresses(settings: Values, found: Values, subnets: list[Values]) -> tuple[WantedAddress, ...]:
    """Where only a subnet is named, or nothing, the port keeps the address that it has."""
    held = [WantedAddress(each["subnet_id"], each["ip_address"]) for each in found["fixed_ips"]]
    usual = {each["ip_version"]: WantedAddress(each["id"]) for each in reversed(subnets)}
    wanted = [*(wanted_addresses(settings["fixed_ips"]) or held or usual.values())]
    for each in held:
        if WantedAddress(each.subnet_id) in wanted and all(other.address != each.address for other in wanted):
            wanted[wanted.index(WantedAddress(each.subnet_id))] = each
    return () if settings["no_fixed_ips"] else tuple(wanted)


async def _leave_users(step: Step) -> None:
    port = await first(step, ListPorts(step.project, id=step.id))
    if port is None or port.router or port.is_vip:
        return
    floating = [
        each.record.id for each in await step.ask(ListFloatingIps(step.project)) if each.record.port_id == step.id
    ]
    await step.save(users=step.data.get("users") or {"server": port.record.server_id, "floating": floating})
    if server := port.record.server_id:
        await finish(step, (await step.ask(RemoveCard(server, step.project, step.id))).task_id)
    for each in floating:
        await step.ask(UpdateFloatingIp(each, step.project, ""))


async def _return_to_users(step: Step) -> None:
    if not (users := step.data.get("users")) or not (port := await first(step, ListPorts(step.project, id=step.id))):
        return
    if users["server"] and not port.record.server_id:
        with ignoring(ErrorKind.NOT_FOUND):
            await finish(
                step, (await step.ask(AddCard(users["server"], step.project, NewNic("", port=step.id)))).task_id
            )
    for each in users["floating"]:
        await or_none(ask_patiently(step, UpdateFloatingIp(each, step.project, step.id), NoRouter))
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
    attributes = shown(
        "admin_state_up device_id device_owner fixed_ips mac_address name network_id security_groups status tenant_id"
        " allowed_address_pairs port_security_enabled qos_policy_id"
    ) | {"subnets": "The subnet of each address, as a map.", "network": "Its network, as a map."}
    changes_attributes = {
        "no_fixed_ips": ("fixed_ips",),
        "port_security_enabled": ("security_groups",),
        "value_specs": ("description", "port_security_enabled", "security_groups"),
    }
    quotas, volatile = ("ports",), ("device_id", "device_owner", "subnets", "network")

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        return [("subnet on", properties["network"])]

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        always = {"replacement_policy"} if new["replacement_policy"] == "REPLACE_ALWAYS" else set()
        return super().replacing(old, new, changed) | always

    def check(self, settings: Values) -> None:
        with blaming("fixed_ips"):
            count = len(wanted_addresses(settings["fixed_ips"]))
        if count > (0 if settings["no_fixed_ips"] else ADDRESSES_MAX):
            raise BadProperty(f"a port has at most {ADDRESSES_MAX} addresses, and none with no_fixed_ips", "fixed_ips")
        if settings["mac_address"] or settings["allowed_address_pairs"]:
            _draft(settings)

    async def foresee(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        for index, each in enumerate(wanted_addresses(settings["fixed_ips"])):
            with blaming("fixed_ips", index):
                await check_address(preview, each)
        if (network := await network_of(preview, settings["network"])) is None:
            return
        port, plain, offer = _draft(settings), PortRecord("", "", "", "", 0, ""), await offer_of(preview)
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
                with blaming("security_groups"):
                    check_enforceable(rule for each in port.group_ids for rule in planned_rules(preview, each))

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        if not has_changed(old, properties, "fixed_ips", "no_fixed_ips"):
            return ()
        draft = await port_draft(preview, preview.key, properties["network"], properties["fixed_ips"])
        return [with_extras(draft, properties)]

    async def read(self, resource: Resource) -> Values | None:
        port = await first(resource, ListPorts(resource.project, id=resource.id))
        if port is None or (network := await first(resource, ListNetworks(resource.project, port.network.id))) is None:
            return None
        subnets = [
            subnet_view(each) for ip in port.addresses for each in network.subnets if each.record.id == ip.subnet_id
        ]
        return port_view(port) | {"subnets": subnets, "network": network_view(network, admin=False)}

    async def make(self, step: Step, settings: Values) -> None:
        await step.ask(await new_port(step, step.id, step.default_name, settings))

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        if (found := await self.read(step)) is None:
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
            network, groups = found["network"], as_tuple(settings["security_groups"])
            protected = network["port_security_enabled"] and settings["port_security_enabled"] is not False
            has_groups = protected and network["ringstead:protection"] == Protection.SECURITY_GROUPS.value
            update = replace(
                update, protected=protected, security_groups=("default",) * has_groups if groups is None else groups
            )
        await step.ask(update)
        if changes.keys() & {"fixed_ips", "no_fixed_ips"}:
            await self._readdress(step, settings, found)

    async def _readdress(self, step: Step, settings: Values, found: Values) -> None:
        networks = await step.ask(ListNetworks(step.project, found["network_id"]))
        wanted = _next_addresses(settings, found, [subnet_view(each) for one in networks for each in one.subnets])
        if not has_addresses(found["fixed_ips"], wanted):
            await _leave_users(step)
            try:
                await step.ask(UpdatePort(step.id, step.project, addresses=wanted))
            except ServiceError:
                await _return_to_users(step)
                raise
        await _return_to_users(step)

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        drift = {}
        if not has_addresses(found["fixed_ips"], _next_addresses(settings, found, [])):
            drift["fixed_ips"] = f"it has {', '.join(each['ip_address'] for each in found['fixed_ips']) or 'none'}"
        if found["device_owner"] == INTERFACE:  # a router's ports are not filtered
            return drift
        port = _draft(settings, found["mac_address"])
        wanted = {
            "security_groups": None if settings["security_groups"] is None else {*port.group_ids},
            "allowed_address_pairs": [{"mac_address": mac, "ip_address": ip} for mac, ip in port.address_pairs],
            "port_security_enabled": port.port_security and found["network"]["port_security_enabled"],
        }
        return drift | differences(wanted, {**found, "security_groups": {*found["security_groups"]}})

    def clashes(self, found: Values, successor: Values) -> bool:
        named = {each.address for each in wanted_addresses(successor["fixed_ips"])}
        held = {each["ip_address"] for each in found["fixed_ips"] if found["network_id"] == successor["network"]}
        return bool(named & held or _draft(successor).mac == found["mac_address"])

    async def give_way(self, step: Step, found: Values, successor: Values) -> None:
        await _leave_users(step)
        if _draft(successor).mac == found["mac_address"]:  # a port has its MAC for life
            await self.delete(step)
        else:
            await step.ask(UpdatePort(step.id, step.project, addresses=()))

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        settings = {**settings, "fixed_ips": before["fixed_ips"], "mac_address": before["mac_address"]}
        await self.make(step, settings)
        await self._readdress(step, settings, await self.read(step) or before)

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(DeletePort(step.id, step.project)))


PORT: Final = Port()
TYPES: Final = (PORT,)
