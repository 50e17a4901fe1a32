"""A server's property `networks`.

Problem: an update must keep every port that still suits an entry, because its address is in use.

Idea: an entry that names no port gets a standalone port of the server's own. Creation, update and rollback all compare the
entries with the ports that exist, and send requests for the differences. NICs that somebody else has added stay.

These data keys are saved before the requests that they describe:

    own_ports   by id: the `port_extra_properties` that the port was made with
    nics        the ids of the ports that the stack has given the server, with their device tags
    floating    by the id of a floating IP: the port that the stack has pointed it at
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import ip_address
from typing import Final

from scheduler.answers.networks import PortDetails
from scheduler.lifecycle.servers.server_networks import usual_networks
from scheduler.networks.ports import DEFAULT_GROUP, NICS_MAX, NewNic
from scheduler.networks.trial.drafts import Draft, LinkDraft, PortDraft
from scheduler.networks.trial.present import PLANNED
from scheduler.records.network.networks import Protection
from scheduler.requests.networks import AddCard, ListNetworks, RemoveCard
from scheduler.requests.ports import DeletePort, ListPorts
from scheduler.requests.routers import ListFloatingIps, UpdateFloatingIp
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Cloud, Preview, Resource, Step
from scheduler.stacks.types.compute.steps import entries, idle_server, known
from scheduler.stacks.types.lookups import find, or_none, resolve, run_task
from scheduler.stacks.types.network.ports import EXTRA_PROPERTIES, PORT, new_port, port_draft, with_extras

FIELDS: Final = {
    "network": Property("string", "The network of a new port.", old_names=("uuid",), refers_to="neutron.network"),
    "subnet": Property("string", "The subnet of a new port.", refers_to="neutron.subnet"),
    "port": Property("string", "An existing port.", refers_to="neutron.port"),
    "fixed_ip": Property("string", "The address of a new port."),
    "floating_ip": Property("string", "A floating IP to point at the port.", refers_to="neutron.floatingip"),
    "port_extra_properties": Property(
        "map", "Settings of a new port. A change replaces the port.", fields=EXTRA_PROPERTIES
    ),
    "allocate_network": Property("string", "No NIC, or the project's only network.", allowed=("none", "auto")),
    "tag": Property("string", "A device tag, which the guest finds in its metadata."),
}


@dataclass(frozen=True, slots=True)
class Nic:
    """An entry of a server's `networks`, with ids for its names."""

    network: str = ""
    subnet: str = ""
    address: str = ""
    port: str = ""
    floating: str = ""
    tag: str = ""
    extra: Values = field(default_factory=dict)

    def port_properties(self, groups: Iterable[str]) -> Values:
        """Return the entry as the properties of an OS::Neutron::Port with these security groups."""
        fixed_ips = [{"subnet": self.subnet or None, "ip_address": self.address or None}]
        return {**self.extra, "network": self.network, "fixed_ips": fixed_ips, "security_groups": list(groups) or None}

    def suits(self, port: PortDetails) -> bool:
        """Whether a port is on the entry's network, and has the subnet and address that the entry names, if any."""
        held = [("", ""), *((each.subnet_id, each.address) for each in port.addresses)]
        has_address = any(self.subnet in ("", subnet) and self.address in ("", address) for subnet, address in held)
        return has_address and port.network.id == self.network


def validate(properties: Values) -> None:
    """Check a server's property `networks`: the number of entries, and the keys of each. Raises BadProperty."""
    found = entries(properties, "networks")
    if len(found) > NICS_MAX:
        raise BadProperty(f"a server has at most {NICS_MAX} NICs", "networks")
    for index, each in found:
        set_count = sum(map(bool, each.values()))
        if known(each["allocate_network"]) and (len(found) > 1 or set_count > 1):
            raise BadProperty("allocate_network stands alone: remove it, or the rest of networks", "networks", index)
        if not any(each[key] for key in ("network", "subnet", "port", "allocate_network")):
            raise BadProperty("this entry needs a network, a subnet or a port", "networks", index)
        if each["port"]:
            for key in ("fixed_ip", "port_extra_properties", "security_groups"):
                if known(each.get(key, properties.get(key))):
                    problem = f"{key} does not apply to an existing port: set it on the port"
                    raise BadProperty(problem, "networks", index)
        if address := known(each["fixed_ip"]):
            try:
                ip_address(address)
            except ValueError:
                raise BadProperty("write one IP address, such as 10.0.0.5", "networks", index, "fixed_ip") from None


def is_automatic(properties: Values) -> bool:
    """Whether the cloud chooses the server's network: `networks` is empty, or asks for `allocate_network: auto`."""
    automatic = (each["allocate_network"] == "auto" for _, each in entries(properties, "networks"))
    return not properties["networks"] or any(automatic)


