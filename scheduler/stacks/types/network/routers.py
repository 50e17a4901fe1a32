"""Routers. A router VM does one task at a time, and takes a NIC only once its guest runs."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from scheduler.answers.networks import Gateway, RouterDetails
from scheduler.answers.neutron import GATEWAY, has_gateway, router_view
from scheduler.lifecycle.servers.needs import Need
from scheduler.networks.trial.drafts import Draft, PortDraft
from scheduler.networks.trial.present import PLANNED
from scheduler.requests import routers as requests
from scheduler.requests.servers import CheckNeed
from scheduler.requests.tasks import ListTasks
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Cloud, Demand, Preview, Resource, Step
from scheduler.stacks.types.lookups import ask_patiently, differences, finish, or_none
from scheduler.stacks.types.network.base import (
    ENABLED,
    NAME,
    OWNER,
    TAGS,
    NetworkType,
    first,
    has_changed,
    notes_of,
    offer_of,
    shown,
    updatable,
    value_specs,
)
from scheduler.stacks.types.network.networks import NETWORK, network_of
from scheduler.stacks.types.network.ports import FIXED_IP, port_draft, wanted_addresses
from scheduler.transactions.operations import InUse

ROUTED: Final = ("router interface", "router gateway")
"""What a floating IP or a route waits for."""


async def check_external(preview: Preview, reference: Any, *path: str) -> None:
    if (network := await network_of(preview, reference)) and not network.external:
        raise BadProperty(f"network {network.name} is not external; name one that is", *path)


async def router_of(cloud: Cloud, router_id: str | None) -> RouterDetails | None:
    return await first(cloud, requests.ListRouters(cloud.project, router_id)) if router_id else None


async def settled(step: Step, router_id: str) -> RouterDetails:
    """The router, once its records are final and its VM can take a NIC. Raises NOT_FOUND."""

    async def poll() -> RouterDetails | None:
        is_busy = await step.ask(ListTasks(project=step.project, subject=router_id))
        found = await step.ask(requests.ShowRouter(router_id, step.project))
        return None if is_busy or found.starting else found

    return await step.until(poll)


def _gateway(settings: Values) -> Gateway:
    info = settings[GATEWAY]
    return Gateway(info["network"], *wanted_addresses(info["external_fixed_ips"])) if info else Gateway()


def _has_snat(settings: Values) -> bool:
    return not settings[GATEWAY] or settings[GATEWAY]["enable_snat"] is not False


async def set_gateway(step: Step, router_id: str, gateway: Gateway) -> None:
    router = await settled(step, router_id)
    if has_gateway(gateway, router_view(router)[GATEWAY]):
        return
    if router.network and gateway.network and not router.record.on_hosts:  # a VM first gives up its old NIC
        await set_gateway(step, router_id, Gateway())
    for task_id in await ask_patiently(step, requests.UpdateRouter(router_id, step.project, gateway=gateway), InUse):
        await finish(step, task_id)


async def _vm_needs(preview: Preview, properties: Values) -> tuple[Need, ...]:
    """What a new router needs if it is sure to be a VM. Raises ServiceError if its kind can't reach its network."""
    info = properties[GATEWAY]
    external = await preview.key_of("neutron.network", info["network"]) if isinstance(info, dict) else ""
    if external.startswith(PLANNED):
        external = ""
    offer = await offer_of(preview)
    is_mixed = offer.has_libvirt and not offer.is_libvirt_only
    # Where both kinds can run, the choice depends on the project's networks at that moment, which the plan may add to.
    if not isinstance(properties["ha"], bool) or (is_mixed and not properties["ha"]):
        return ()
    need = await preview.ask(requests.CheckRouter(preview.project, external, properties["ha"] or None))
    if need is None:
        return ()
    await preview.ask(CheckNeed(preview.project, need))
    return (need,)


