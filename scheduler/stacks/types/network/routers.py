"""Routers.

Problem: a router VM does one task at a time, and takes a NIC only once its guest runs. But the router and its links in
`router_links.py` are separate resources, and their steps may be repeated.

Idea: a change of a gateway or an interface first waits in `idle_router`. `set_gateway` then sends a request only for a
difference. A VM gives up its old gateway before it takes a new one.

Invariant: a router is deleted only if nothing uses it. To make way for its replacement, it gives up only its gateway.
"""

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
from scheduler.stacks.types.lookups import ask_with_retries, differences, or_none, run_task, wait_for_task
from scheduler.stacks.types.network.base import (
    ENABLED,
    NAME,
    OWNER,
    TAGS,
    NetworkType,
    api_attributes,
    first,
    has_changed,
    notes_of,
    offer_of,
    updatable,
    value_specs,
)
from scheduler.stacks.types.network.networks import NETWORK, network_of
from scheduler.stacks.types.network.ports import FIXED_IP, port_draft, wanted_addresses
from scheduler.transactions.operations import InUse

ROUTED: Final = ("router interface", "router gateway")
"""What a floating IP or a route waits for."""


async def check_external(preview: Preview, reference: Any, *path: str) -> None:
    """Raise BadProperty at `path` if a plan refers to a network that is known not to be external."""
    network = await network_of(preview, reference)
    if network and not network.external:
        raise BadProperty(f"network {network.name} is not external; name one that is", *path)


async def router_of(cloud: Cloud, router_id: str | None) -> RouterDetails | None:
    """Return the router with this id. None if it is gone, or no id is given."""
    if not router_id:
        return None
    return await first(cloud, requests.ListRouters(cloud.project, router_id))


async def idle_router(step: Step, router_id: str) -> RouterDetails:
    """Wait until a router has no task and its VM can take a NIC, and return it. Raises ServiceError: NOT_FOUND."""

    async def poll() -> RouterDetails | None:
        """Return the router if it has no task and is not starting, else None."""
        is_busy = await step.ask(ListTasks(project=step.project, subject=router_id))
        found = await step.ask(requests.ShowRouter(router_id, step.project))
        return None if is_busy or found.starting else found

    return await step.until(poll)


def _gateway(settings: Values) -> Gateway:
    """Return the external network and addresses in a router's settings. The `Gateway` is empty if it has none."""
    info = settings[GATEWAY]
    if not info:
        return Gateway()
    addresses = wanted_addresses(info["external_fixed_ips"])
    return Gateway(info["network"], *addresses)


def _has_snat(settings: Values) -> bool:
    """Whether a router's settings leave source NAT on, as it is by default."""
    return not settings[GATEWAY] or settings[GATEWAY]["enable_snat"] is not False


async def set_gateway(step: Step, router_id: str, gateway: Gateway) -> None:
    """Give a router this gateway, unless it has it, and wait for its tasks. An empty `Gateway` removes it."""
    router = await idle_router(step, router_id)
    if has_gateway(gateway, router_view(router)[GATEWAY]):
        return
    if router.network and gateway.network and not router.record.on_hosts:  # a VM first gives up its old NIC
        await set_gateway(step, router_id, Gateway())
    update = requests.UpdateRouter(router_id, step.project, gateway=gateway)
    for task_id in await ask_with_retries(step, update, InUse):
        await wait_for_task(step, task_id)


