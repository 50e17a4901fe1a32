"""Load balancers, listeners and pools.

A part finds its load balancer by its own id, or by that of its parent. A plan checks a part with the service's rules, in a
configuration that has only the part and its parent.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from dataclasses import replace
from typing import Any, Final, get_args

from scheduler.answers import octavia
from scheduler.answers.networks import BalancerDetails
from scheduler.drivers import network_plan
from scheduler.errors import ErrorKind, ServiceError
from scheduler.networks.addresses import parse_cidr
from scheduler.networks.balancers import rules, wanted
from scheduler.networks.balancers.configuration import Configuration
from scheduler.networks.balancers.status import Provisioning
from scheduler.networks.operations.balancer_parts import with_settings
from scheduler.networks.ports import WantedAddress
from scheduler.networks.trial.drafts import Draft
from scheduler.records.network.balancers import (
    BalancerRecord,
    ListenerRecord,
    MemberPoolRecord,
    Part,
)
from scheduler.requests import balancers as requests
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Cloud, Preview, Resource, ResourceFailed, Step
from scheduler.stacks.types.lookups import differences, find, ignoring, or_none
from scheduler.stacks.types.network.base import (
    DESCRIPTION,
    ENABLED,
    NAME,
    OWNER,
    NetworkType,
    as_tuple,
    blaming,
    first,
    offer_of,
    shown,
    updatable,
)
from scheduler.stacks.types.network.ports import check_address, port_draft

_COMMON: Final = {"name": NAME, "description": DESCRIPTION, "admin_state_up": ENABLED, "tenant_id": OWNER}
PORT: Final = Property("integer", "Its TCP or UDP port.", required=True, minimum=1, maximum=65535)
_BALANCER: Final = Property("string", "Its load balancer.", refers_to="octavia.loadbalancer")


def choice(description: str, words: object, **more: Any) -> Property:
    return Property("string", description, required=True, allowed=tuple(filter(None, get_args(words))), **more)


async def _balancer(cloud: Cloud, part_id: str) -> BalancerDetails:
    if (found := await first(cloud, requests.ListBalancers(cloud.project, part_id))) is None:
        raise ServiceError(ErrorKind.NOT_FOUND, f"there is no load balancer, listener or pool {part_id}")
    return found


async def key_of(cloud: Cloud, part_id: str) -> tuple[str, str]:
    """The first two fields of a request about this part."""
    return (await _balancer(cloud, part_id)).record.id, cloud.project


async def protocol_of(preview: Preview, constraint: str, reference: object) -> str:
    """That of a listener or pool, which may be a planned one. Empty if it is not known."""
    if reference and isinstance(reference, str):
        return getattr(await or_none(find(preview, constraint, reference)), "protocol", "")
    protocol = (preview.planned(reference) or (None, {}))[1].get("protocol")
    return protocol if isinstance(protocol, str) else ""


def check_parts(*parts: Part, address: str = "192.0.2.1") -> None:
    record = BalancerRecord(id="draft", project="", network_id="", subnet_id="", port_id="", address=address)
    rules.check(Configuration.of(record, parts))


class OctaviaType(NetworkType):
    record: type[Any]
    table: octavia.Table
    view: Callable[[BalancerDetails, Any], Values]
    volatile = (
        "provisioning_status",
        "operating_status",
        "listeners",
        "pools",
        "members",
        "healthmonitor_id",
        "default_pool_id",
    )

    def __init__(self) -> None:
        super().__init__()
        self.old_names = (self.name.replace("Octavia", "Neutron::LBaaS"),)

    def values(self, settings: Values) -> dict[str, Any]:
        """The fields of a `wanted.Settings`."""
        given = {field: settings.get(key) for key, field in {**self.table, "name": "new_name"}.items()}
        return {field: tuple(each) if isinstance(each, list) else each for field, each in given.items()}

    async def read(self, resource: Resource) -> Values | None:
        if found := await or_none(_balancer(resource, resource.id)):
            for each in (found.record, *found.configuration.parts):
                if each.id == resource.id and isinstance(each, self.record):
                    more = {"pool_id": getattr(each, "pool_id", None), "ringstead:problem": found.reasons.get(each.id)}
                    return {**self.view(found, each), **more}
        return None


class LoadBalancer(OctaviaType):
    """A load balancer on the libvirt hosts."""

    name = "OS::Octavia::LoadBalancer"
    properties = {
        **_COMMON,
        "vip_subnet": Property("string", "The subnet that it listens on.", required=True, refers_to="neutron.subnet"),
        "vip_address": Property("string", "By default any free address."),
        "provider": Property(
            "string",
            "Both names mean HAProxy, and `haproxy` is taken as the first.",
            allowed=rules.PROVIDERS,
            synonyms={"haproxy": rules.PROVIDERS[0]},
        ),
        "flavor": updatable("string", "It has no effect: all load balancers are alike.", has_effect=False),
    }
    attributes = shown("vip_address vip_port_id vip_subnet_id pools flavor_id")
    record, table, view = BalancerRecord, octavia.COMMON, staticmethod(octavia.balancer)
    quotas = ("load_balancers", "ports")

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        if "provider" in changed and new["vip_address"] and not changed & {"vip_address", "vip_subnet"}:
            raise BadProperty("another provider needs a new load balancer; change vip_address too", "provider")
        return super().replacing(old, new, changed)

    async def foresee(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        if not (await offer_of(preview)).has_libvirt:
            raise BadProperty("load balancers run on libvirt hosts, and this cluster has none")
        with blaming("vip_address"):
            await check_address(preview, WantedAddress(settings["vip_subnet"], settings["vip_address"]))

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        wanted = {"subnet": properties["vip_subnet"], "ip_address": properties["vip_address"]}
        return [] if old else [await port_draft(preview, preview.key, None, [wanted])]

    async def make(self, step: Step, settings: Values) -> None:
        async def running() -> bool | None:
            found = await _balancer(step, step.id)
            if found.provisioning is Provisioning.ERROR:
                raise ResourceFailed(found.problem)
            return found.provisioning is Provisioning.ACTIVE or None

        vip = wanted.Vip(settings["vip_subnet"], address=settings["vip_address"] or "")
        create = requests.CreateBalancer(settings["name"], step.project, vip, any_name=True, id=step.id)
        await step.ask(
            replace(create, settings=wanted.Settings(**self.values(settings)), provider=settings["provider"] or "")
        )
        await step.until(running)

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        await step.ask(requests.UpdateBalancer(step.id, step.project, wanted.Settings(**self.values(changes))))

    def clashes(self, found: Values, successor: Values) -> bool:
        return (found["vip_subnet_id"], found["vip_address"]) == (successor["vip_subnet"], successor["vip_address"])

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(requests.DeleteBalancer(step.id, step.project, cascade=False)))


class Listener(OctaviaType):
    """A port that a load balancer listens on."""

    name = "OS::Octavia::Listener"
    properties = {
        **_COMMON,
        "loadbalancer": replace(_BALANCER, required=True),
        "protocol": choice("What clients speak.", network_plan.ListenerProtocol),
        "protocol_port": PORT,
        "default_pool": updatable("string", "Its pool, unless a pool names it.", default="", refers_to="octavia.pool"),
        "default_tls_container_ref": updatable("string", "The name, id or URL of its certificate.", default=""),
        "sni_container_refs": updatable("list", "Further certificates.", default=[], items=Property()),
        "connection_limit": updatable("integer", "-1 is no limit.", default=-1, minimum=-1),
        "allowed_cidrs": updatable("list", "Where clients may be; by default anywhere.", default=[], items=Property()),
    }
    attributes = shown("loadbalancers default_pool_id")
    record, table, view = ListenerRecord, octavia.LISTENER, staticmethod(octavia.listener)
    compared = ("connection_limit", "sni_container_refs")

    def _settings(self, settings: Values) -> wanted.ListenerSettings:
        return wanted.ListenerSettings(
            **self.values(settings),
            member_pool=settings["default_pool"],
            certificate=settings["default_tls_container_ref"],
            sni_certificates=as_tuple(settings["sni_container_refs"]),
        )

    def check(self, settings: Values) -> None:
        with blaming("allowed_cidrs"):
            blocks = [*map(parse_cidr, settings["allowed_cidrs"])]
        draft = _listener(settings["protocol"], has_certificate=bool(settings["default_tls_container_ref"]))
        draft = replace(draft, connections_max=settings["connection_limit"], allowed_cidrs=tuple(map(str, blocks)))
        check_parts(draft, address=str(blocks[0][0]) if blocks else "::")

    async def make(self, step: Step, settings: Values) -> None:
        new = wanted.NewListener(settings["protocol_port"], settings["protocol"], settings=self._settings(settings))
        await step.ask(requests.AddListener(settings["loadbalancer"], step.project, new, id=step.id))

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        await step.ask(requests.UpdateListener(*await key_of(step, step.id), step.id, self._settings(changes)))

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        cidrs = {str(parse_cidr(each)) for each in settings["allowed_cidrs"]}
        actual = {"allowed_cidrs": {*(found["allowed_cidrs"] or ())}, "default_pool": found["default_pool_id"]}
        actual["default_tls_container_ref"] = found["default_tls_container_ref"] or ""
        return differences(
            {**settings, "allowed_cidrs": cidrs, "default_pool": settings["default_pool"] or None}, actual
        )

    def clashes(self, found: Values, successor: Values) -> bool:
        own, other = ((each["protocol_port"], each["protocol"] == "UDP") for each in (found, successor))
        return own == other and {"id": successor["loadbalancer"]} in found["loadbalancers"]

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        has_pool = before["default_pool_id"] and await or_none(_balancer(step, before["default_pool_id"]))
        await self.make(step, {**settings, "default_pool": before["default_pool_id"] if has_pool else ""})

    async def delete(self, step: Step) -> None:
        with ignoring(ErrorKind.NOT_FOUND):
            await step.ask(requests.RemoveListener(*await key_of(step, step.id), step.id))


def _listener(protocol: str, *, has_certificate: bool) -> ListenerRecord:
    draft = ListenerRecord(id="listener", balancer_id="", protocol=protocol, port=1, pool_id="pool")
    return replace(draft, certificates=(("", ""),) * has_certificate)


class Pool(OctaviaType):
    """The members that share a listener's connections."""

    name = "OS::Octavia::Pool"
    properties = {
        **_COMMON,
        "listener": Property("string", "The listener whose connections it gets.", refers_to="octavia.listener"),
        "loadbalancer": _BALANCER,
        "protocol": choice("What members speak.", network_plan.PoolProtocol),
        "lb_algorithm": choice("How a member is chosen.", network_plan.Algorithm, on_change="update"),
        "session_persistence": updatable(
            "map",
            "What keeps a client with its member.",
            fields={"type": choice("Its kind.", network_plan.Persistence), "cookie_name": Property()},
        ),
        "tls_enabled": updatable("boolean", "Connections to members are not encrypted.", allowed=(False,)),
    }
    attributes = shown("healthmonitor_id listeners members")
    record, table, view = MemberPoolRecord, octavia.POOL, staticmethod(octavia.pool)
    compared = ("lb_algorithm",)

    def _settings(self, settings: Values) -> wanted.PoolSettings:
        kind, cookie = _persistence(settings) if "session_persistence" in settings else (None, None)
        return wanted.PoolSettings(**self.values(settings), persistence=kind, cookie=cookie)

    def check(self, settings: Values) -> None:
        if not (settings["listener"] or settings["loadbalancer"]):
            raise BadProperty("a pool needs listener or loadbalancer")

    async def foresee(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        protocol = await protocol_of(preview, "octavia.listener", settings["listener"])
        listeners = [_listener(protocol, has_certificate=protocol == "TERMINATED_HTTPS")] if protocol else []
        draft = MemberPoolRecord(id="pool", balancer_id="", protocol=settings["protocol"])
        check_parts(with_settings(draft, self._settings(settings)), *listeners)

    async def make(self, step: Step, settings: Values) -> None:
        key = await key_of(step, settings["loadbalancer"] or settings["listener"])
        new = wanted.NewPool(settings["protocol"], settings=self._settings(settings))
        await step.ask(requests.AddMemberPool(*key, new, settings["listener"] or "", id=step.id))

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        await step.ask(requests.UpdateMemberPool(*await key_of(step, step.id), step.id, self._settings(changes)))
        if changes["listener"]:
            await _use_pool(step, changes["listener"], step.id)

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        drift = differences(
            {"session_persistence": _persistence(settings)}, {"session_persistence": _persistence(found)}
        )
        if settings["listener"] and {"id": settings["listener"]} not in found["listeners"]:
            drift["listener"] = "the listener no longer uses it"
        return drift

    def clashes(self, found: Values, successor: Values) -> bool:
        return {"id": successor["listener"]} in found["listeners"]

    async def give_way(self, step: Step, found: Values, successor: Values) -> None:
        await _use_pool(step, successor["listener"], "")

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        for each in before["listeners"]:
            await or_none(_use_pool(step, each["id"], step.id))

    async def delete(self, step: Step) -> None:
        with ignoring(ErrorKind.NOT_FOUND):
            await step.ask(requests.RemoveMemberPool(*await key_of(step, step.id), step.id))


def _persistence(values: Values) -> tuple[str, str]:
    given = values["session_persistence"] or {}
    return given.get("type") or "", given.get("cookie_name") or ""


async def _use_pool(step: Step, listener: str, pool: str) -> None:
    await step.ask(
        requests.UpdateListener(*await key_of(step, listener), listener, wanted.ListenerSettings(member_pool=pool))
    )


TYPES: Final = (LoadBalancer(), Listener(), Pool())
