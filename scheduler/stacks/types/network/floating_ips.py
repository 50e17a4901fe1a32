"""Floating IPs and their associations, in Neutron's form and in Nova's older one.

Problem: an association has no record of its own. Its floating IP may have led to the same target before, or may lead
elsewhere by the time the association is deleted.

Idea: an association saves its floating IP, and as `own` the targets that it sets, before it sends the request. During a
move, `own` can have both the old target and the new one, so an interrupted step still knows what to undo.

Invariant: deleting an association disassociates the floating IP only if it is found to lead to a target in `own`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from scheduler.answers.neutron import floating_ip_view
from scheduler.networks.addresses import parse_address
from scheduler.networks.operations.errors import NoRouter
from scheduler.networks.trial.drafts import Draft, LinkDraft
from scheduler.requests import routers as requests
from scheduler.requests.networks import ListNetworks
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Cloud, Preview, Resource, Step
from scheduler.stacks.types.lookups import ask_with_retries, differences, or_none
from scheduler.stacks.types.network.base import (
    NetworkType,
    api_attributes,
    at_property,
    first,
    has_changed,
    notes_of,
    updatable,
    value_specs,
)
from scheduler.stacks.types.network.networks import NETWORK
from scheduler.stacks.types.network.ports import port_draft
from scheduler.stacks.types.network.routers import ROUTED, check_external

_PORT: Final = updatable("string", "The port that it leads to.", refers_to="neutron.port")
_FIXED: Final = updatable("string", "Which of the port's addresses it leads to.")
_FLOATING: Final = updatable("string", "The floating IP.", required=True, refers_to="neutron.floatingip")
_LINK: Final = ("port_id", "server_id", "router_id", "fixed_ip_address")


async def _view(cloud: Cloud, floating_id: str | None) -> Values | None:
    """Return a floating IP's attributes, both Neutron's and Nova's. None if it is gone, or no id is given."""
    if not floating_id:
        return None
    found = await first(cloud, requests.ListFloatingIps(cloud.project, floating_id))
    if found is None:
        return None
    return floating_ip_view(found) | {"ip": found.record.name, "pool": found.network, "server_id": found.server_id}


class _Routed(NetworkType):
    """What floating IPs and their associations share: they need a router between the port and the external network."""

    volatile = _LINK

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Return the keys of the routers' interfaces and gateways, and of the subnets on the external network."""
        return [*ROUTED, ("subnet on", properties.get("floating_network"))]

    def check(self, settings: Values) -> None:
        """Check the addresses' syntax, and that a fixed address comes with a port. Raises BadProperty."""
        if settings.get("fixed_ip_address") and not settings["port_id"]:
            raise BadProperty("fixed_ip_address needs port_id", "fixed_ip_address")
        for key in ("fixed_ip_address", "floating_ip_address"):
            if settings.get(key):
                with at_property(key):
                    parse_address(settings[key])

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Return how the port, server or fixed address that it leads to differs from the settings that name one."""
        return differences(settings, {key: found[key] for key in _LINK if settings.get(key)})


class FloatingIp(_Routed):
    """An address on an external network, which a router translates to a port's."""

    name = "OS::Neutron::FloatingIP"
    properties = {
        "floating_network": replace(NETWORK, old_names=("floating_network_id",)),
        "floating_subnet": Property("string", "The subnet that it comes from.", refers_to="neutron.subnet"),
        "floating_ip_address": Property("string", "By default any free address."),
        "port_id": _PORT,
        "fixed_ip_address": _FIXED,
        "value_specs": value_specs({}),
    }
    attributes = api_attributes("router_id tenant_id floating_network_id fixed_ip_address floating_ip_address port_id")
    quotas = ("floating_ips",)

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check that the floating IP's network is external. Raises BadProperty."""
        await check_external(preview, settings["floating_network"], "floating_network")

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the address of a new floating IP, and its link to a new port, for a plan."""
        drafts: list[Draft] = []
        if old is None:
            wanted = {"subnet": properties["floating_subnet"], "ip_address": properties["floating_ip_address"]}
            draft = await port_draft(preview, preview.key, properties["floating_network"], [wanted])
            drafts.append(replace(draft, role="floating"))
        if properties["port_id"] and has_changed(old, properties, "port_id"):
            port = await preview.key_of("neutron.port", properties["port_id"], of_attribute=True)
            drafts.append(LinkDraft(preview.key, port))
        return drafts

    async def read(self, resource: Resource) -> Values | None:
        return await _view(resource, resource.id)

    async def make(self, step: Step, settings: Values) -> None:
        """Allocate the floating IP, and associate it with its port if it has one."""
        address = settings["floating_ip_address"] or ""
        subnet = settings["floating_subnet"] or ""
        create = requests.CreateFloatingIp(
            address, step.project, settings["floating_network"], subnet, notes=notes_of(settings), id=step.id
        )
        await step.ask(create)
        if settings["port_id"]:
            await self.change(step, settings, settings)

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the changed description and association. It waits a while for a router that reaches the port."""
        update = requests.UpdateFloatingIp(step.id, step.project, notes=notes_of(changes))
        if changes.keys() & _LINK:
            update = replace(update, port=settings["port_id"] or "", fixed_address=settings["fixed_ip_address"] or "")
        await ask_with_retries(step, update, NoRouter)

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement asks for the same port or the same floating address."""
        return any(found[key] and found[key] == successor.get(key) for key in ("port_id", "floating_ip_address"))

    async def release_conflicts(self, step: Step, found: Values, successor: Values) -> None:
        """Delete the floating IP if its replacement asks for its address. Else only disassociate it from its port."""
        if found["ip"] == successor["floating_ip_address"]:
            await self.delete(step)
        else:
            await step.ask(requests.UpdateFloatingIp(step.id, step.project, ""))

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        """Give the floating IP the address and the association that it had, and allocate it again if it was deleted."""
        earlier = {key: before[key] for key in (*_LINK, "floating_ip_address")}
        await self.make(step, {**settings, **earlier})

    async def delete(self, step: Step) -> None:
        """Disassociate the floating IP, and release its address."""
        await or_none(step.ask(requests.DeleteFloatingIp(step.id, step.project, detach=True)))


class NovaFloatingIp(FloatingIp):
    """A floating IP, as older templates write it."""

    name = "OS::Nova::FloatingIP"
    properties = {"pool": Property("string", "By default the only external network.", refers_to="neutron.network")}
    attributes = {"ip": "The address.", "pool": "The name of its network."}

    async def _network(self, cloud: Cloud) -> str:
        """Return the id of the only external network. Raises BadProperty if there is none, or several."""
        networks = await cloud.ask(ListNetworks(cloud.project))
        found = [each.record.id for each in networks if each.record.external]
        if len(found) != 1:
            raise BadProperty(f"this cloud has {len(found)} external networks; name one as pool")
        return found[0]

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check that the network in `pool` is external, or else that there is exactly one such. Raises BadProperty."""
        network = settings["pool"] or await self._network(preview)
        await check_external(preview, network, "pool")

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the floating IP's address on its external network for a plan."""
        network = properties["pool"] or await self._network(preview)
        draft = await port_draft(preview, preview.key, network, None)
        return [replace(draft, role="floating")]

    async def make(self, step: Step, settings: Values) -> None:
        """Allocate a floating IP on the network in `pool`, or else on the only external one."""
        network = settings["pool"] or await self._network(step)
        await step.ask(requests.CreateFloatingIp("", step.project, network, id=step.id))