async def _vm_needs(preview: Preview, properties: Values) -> tuple[Need, ...]:
    """Return the room that a new router needs if it is sure to be a VM, else nothing.

    Raises ServiceError if its kind can't reach its network.
    """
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
    attributes = api_attributes("status external_gateway_info name admin_state_up tenant_id")
    quotas = ("routers",)
    volatile = (GATEWAY, "routes", "ringstead:problem")

    def provides(self, properties: Values) -> Iterable[Hashable]:
        """Return the key by which floating IPs and routes wait for a gateway."""
        return ["router gateway"]

    def waits_for(self, properties: Values) -> Iterable[Hashable]:
        """Return the key of the subnets on the router's external network, if it has one."""
        info = properties[GATEWAY]
        return [("subnet on", info["network"])] if isinstance(info, dict) else []

    def check(self, settings: Values) -> None:
        """Check that the router asks for at most two external addresses. Raises BadProperty."""
        if settings[GATEWAY] and len(wanted_addresses(settings[GATEWAY]["external_fixed_ips"])) > 2:
            raise BadProperty("a router has at most one external address of each IP version", GATEWAY)

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check that the gateway's network is external, and that the hosts and the user's rights allow such a router."""
        offer = await offer_of(preview)
        gateway = _gateway(settings)
        await check_external(preview, gateway.network, GATEWAY, "network")
        if not (old or offer.has_libvirt or offer.has_router_image):
            raise BadProperty("this cloud has no image for routers; have router_image set in the controller's settings")
        needs_libvirt = settings["ha"] or len(gateway.addresses) > 1 or not _has_snat(settings)
        if needs_libvirt and not offer.has_libvirt:
            raise BadProperty("ha, a second external address and enable_snat: false need libvirt hosts; leave them out")
        turns_snat_off = not _has_snat(settings) and (not old or _has_snat(old.properties))
        if turns_snat_off and not offer.is_operator:
            raise BadProperty("only administrators may switch source NAT off", GATEWAY, "enable_snat")

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check the router, and return its quotas, a port for a new gateway, and the room for its VM."""
        demand = await super().demand(preview, properties, old)
        gets_port = bool(properties[GATEWAY]) and not (old and old.properties[GATEWAY])
        needs = () if old else await _vm_needs(preview, properties)
        return Demand({**demand.counts, "ports": int(gets_port)}, needs)

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the router's port on the external network for a plan, if its gateway is new or changes."""
        info = properties[GATEWAY]
        if not has_changed(old, properties, GATEWAY) or not (info or old):
            return ()
        if not isinstance(info, dict):
            return [PortDraft(preview.key, role="gateway", is_certain=False)]
        draft = await port_draft(preview, preview.key, info["network"], info["external_fixed_ips"])
        return [replace(draft, role="gateway")]

    async def read(self, resource: Resource) -> Values | None:
        """Return the router's attributes, or None if it is gone."""
        found = await router_of(resource, resource.id)
        return router_view(found) if found else None

    async def make(self, step: Step, settings: Values) -> None:
        """Create the router with its gateway, and wait for its task."""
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
        await run_task(step, create)

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Set the gateway if it changes, then send the other changed settings, and wait for the tasks."""
        update = requests.UpdateRouter(
            step.id, step.project, changes["name"], notes=notes_of(changes), up=changes["admin_state_up"]
        )
        if GATEWAY in changes:
            await set_gateway(step, step.id, _gateway(settings))
            update = replace(update, snat=_has_snat(settings))
        for task_id in await step.ask(update):
            await wait_for_task(step, task_id)

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Return how the router's gateway and source NAT differ from the settings."""
        if not settings[GATEWAY]:  # a RouterGateway may have set it
            return {}
        info = found[GATEWAY]
        if has_gateway(_gateway(settings), info) and info["enable_snat"] == _has_snat(settings):
            return {}
        return differences(settings, {GATEWAY: info})

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement asks for one of the router's external addresses."""
        addresses = found[GATEWAY]["external_fixed_ips"] if found[GATEWAY] else []
        held = {each["ip_address"] for each in addresses}
        return any(each.address in held for each in _gateway(successor).addresses)

    async def release_conflicts(self, step: Step, found: Values, successor: Values) -> None:
        """Remove the router's gateway, which frees its external addresses. The router itself stays."""
        await set_gateway(step, step.id, Gateway())

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        """Give the router its gateway back, by applying all of its settings again."""
        await self.change(step, settings, settings)

    async def delete(self, step: Step) -> None:
        """Delete the router if nothing uses it, and wait for its task."""
        if work := await or_none(step.ask(requests.DeleteRouter(step.id, step.project, only_unused=True))):
            await wait_for_task(step, work.task_id)


TYPES: Final = (Router(),)