async def wanted_nics(cloud: Cloud, properties: Values) -> list[Nic]:
    """Return the NICs that a server's properties ask for. In a plan, the entries with an unknown value are left out."""
    if is_automatic(properties):
        networks = [each.record for each in await cloud.ask(ListNetworks(cloud.project))]
        return [Nic(each.id) for each in usual_networks(networks, cloud.project)]
    nics = []
    for _, each in entries(properties, "networks"):
        if not first_unknown(each) and not each["allocate_network"]:
            nics.append(await _nic(cloud, each))
    return nics


async def _nic(cloud: Cloud, entry: Values) -> Nic:
    """Resolve the names in an entry of `networks`. Without a network, it takes that of its port or subnet."""
    subnet = await find(cloud, "neutron.subnet", entry["subnet"]) if entry["subnet"] else None
    port = await find(cloud, "neutron.port", entry["port"]) if entry["port"] else None
    network_id = await resolve(cloud, "neutron.network", entry["network"])
    extra = entry["port_extra_properties"] or {}
    return Nic(
        network=network_id or getattr(port or subnet, "network_id", ""),
        subnet=subnet.id if subnet else "",
        address=str(ip_address(entry["fixed_ip"])) if entry["fixed_ip"] else "",
        port=port.id if port else "",
        floating=await resolve(cloud, "neutron.floatingip", entry["floating_ip"]),
        tag=entry["tag"] or "",
        extra={key: each for key, each in extra.items() if each is not None},
    )


async def security_groups(cloud: Cloud, properties: Values) -> tuple[str, ...]:
    """Return the ids of the server's known security groups.

    As in Nova, a lone `default` is no choice and gives none, so it suits a network without port security too.
    """
    names = [each for each in known(properties["security_groups"]) or () if known(each)]
    chosen = [] if names == [DEFAULT_GROUP] else names
    return tuple([await resolve(cloud, "neutron.security_group", each) for each in chosen])


async def check_ports(preview: Preview, properties: Values) -> None:
    """Raise BadProperty if the cloud would refuse one of the ports that the server makes for itself."""
    found = entries(properties, "networks")
    groups = known(properties["security_groups"]) or []
    if len(found) > 1 or groups == [DEFAULT_GROUP]:  # of several NICs, only the filtered ones get the groups
        groups = []
    for index, each in found:
        extra = known(each["port_extra_properties"]) or {}
        is_own_port = each["network"] or each["subnet"]
        has_settings = extra or groups or each["fixed_ip"]
        if is_own_port and has_settings:
            nic = Nic(each["network"], each["subnet"], each["fixed_ip"], extra=extra)
            try:
                await PORT.demand(preview, nic.port_properties(groups), None)
            except BadProperty as error:
                raise BadProperty(str(error), "networks", index) from None


async def wiring(preview: Preview, properties: Values) -> list[Draft]:
    """Draft the server's NICs, and the floating IPs that it points at them."""
    found = entries(properties, "networks")
    unknown = PortDraft(preview.key, is_certain=False)
    if is_automatic(properties) or not found:
        return [unknown]
    drafts: list[Draft] = [] if len(found) == len(properties["networks"]) else [unknown]
    for index, each in found:
        if each["port"]:
            port = await preview.key_of("neutron.port", each["port"])
            drafts.append(PortDraft(preview.key, port=port) if port else unknown)
        else:
            port = f"{PLANNED}NIC {index} of {preview.key}"
            wanted = {"subnet": each["subnet"], "ip_address": each["fixed_ip"]}
            draft = await port_draft(preview, port, each["network"], [wanted])
            extra = each["port_extra_properties"] or {}
            if isinstance(extra, dict):
                drafts.append(with_extras(draft, extra))
            else:
                drafts.append(replace(draft, is_certain=False))
            drafts.append(PortDraft(preview.key, port=port))
        if each["floating_ip"]:
            floating = await preview.key_of("neutron.floatingip", each["floating_ip"])
            drafts.append(LinkDraft(floating, port))
    return drafts


async def _ports(cloud: Cloud, ids: Iterable[str]) -> dict[str, PortDetails]:
    """Return those of these ports that exist, by id."""
    found = {}
    for port_id in sorted(ids):
        for port in await cloud.ask(ListPorts(cloud.project, id=port_id)):
            found[port_id] = port
    return found


def _with_ports(resource: Resource, nics: Sequence[Nic], existing: Mapping[str, PortDetails]) -> list[Nic]:
    """Return the entries, each with a port: the one that it names, else an own port that suits it, else a new id.

    The most exact entries choose first.
    """
    own = resource.data.get("own_ports", {})
    free = sorted(existing.keys() & own.keys(), key=lambda key: (existing[key].record.position, key))
    named = {nic.port for nic in nics}
    free = [key for key in free if key not in named]
    own_ids = (resource.part_id(f"port {number}") for number in itertools.count())
    new_ids = (key for key in own_ids if key not in existing)
    found = list(nics)
    most_exact_first = sorted(enumerate(nics), key=lambda pair: (not pair[1].address, not pair[1].subnet))
    for index, nic in most_exact_first:
        if nic.port:
            continue
        suiting = [key for key in free if own[key] == nic.extra and nic.suits(existing[key])]
        if suiting:
            port_id = suiting[0]
            free.remove(port_id)
        else:
            port_id = next(new_ids)
        found[index] = replace(nic, port=port_id)
    return found


