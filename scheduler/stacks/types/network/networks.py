"""Networks, and the drafts by which a plan judges what is to be on them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from scheduler.answers.networks import NetworkOffer
from scheduler.answers.neutron import (
    EXTERNAL,
    PHYSICAL,
    SEGMENT,
    TYPE,
    network_view,
)
from scheduler.networks.operations import subnets
from scheduler.networks.operations.subnets import NewNetwork
from scheduler.records.network.networks import NetworkRecord, Protection
from scheduler.requests import networks as requests
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Preview, Resource, ResourceFailed, Step
from scheduler.stacks.types.lookups import or_none, resolve, shown_name, wait_for_task
from scheduler.stacks.types.network.base import (
    DESCRIPTION,
    ENABLED,
    NAME,
    OWNER,
    QOS_POLICY,
    TAGS,
    NetworkType,
    api_attributes,
    first,
    notes_of,
    offer_of,
    updatable,
    value_specs,
)

NETWORK: Final = Property(
    "string", "Its network.", required=True, old_names=("network_id",), refers_to="neutron.network"
)
_KINDS: Final = ("vlan", "flat", "vxlan")
_MTU: Final = updatable("integer", minimum=subnets.MTU_MIN, maximum=subnets.MTU_MAX)


def _is_provider_network(settings: Values) -> bool:
    """Whether the settings are those of a provider network: it is flat, or names its physical network or segment."""
    return bool(settings[TYPE] == "flat" or settings[PHYSICAL] or settings[SEGMENT])


def _new_network(settings: Values) -> NewNetwork:
    """Translate a network's settings into a `NewNetwork`: a VXLAN, a flat network, or a VLAN."""
    wanted = NewNetwork(
        protection=Protection.NONE, shared=settings["shared"], external=settings[EXTERNAL], mtu=settings["mtu"] or 0
    )
    physical = settings[PHYSICAL] or ""
    segment = settings[SEGMENT]
    if settings[TYPE] == "vxlan":
        return replace(wanted, overlay=True, vni=segment or 0, device=physical)
    if settings[TYPE] == "flat":
        return replace(wanted, pool_network=physical, vlan=segment)
    return replace(wanted, vlan=segment or 0, device=physical)


def _kind_of(settings: Values) -> Any:
    """Return the `kind` that requests take for a project's network, such as `overlay`. Empty lets the cloud choose."""
    if settings[TYPE] == "vxlan":
        return "overlay"
    return settings[TYPE] or ""


def _check_request(settings: Values, project: str) -> requests.CheckNetwork:
    """Return the request that asks whether the cloud would create a network with these settings."""
    wanted = _new_network(settings)
    check = requests.CheckNetwork(project, settings["port_security_enabled"])
    if _is_provider_network(settings):
        return replace(check, provided=wanted)
    return replace(check, kind=_kind_of(settings), mtu=wanted.mtu, shared=wanted.shared, external=wanted.external)


def _draft(settings: Values, project: str, offer: NetworkOffer) -> NetworkRecord:
    """Return the record that a network would have, apart from its id and tag. Raises RequestError."""
    wanted = _new_network(settings)
    if not _is_provider_network(settings):
        overlay = wanted.overlay or (not settings[TYPE] and offer.is_libvirt_only)
        wanted = replace(wanted, overlay=overlay, vni=int(overlay), vlan=None if overlay else 1)
    if settings["port_security_enabled"]:
        wanted = replace(wanted, protection=offer.protection)
    return subnets.new_network("", "of this stack", project, wanted)


async def network_of(preview: Preview, reference: Any) -> NetworkRecord | None:
    """Return the record of the network that a plan refers to, as a draft if it is planned. None if that is not known."""
    if isinstance(reference, str):
        network_id = await or_none(resolve(preview, "neutron.network", reference))
        if not network_id:
            return None
        found = await first(preview, requests.ListNetworks(preview.project, network_id))
        return found.record if found else None
    kind, properties = preview.planned(reference) or (None, {})
    if not isinstance(kind, Net) or first_unknown(dict(properties)):
        return None
    return _draft(kind.merged(properties), preview.project, await offer_of(preview))


