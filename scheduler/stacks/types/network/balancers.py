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
    api_attributes,
    as_tuple,
    at_property,
    first,
    offer_of,
    updatable,
)
from scheduler.stacks.types.network.ports import check_address, port_draft

_COMMON: Final = {"name": NAME, "description": DESCRIPTION, "admin_state_up": ENABLED, "tenant_id": OWNER}
PORT: Final = Property("integer", "Its TCP or UDP port.", required=True, minimum=1, maximum=65535)
_BALANCER: Final = Property("string", "Its load balancer.", refers_to="octavia.loadbalancer")


def choice(description: str, words: object, **more: Any) -> Property:
    """Declare a required string property that takes the non-empty words of a `Literal` type."""
    return Property("string", description, required=True, allowed=tuple(filter(None, get_args(words))), **more)


async def _balancer(cloud: Cloud, part_id: str) -> BalancerDetails:
    """Return the load balancer that has this id, or has a part with it. Raises ServiceError: NOT_FOUND."""
    found = await first(cloud, requests.ListBalancers(cloud.project, part_id))
    if found is None:
        raise ServiceError(ErrorKind.NOT_FOUND, f"there is no load balancer, listener or pool {part_id}")
    return found


async def balancer_key(cloud: Cloud, part_id: str) -> tuple[str, str]:
    """Return the id of a part's load balancer, and the project: the first two fields of a request about that part."""
    balancer = await _balancer(cloud, part_id)
    return balancer.record.id, cloud.project


async def protocol_of(preview: Preview, constraint: str, reference: object) -> str:
    """Return the protocol of a listener or pool, which may be a planned one. Empty if it is not known."""
    if reference and isinstance(reference, str):
        record = await or_none(find(preview, constraint, reference))
        return getattr(record, "protocol", "")
    _, properties = preview.planned(reference) or (None, {})
    protocol = properties.get("protocol")
    return protocol if isinstance(protocol, str) else ""


def check_parts(*parts: Part, address: str = "192.0.2.1") -> None:
    """Check drafts of listeners, pools or monitors by the service's rules, in a made-up load balancer at `address`."""
    record = BalancerRecord(id="draft", project="", network_id="", subnet_id="", port_id="", address=address)
    rules.check(Configuration.of(record, parts))