async def prepare(step: Step) -> list[Nic]:
    """Remove the NICs that are no longer wanted, and create the missing ports. Return the entries, each with its port."""
    own = step.data.get("own_ports", {})
    tags = step.data.get("nics", {})
    existing = await _ports(step, {*own, *tags})
    asked = await wanted_nics(step, step.properties)
    nics = _with_ports(step, asked, existing)
    wanted = {nic.port: nic.tag for nic in nics}
    wanted_links = {(nic.floating, nic.port) for nic in nics}
    await _disassociate(step, step.data.get("floating", {}).items() - wanted_links)
    for key, port in existing.items():
        if key not in wanted or wanted[key] != tags.get(key):
            await _remove(step, port, delete=key in own and key not in wanted)
    new = [nic for nic, entry in zip(nics, asked, strict=True) if not entry.port and nic.port not in existing]
    floating = {nic.floating: nic.port for nic in nics if nic.floating}
    new_ports = {nic.port: nic.extra for nic in new}
    await step.save(own_ports=own | new_ports, nics=wanted, floating=floating)
    groups = await security_groups(step, step.properties) if new else ()
    filtered = [nic.port for nic in nics if groups and await _is_filtered(step, nic)]
    for nic in sorted(new, key=lambda each: not each.address):  # a free address must not be one that is named later
        gets_groups = nic.port in filtered or not filtered
        properties = nic.port_properties(groups if gets_groups else ())
        request = await new_port(step, nic.port, f"{step.default_name}-port", properties)
        await step.ask(request)
    return nics


async def _is_filtered(cloud: Cloud, nic: Nic) -> bool:
    """Whether security groups apply to an entry's port: its network has them, and port security is not turned off."""
    network = await find(cloud, "neutron.network", nic.network)
    return network.protection is Protection.SECURITY_GROUPS and nic.extra.get("port_security_enabled", True)


async def converge(step: Step) -> None:
    """Give the idle server the NICs of its properties."""
    nics = await prepare(step)
    present = {each.record.id for each in await step.ask(ListPorts(step.project, step.id))}
    for nic in nics:
        if nic.port not in present:
            await run_task(step, AddCard(step.id, step.project, NewNic("", port=nic.port, tag=nic.tag)))
    await associate_floating_ips(step)


async def associate_floating_ips(step: Step) -> None:
    """Associate each floating IP with the port that `prepare` has saved for it."""
    for floating_id, port_id in step.data["floating"].items():
        await step.ask(UpdateFloatingIp(floating_id, step.project, port_id))


async def _disassociate(step: Step, links: Iterable[tuple[str, str]]) -> None:
    """Disassociate floating IPs, given as pairs of a floating IP and a port. One that leads elsewhere by now stays."""
    for floating_id, port_id in sorted(links):
        found = await step.ask(ListFloatingIps(step.project, floating_id))
        if any(each.record.port_id == port_id for each in found):
            await step.ask(UpdateFloatingIp(floating_id, step.project, ""))


async def _remove(step: Step, port: PortDetails, *, delete: bool) -> None:
    """Unplug a port if this server has it. With `delete`, also delete the port."""
    if port.record.server_id == step.id:
        await run_task(step, RemoveCard(step.id, step.project, port.record.id))
    if delete:
        await or_none(step.ask(DeletePort(port.record.id, step.project)))


async def release(step: Step, successor: Values) -> None:
    """Let go of the ports, addresses and floating IPs that the successor names."""
    nics = await wanted_nics(step, successor)
    links = step.data.get("floating", {})
    taken = {(nic.floating, links[nic.floating]) for nic in nics if nic.floating in links}
    if taken:
        await _disassociate(step, taken)
        await step.save(floating=dict(sorted(links.items() - taken)))
    await or_none(idle_server(step, step.id))
    macs = {nic.extra.get("mac_address", "").lower() for nic in nics}
    ports = await _ports(step, step.data.get("nics", ()))
    for key, port in ports.items():
        has_wanted_address = any(nic.address and nic.suits(port) for nic in nics)
        conflicts = port.record.mac in macs or has_wanted_address
        is_named = any(nic.port == key for nic in nics)
        if conflicts or is_named:
            await _remove(step, port, delete=conflicts and key in step.data["own_ports"])


async def delete(step: Step) -> None:
    """Remove the ports and floating IP associations that the deleted server has left.

    An own port that another server has taken stays.
    """
    await _disassociate(step, step.data.get("floating", {}).items())
    ports = await _ports(step, step.data.get("own_ports", ()))
    for port in ports.values():
        await _remove(step, port, delete=not port.record.server_id)