class Net(NetworkType):
    """A network. It is not deleted while it has a subnet that is retained or not the stack's."""

    name = "OS::Neutron::Net"
    properties = {
        "name": NAME,
        "admin_state_up": ENABLED,
        "shared": updatable("boolean", "Whether all projects can use it. For administrators.", default=False),
        "port_security_enabled": Property("boolean", "Whether hosts filter its ports.", default=True),
        "qos_policy": QOS_POLICY,
        "tags": TAGS,
        "tenant_id": OWNER,
        "value_specs": value_specs(
            {
                "mtu": _MTU,
                "port_security_enabled": Property("boolean"),
                EXTERNAL: updatable("boolean", default=False),
                TYPE: Property(allowed=_KINDS),
                PHYSICAL: Property(),
                SEGMENT: Property("integer"),
            }
        ),
    }
    attributes = api_attributes("status name subnets admin_state_up tenant_id port_security_enabled mtu qos_policy_id")
    quotas = ("networks",)
    volatile = ("subnets",)
    compared = ("shared", "mtu", EXTERNAL)

    def check(self, settings: Values) -> None:
        """Check that the name has no equals sign, and that a flat network names its physical one. Raises BadProperty."""
        if "=" in (settings["name"] or ""):
            raise BadProperty("a network's name can't contain an equals sign", "name")
        if settings[TYPE] == "flat" and not settings[PHYSICAL]:
            raise BadProperty(f"a flat network needs {PHYSICAL}", "value_specs" if self._specs else PHYSICAL)

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check that the user may have such a network, and that the cloud's hosts can carry it. Raises BadProperty."""
        offer = await offer_of(preview)
        draft = _draft(settings, preview.project, offer)
        before = self.merged(old.properties if old else {})
        needs_operator = any(settings[key] != before[key] for key in ("shared", EXTERNAL, PHYSICAL, SEGMENT))
        if needs_operator and not offer.is_operator:
            raise BadProperty("only administrators may set up a shared, external or provider network")
        needs_free_vlan = draft.vlan and not old and not _is_provider_network(settings)
        if needs_free_vlan and not offer.has_free_vlan:
            raise BadProperty("this cloud has no free VLAN for projects; use a shared network, or ask an administrator")
        one_host_suffices = draft.vni or _is_provider_network(settings)
        is_on_libvirt = offer.has_libvirt if one_host_suffices else offer.is_libvirt_only
        asked = {"vxlan": draft.vni, "mtu": draft.mtu, "admin_state_up": not settings["admin_state_up"]}
        for feature, is_asked in asked.items():
            if is_asked and not is_on_libvirt:
                raise BadProperty(f"only libvirt hosts can have a network with {feature}; leave it out")
        if old is None:
            await preview.ask(_check_request(settings, preview.project))

    async def read(self, resource: Resource) -> Values | None:
        """Return the network's attributes, or None if it is gone. Only a provider network shows its provider fields."""
        found = await first(resource, requests.ListNetworks(resource.project, resource.id))
        if not found:
            return None
        settings = self.merged(resource.properties)
        return network_view(found, admin=_is_provider_network(settings))

    async def make(self, step: Step, settings: Values) -> None:
        """Create a provider network or a project's network, and wait for its task."""
        wanted = _new_network(settings)
        protected = settings["port_security_enabled"]
        common = {
            "name": settings["name"],
            "project": step.project,
            "notes": notes_of(settings),
            "any_name": True,
            "qos_policy": settings["qos_policy"],
            "up": settings["admin_state_up"],
            "id": step.id,
        }
        if _is_provider_network(settings):
            made = await step.ask(requests.CreateNetwork(wanted=wanted, usual_protection=protected, **common))
        else:
            common |= {"shared": wanted.shared, "external": wanted.external, "mtu": wanted.mtu}
            made = await step.ask(requests.CreateProjectNetwork(protected=protected, kind=_kind_of(settings), **common))
        await wait_for_task(step, made.task_id)

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the network's changed settings, such as its name, sharing and MTU."""
        access = changes["name"], changes["shared"], changes[EXTERNAL]
        traffic = changes["qos_policy"], changes["mtu"], changes["admin_state_up"]
        await step.ask(requests.UpdateNetwork(step.id, step.project, *access, notes_of(changes), *traffic))

    async def delete(self, step: Step) -> None:
        """Delete the network, and wait for its task. Raises ResourceFailed while it has a subnet."""
        found = await first(step, requests.ListNetworks(step.project, step.id))
        if found is None:
            return
        if found.subnets:
            subnet = shown_name(found.subnets[0].record)
            raise ResourceFailed(f"the network still has subnet {subnet}; delete that first, or retain the network")
        if deleted := await or_none(step.ask(requests.DeleteNetwork(step.id, step.project))):
            await wait_for_task(step, deleted.task_id)


class ProviderNet(Net):
    """A network on a physical network of the hosts, which is shared by default. For administrators."""

    name = "OS::Neutron::ProviderNet"
    needs_format_5 = True
    properties = {
        **{key: each for key, each in Net.properties.items() if key != "value_specs"},
        "shared": replace(Net.properties["shared"], default=True),
        TYPE: Property("string", "Its kind.", required=True, allowed=_KINDS, old_names=("network_type",)),
        PHYSICAL: Property("string", "The hosts' network that carries it.", old_names=("physical_network",)),
        SEGMENT: Property("integer", "Its VLAN tag or VNI.", old_names=("segmentation_id",)),
        EXTERNAL: updatable("boolean", "Whether routers use it.", default=False, old_names=("router_external",)),
        "mtu": _MTU,
        "description": DESCRIPTION,
    }


TYPES: Final = (Net(), ProviderNet())