class OctaviaType(NetworkType):
    """What a load balancer and its parts share.

    record   the class of its record
    table    by property, the field of its settings in requests
    view     gives its attributes, as Octavia's API shows them
    """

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
        """Translate settings into the keyword arguments of a `wanted.Settings`, or of its subclass for this type."""
        found = {}
        for key, field in {**self.table, "name": "new_name"}.items():
            value = settings.get(key)
            found[field] = tuple(value) if isinstance(value, list) else value
        return found

    async def read(self, resource: Resource) -> Values | None:
        """Return the attributes of the load balancer or part, with its pool and its problem. None if it is gone."""
        found = await or_none(_balancer(resource, resource.id))
        if not found:
            return None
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
    attributes = api_attributes("vip_address vip_port_id vip_subnet_id pools flavor_id")
    record = BalancerRecord
    table = octavia.COMMON
    view = staticmethod(octavia.balancer)
    quotas = ("load_balancers", "ports")

    def replacing(self, old: Values, new: Values, changed: Set[str]) -> Set[str]:
        """Return the properties that force a replacement. Raises BadProperty for another provider at the same address."""
        if "provider" in changed and new["vip_address"] and not changed & {"vip_address", "vip_subnet"}:
            raise BadProperty("another provider needs a new load balancer; change vip_address too", "provider")
        return super().replacing(old, new, changed)

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check that the cloud has libvirt hosts, and that the address is in its subnet. Raises BadProperty."""
        offer = await offer_of(preview)
        if not offer.has_libvirt:
            raise BadProperty("load balancers run on libvirt hosts, and this cluster has none")
        with at_property("vip_address"):
            await check_address(preview, WantedAddress(settings["vip_subnet"], settings["vip_address"]))

    async def wiring(self, preview: Preview, properties: Values, old: Resource | None) -> Sequence[Draft]:
        """Draft the port of a new load balancer's address for a plan."""
        wanted = {"subnet": properties["vip_subnet"], "ip_address": properties["vip_address"]}
        return [] if old else [await port_draft(preview, preview.key, None, [wanted])]

    async def make(self, step: Step, settings: Values) -> None:
        """Create the load balancer, and wait until it is active. Raises ResourceFailed if it fails."""

        async def running() -> bool | None:
            """Return True once the load balancer is active, else None. Raises ResourceFailed if it has failed."""
            found = await _balancer(step, step.id)
            if found.provisioning is Provisioning.ERROR:
                raise ResourceFailed(found.problem)
            return True if found.provisioning is Provisioning.ACTIVE else None

        vip = wanted.Vip(settings["vip_subnet"], address=settings["vip_address"] or "")
        create = requests.CreateBalancer(
            settings["name"],
            step.project,
            vip,
            settings=wanted.Settings(**self.values(settings)),
            provider=settings["provider"] or "",
            any_name=True,
            id=step.id,
        )
        await step.ask(create)
        await step.until(running)

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the changed name, description and administrative state."""
        await step.ask(requests.UpdateBalancer(step.id, step.project, wanted.Settings(**self.values(changes))))

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement asks for the same address in the same subnet."""
        return (found["vip_subnet_id"], found["vip_address"]) == (successor["vip_subnet"], successor["vip_address"])

    async def delete(self, step: Step) -> None:
        """Delete the load balancer, without a cascade: its listeners and pools must be gone."""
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
    attributes = api_attributes("loadbalancers default_pool_id")
    record = ListenerRecord
    table = octavia.LISTENER
    view = staticmethod(octavia.listener)
    compared = ("connection_limit", "sni_container_refs")

    def _settings(self, settings: Values) -> wanted.ListenerSettings:
        """Translate settings into those of a request about a listener."""
        return wanted.ListenerSettings(
            **self.values(settings),
            member_pool=settings["default_pool"],
            certificate=settings["default_tls_container_ref"],
            sni_certificates=as_tuple(settings["sni_container_refs"]),
        )

    def check(self, settings: Values) -> None:
        """Check the allowed CIDRs, the limit and the need for a certificate by the service's rules."""
        with at_property("allowed_cidrs"):
            blocks = [*map(parse_cidr, settings["allowed_cidrs"])]
        draft = _listener(settings["protocol"], has_certificate=bool(settings["default_tls_container_ref"]))
        draft = replace(draft, connections_max=settings["connection_limit"], allowed_cidrs=tuple(map(str, blocks)))
        check_parts(draft, address=str(blocks[0][0]) if blocks else "::")

    async def make(self, step: Step, settings: Values) -> None:
        """Add the listener to its load balancer."""
        new = wanted.NewListener(settings["protocol_port"], settings["protocol"], settings=self._settings(settings))
        await step.ask(requests.AddListener(settings["loadbalancer"], step.project, new, id=step.id))

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the listener's changed settings."""
        key = await balancer_key(step, step.id)
        await step.ask(requests.UpdateListener(*key, step.id, self._settings(changes)))

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Return how the allowed CIDRs, the default pool and the certificate differ from the settings."""
        expected = {
            **settings,
            "allowed_cidrs": {str(parse_cidr(each)) for each in settings["allowed_cidrs"]},
            "default_pool": settings["default_pool"] or None,
        }
        actual = {
            "allowed_cidrs": set(found["allowed_cidrs"] or ()),
            "default_pool": found["default_pool_id"],
            "default_tls_container_ref": found["default_tls_container_ref"] or "",
        }
        return differences(expected, actual)

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement listens on the same TCP or UDP port of the same load balancer."""
        is_same_port = found["protocol_port"] == successor["protocol_port"]
        is_same_transport = (found["protocol"] == "UDP") == (successor["protocol"] == "UDP")
        return is_same_port and is_same_transport and {"id": successor["loadbalancer"]} in found["loadbalancers"]

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        """Create the listener again, with the pool that it had if that still exists."""
        has_pool = before["default_pool_id"] and await or_none(_balancer(step, before["default_pool_id"]))
        await self.make(step, {**settings, "default_pool": before["default_pool_id"] if has_pool else ""})

    async def delete(self, step: Step) -> None:
        with ignoring(ErrorKind.NOT_FOUND):
            key = await balancer_key(step, step.id)
            await step.ask(requests.RemoveListener(*key, step.id))


