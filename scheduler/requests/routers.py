"""Requests about routers and floating IPs."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Keys, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import (
        FloatingIpListJson,
        OneFloatingIpJson,
        OneRouterJson,
        RouterListJson,
        RouterWorkJson,
    )
    from scheduler.answers.networks import FloatingIpDetails, Gateway, RouterDetails, RouterWork
    from scheduler.lifecycle.servers.needs import Need
    from scheduler.networks import ports
    from scheduler.networks.operations.notes import Notes
    from scheduler.networks.operations.port_forwarding import Forwarding
    from scheduler.records.network.networks import FloatingIpRecord


class CreateRouter(InProject["RouterWork", "RouterWorkJson"], action="router.create"):
    """A router between an external network and some subnets. A router VM is also a server of the same name.

    external               may be empty
    flavor, image, zone    of a VM; an empty flavor or image is the one that the operator has set for routers
    on_hosts               None: on the libvirt hosts, unless the cluster has a pool in which a VM would work
    second_address         on the external network, of the other IP version
    up                     without it, the router forwards and answers nothing
    """

    external: str
    flavor: str
    image: str
    subnets: tuple[str, ...] = ()
    address: str = ""
    zone: str = ""
    external_subnet_id: str = ""
    notes: Notes = deferred(lambda: Notes())
    any_name: bool = False
    on_hosts: bool | None = None
    snat: bool = True
    second_address: ports.WantedAddress = deferred(lambda: ports.WantedAddress())
    up: bool = True
    id: str = field(default="", kw_only=True)


class CheckRouter(Request["Need | None"], action="router.check-new", reads=True):
    """Refuse a new router as `CreateRouter` would for its kind. Answers with what it needs if it would be a VM."""

    project: str
    external: str = ""
    on_hosts: bool | None = None


class UpdateRouter(InProject[tuple[int, ...], AnswerJson[list[int]]], action="router.update"):
    """Rename or describe a router, or change its external gateway. None stays as it is. Answers with the tasks of a VM.

    `routes` replaces all static routes, each a destination and a next hop.
    """

    new_name: str | None = None
    gateway: Gateway | None = None
    notes: Notes = deferred(lambda: Notes())
    snat: bool | None = None
    routes: tuple[tuple[str, str], ...] | None = None
    up: bool | None = None


class ListRouters(Request["tuple[RouterDetails, ...]", "RouterListJson"], action="router.list"):
    """List all routers, or those of a project."""

    project: str = ""
    id: str = ""
    keys: Keys = ()


class ShowRouter(Request["RouterDetails", "OneRouterJson"], action="router.show"):
    name: str
    project: str = ""


class AddRouterSubnet(InProject["RouterWork", "RouterWorkJson"], action="router.add-subnet"):
    """Make a router the gateway of another subnet."""

    subnet: str
    id: str = field(default="", kw_only=True)


class RemoveRouterSubnet(InProject["RouterWork", "RouterWorkJson"], action="router.remove-subnet"):
    """Take a router off a subnet that has no floating addresses."""

    subnet: str


class DeleteRouter(InProject["RouterWork", "RouterWorkJson"], action="router.delete"):
    """One without floating addresses, with its ports and its server. With `only_unused`, it must have no inner ports."""

    only_unused: bool = False


class CreateFloatingIp(InProject["FloatingIpRecord", "OneFloatingIpJson"], action="floating-ip.create"):
    """Reserve the address `name` of an external network, or any if that is empty. With `port`, also attach it."""

    network: str
    subnet_id: str = ""
    port: str = ""
    fixed_address: str = ""
    notes: Notes = deferred(lambda: Notes())
    id: str = field(default="", kw_only=True)


class UpdateFloatingIp(InProject["FloatingIpRecord"], action="floating-ip.update"):
    """Describe it, or point it at a port. An empty `port` detaches it, and None leaves it where it is."""

    port: str | None = None
    fixed_address: str = ""
    notes: Notes = deferred(lambda: Notes())


class ListFloatingIps(Request["tuple[FloatingIpDetails, ...]", "FloatingIpListJson"], action="floating-ip.list"):
    """List all floating IPs, or those of a project."""

    project: str = ""
    id: str = ""
    router_id: str = ""
    keys: Keys = ()


class AttachFloatingIp(InProject["FloatingIpRecord"], action="floating-ip.attach"):
    """Point it at a server, also if another server has it. `fixed_address` chooses among the server's NICs."""

    server: str
    fixed_address: str = ""
    displace: bool = False
    """Detach the floating address that the server has there, instead of refusing."""


class DetachFloatingIp(InProject["FloatingIpRecord"], action="floating-ip.detach"):
    """The project keeps the address. Its port forwardings are removed."""


class DeleteFloatingIp(InProject["FloatingIpRecord"], action="floating-ip.delete"):
    """Give back an address that is not attached; with `detach`, any."""

    detach: bool = False


class AddRouterPort(InProject["RouterWork", "RouterWorkJson"], action="router.add-port"):
    """Connect a router through a port that has no server. So a subnet can have other routers than its gateway."""

    port: str
    keep: bool = field(default=False, kw_only=True)
    """The port is not deleted when it leaves the router."""


class RemoveRouterPort(InProject["RouterWork", "RouterWorkJson"], action="router.remove-port"):
    port: str


class ChangeRoutes(InProject["RouterWork", "RouterWorkJson"], action="router.routes"):
    """Add and remove static routes, each a destination and a next hop. Repeating the request changes nothing."""

    added: tuple[tuple[str, str], ...] = ()
    removed: tuple[tuple[str, str], ...] = ()


class AddPortForwarding(InProject[str, AnswerJson[str]], action="floating-ip.forward"):
    """Forward some ports of the floating address `name`. Answers with the forwarding's id.

    With `forwarding`, it replaces the one with that id, and keeps the id.
    """

    wanted: Forwarding
    forwarding: str = ""
    id: str = field(default="", kw_only=True)


class RemovePortForwarding(InProject["FloatingIpRecord"], action="floating-ip.unforward"):
    """Remove a port forwarding, by its id. Its connections end."""

    forwarding: str