class Router(NetworkType):
    """A router: on the libvirt hosts, or a VM in an XCP-ng pool."""

    name = "OS::Neutron::Router"
    properties = {
        "name": NAME,
        GATEWAY: updatable(
            "map",
            "Its place on an external network.",
            fields={
                "network": NETWORK,
                "enable_snat": Property("boolean", "Only administrators switch source NAT off."),
                "external_fixed_ips": Property("list", "At most one of each IP version.", items=FIXED_IP),
            },
        ),
        "admin_state_up": ENABLED,
        "ha": Property("boolean", "Run it on the libvirt hosts, even where a VM would work.", default=False),
        "distributed": Property("boolean", "Routers are not distributed.", default=False, allowed=(False,)),
        "tags": TAGS,
        "tenant_id": OWNER,
        "value_specs": value_specs({}),
    }
    attributes = shown("status external_gateway_info name admin_state_up tenant_id")
    quotas, volatile = ("routers",), (GATEWAY, "routes", "ringstead:problem")

    def provides(self, properties: Values) -> Iterable[Hashable]:
        return ["router gateway"]

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        return [("subnet on", info["network"])] if isinstance(info := properties[GATEWAY], dict) else []

    def check(self, settings: Values) -> None:
        if settings[GATEWAY] and len(wanted_addresses(settings[GATEWAY]["external_fixed_ips"])) > 2:
            raise BadProperty("a router has at most one external address of each IP version", GATEWAY)

    async def foresee(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        offer, gateway = await offer_of(preview), _gateway(settings)
        await check_external(preview, gateway.network, GATEWAY, "network")
        if not (old or offer.has_libvirt or offer.has_router_image):
            raise BadProperty("this cloud has no image for routers; have router_image set in the controller's settings")
        if not offer.has_libvirt and (settings["ha"] or gateway.addresses[1:] or not _has_snat(settings)):
            raise BadProperty("ha, a second external address and enable_snat: false need libvirt hosts; leave them out")
        if not (_has_snat(settings) or offer.is_operator) and (not old or _has_snat(old.properties)):
            raise BadProperty("only administrators may switch source NAT off", GATEWAY, "enable_snat")

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        demand = await super().demand(preview, properties, old)
        gets_port = bool(properties[GATEWAY]) and not (old and old.properties[GATEWAY])
        needs = () if old else await _vm_needs(preview, properties)
        return Demand({**demand.counts, "ports": int(gets_port)}, needs)

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        info = properties[GATEWAY]
        if not has_changed(old, properties, GATEWAY) or not (info or old):
            return ()
        if not isinstance(info, dict):
            return [PortDraft(preview.key, role="gateway", is_certain=False)]
        draft = await port_draft(preview, preview.key, info["network"], info["external_fixed_ips"])
        return [replace(draft, role="gateway")]

    async def read(self, resource: Resource) -> Values | None:
        return router_view(found) if (found := await router_of(resource, resource.id)) else None

    async def make(self, step: Step, settings: Values) -> None:
        gateway = _gateway(settings)
        create = requests.CreateRouter(
            settings["name"],
            step.project,
            gateway.network,
            flavor="",
            image="",
            address=gateway.address.address,
            external_subnet_id=gateway.address.subnet_id,
            notes=notes_of(settings),
            any_name=True,
            on_hosts=settings["ha"] or None,
            snat=_has_snat(settings),
            second_address=gateway.second_address,
            up=settings["admin_state_up"],
            id=step.id,
        )
        await finish(step, (await step.ask(create)).task_id)

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        update = requests.UpdateRouter(
            step.id, step.project, changes["name"], notes=notes_of(changes), up=changes["admin_state_up"]
        )
        if GATEWAY in changes:
            await set_gateway(step, step.id, _gateway(settings))
            update = replace(update, snat=_has_snat(settings))
        for task_id in await step.ask(update):
            await finish(step, task_id)

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        info = found[GATEWAY]  # without the property, a RouterGateway may have set it
        if not settings[GATEWAY] or (
            has_gateway(_gateway(settings), info) and info["enable_snat"] == _has_snat(settings)
        ):
            return {}
        return differences(settings, {GATEWAY: info})

    def clashes(self, found: Values, successor: Values) -> bool:
        held = {each["ip_address"] for each in found[GATEWAY]["external_fixed_ips"]} if found[GATEWAY] else set()
        return any(each.address in held for each in _gateway(successor).addresses)

    async def give_way(self, step: Step, found: Values, successor: Values) -> None:
        await set_gateway(step, step.id, Gateway())

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        await self.change(step, settings, settings)

    async def delete(self, step: Step) -> None:
        if work := await or_none(step.ask(requests.DeleteRouter(step.id, step.project, only_unused=True))):
            await finish(step, work.task_id)


TYPES: Final = (Router(),)