def _listener(protocol: str, *, has_certificate: bool) -> ListenerRecord:
    """Make the record of a made-up listener with this protocol, for `check_parts`."""
    draft = ListenerRecord(id="listener", balancer_id="", protocol=protocol, port=1, pool_id="pool")
    certificates = (("", ""),) if has_certificate else ()
    return replace(draft, certificates=certificates)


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
    attributes = api_attributes("healthmonitor_id listeners members")
    record = MemberPoolRecord
    table = octavia.POOL
    view = staticmethod(octavia.pool)
    compared = ("lb_algorithm",)

    def _settings(self, settings: Values) -> wanted.PoolSettings:
        """Translate settings into those of a request about a pool."""
        kind, cookie = _persistence(settings) if "session_persistence" in settings else (None, None)
        return wanted.PoolSettings(**self.values(settings), persistence=kind, cookie=cookie)

    def check(self, settings: Values) -> None:
        """Check that the pool names a listener or a load balancer. Raises BadProperty."""
        if not (settings["listener"] or settings["loadbalancer"]):
            raise BadProperty("a pool needs listener or loadbalancer")

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """Check by the service's rules that the pool's protocol and settings fit each other and its listener."""
        protocol = await protocol_of(preview, "octavia.listener", settings["listener"])
        listeners = [_listener(protocol, has_certificate=protocol == "TERMINATED_HTTPS")] if protocol else []
        draft = MemberPoolRecord(id="pool", balancer_id="", protocol=settings["protocol"])
        check_parts(with_settings(draft, self._settings(settings)), *listeners)

    async def make(self, step: Step, settings: Values) -> None:
        """Add the pool to its load balancer, as the default pool of its listener if it names one."""
        key = await balancer_key(step, settings["loadbalancer"] or settings["listener"])
        new = wanted.NewPool(settings["protocol"], settings=self._settings(settings))
        await step.ask(requests.AddMemberPool(*key, new, settings["listener"] or "", id=step.id))

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the pool's changed settings, and make it its listener's pool again if that has changed."""
        key = await balancer_key(step, step.id)
        await step.ask(requests.UpdateMemberPool(*key, step.id, self._settings(changes)))
        if changes["listener"]:
            await _use_pool(step, changes["listener"], step.id)

    def drift(self, settings: Values, found: Values) -> dict[str, str]:
        """Return how the session persistence differs from the settings, and whether the listener has left the pool."""
        drift = differences(
            {"session_persistence": _persistence(settings)}, {"session_persistence": _persistence(found)}
        )
        if settings["listener"] and {"id": settings["listener"]} not in found["listeners"]:
            drift["listener"] = "the listener no longer uses it"
        return drift

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement is for a listener that uses this pool."""
        return {"id": successor["listener"]} in found["listeners"]

    async def release_conflicts(self, step: Step, found: Values, successor: Values) -> None:
        """Take the pool off the listener that its replacement is for. The pool itself stays."""
        await _use_pool(step, successor["listener"], "")

    async def restore(self, step: Step, settings: Values, before: Values) -> None:
        """Make the pool the default one again for the listeners that it had, as far as they still exist."""
        for each in before["listeners"]:
            await or_none(_use_pool(step, each["id"], step.id))

    async def delete(self, step: Step) -> None:
        with ignoring(ErrorKind.NOT_FOUND):
            key = await balancer_key(step, step.id)
            await step.ask(requests.RemoveMemberPool(*key, step.id))


def _persistence(values: Values) -> tuple[str, str]:
    """Return the type and the cookie's name in `session_persistence`. Each is empty if it is unset."""
    given = values["session_persistence"] or {}
    return given.get("type") or "", given.get("cookie_name") or ""


async def _use_pool(step: Step, listener: str, pool: str) -> None:
    """Set a listener's default pool. An empty `pool` leaves it without one."""
    key = await balancer_key(step, listener)
    await step.ask(requests.UpdateListener(*key, listener, wanted.ListenerSettings(member_pool=pool)))


TYPES: Final = (LoadBalancer(), Listener(), Pool())