class Association(_Routed):
    """Points a floating IP at a port. Deleting it leaves alone an address that leads elsewhere by then."""

    name = "OS::Neutron::FloatingIPAssociation"
    is_link = True
    properties = {"floatingip_id": _FLOATING, "port_id": replace(_PORT, required=True), "fixed_ip_address": _FIXED}
    floating_key = "floatingip_id"
    target_key = "port_id"

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the link from the floating IP to its port or server for a plan."""
        floating = await preview.key_of("neutron.floatingip", properties[self.floating_key])
        constraint = self.properties[self.target_key].refers_to
        is_port = self.target_key == "port_id"
        target = await preview.key_of(constraint, properties[self.target_key], of_attribute=is_port)
        return [LinkDraft(floating, target)]

    async def read(self, resource: Resource) -> Values | None:
        """Return the port, server, router and fixed address that the saved floating IP leads to. None if it is gone."""
        found = await _view(resource, resource.data.get("floating"))
        return {key: found[key] for key in _LINK} if found else None

    async def make(self, step: Step, settings: Values) -> None:
        """Associate the floating IP with the port or server. An earlier floating IP of this resource is let go first.

        The data key `own` lists the targets that this resource has set, which `delete` may undo. An association that was
        there before is not among them.
        """
        floating = settings[self.floating_key]
        target = settings[self.target_key]
        if step.data.get("floating") not in (None, floating):
            await self.delete(step)
        found = await _view(step, floating) or {}
        present = found.get(self.target_key)
        earlier = step.data.get("own", ())
        own = []
        if present in earlier:  # until the request has succeeded, the address may still lead there
            own.append(present)
        if present != target or earlier:
            own.append(target)
        await step.save(floating=floating, own=own)
        attach = requests.UpdateFloatingIp if self.target_key == "port_id" else requests.AttachFloatingIp
        request = attach(floating, step.project, target, settings.get("fixed_ip_address") or "")
        await ask_with_retries(step, request, NoRouter)
        await step.save(own=[target] if target in step.data["own"] else [])

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Return True: an association is always undone before its replacement is made."""
        return True

    async def delete(self, step: Step) -> None:
        """Disassociate the floating IP, if it still leads to a target that this resource has set."""
        found = await self.read(step)
        if found and found[self.target_key] in step.data["own"]:
            await or_none(step.ask(requests.UpdateFloatingIp(step.data["floating"], step.project, "")))
        await step.save(own=[])


class NovaAssociation(Association):
    """Points a floating IP at a server's first NIC that a router reaches."""

    name = "OS::Nova::FloatingIPAssociation"
    properties = {
        "floating_ip": _FLOATING,
        "server_id": updatable("string", "The server.", required=True, refers_to="nova.server"),
    }
    floating_key = "floating_ip"
    target_key = "server_id"


TYPES: Final = (FloatingIp(), NovaFloatingIp(), Association(), NovaAssociation())
