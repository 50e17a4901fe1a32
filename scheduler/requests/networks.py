"""Requests about networks, subnets and NICs."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING, Literal

from scheduler.requests.base import AnswerJson, InProject, Keys, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import (
        NetworkListJson,
        NetworkRecordJson,
        NetworkWorkJson,
        OneNetworkJson,
        OneSubnetJson,
        SubnetListJson,
    )
    from scheduler.answers.as_json.servers import NicWorkJson
    from scheduler.answers.networks import NetworkDetails, NetworkOffer, NicWork, SubnetDetails
    from scheduler.networks import ports
    from scheduler.networks.operations import subnets
    from scheduler.networks.operations.notes import Notes
    from scheduler.networks.operations.subnet_pools import PoolSettings
    from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
    from scheduler.networks.trial.drafts import Finding, Wiring
    from scheduler.records.network.networks import NetworkRecord, SubnetPoolRecord, SubnetRecord


class CreateNetwork(InProject["NetworkDetails", "NetworkWorkJson"], action="network.create"):
    """A network, and with `subnet` its first subnet under the same name."""

    wanted: NewNetwork = deferred(lambda: NewNetwork())
    subnet: NewSubnet | None = None
    notes: Notes = deferred(lambda: Notes())
    usual_protection: bool = False
    """That of projects' networks, instead of the one in `wanted`."""
    any_name: bool = False
    qos_policy: str = ""
    usual_on_libvirt: bool = field(default=False, compare=False)
    """As `usual_protection`, but only in a cluster that has only libvirt hosts. Controllers of earlier releases have none,
    so the request's old message means the same without it."""
    up: bool = True
    id: str = field(default="", kw_only=True)


class CreateProjectNetwork(InProject["NetworkDetails"], action="network.allocate"):
    """An overlay, or a network on the lowest free VLAN of those that the operator has set aside for projects.

    Without a `kind`, it is an overlay in a cluster that has only libvirt hosts.
    """

    subnet: NewSubnet | None = None
    protected: bool = True
    shared: bool = False
    external: bool = False
    notes: Notes = deferred(lambda: Notes())
    any_name: bool = False
    qos_policy: str = ""
    kind: Literal["", "overlay", "vlan"] = ""
    mtu: int = 0
    up: bool = True
    id: str = field(default="", kw_only=True)


class CheckNetwork(Request[None], action="network.check-new", reads=True):
    """Refuse a new network if the pools can't have it, as `CreateProjectNetwork` would. It books nothing.

    With `provided`, it stands for a `CreateNetwork` that wants this.
    """

    project: str
    protected: bool = True
    kind: Literal["", "overlay", "vlan"] = ""
    mtu: int = 0
    shared: bool = False
    external: bool = False
    provided: NewNetwork | None = None


class ExtendNetwork(InProject["NetworkDetails", "NetworkWorkJson"], action="network.extend"):
    """Create a network's VLAN in the pools and on the hosts that lack it."""


class ListNetworks(Request["tuple[NetworkDetails, ...]", "NetworkListJson"], action="network.list"):
    """All networks, or those that a project can use. Without `with_use`, the subnets' addresses are not counted."""

    project: str = ""
    id: str = ""
    keys: Keys = ()
    with_use: bool = True


class ShowNetwork(Request["NetworkDetails", "OneNetworkJson"], action="network.show"):
    """Show a network, and who is on it."""

    name: str
    project: str = ""


class ShowNetworkOffer(Request["NetworkOffer"], action="network.offer-list"):
    """What this cloud's networking can do for the caller."""

    project: str


class UpdateNetwork(InProject["NetworkRecord", AnswerJson["NetworkRecordJson"]], action="network.update"):
    """Change a network. None stays as it is. The network keeps its name in the pools."""

    new_name: str | None = None
    shared: bool | None = None
    external: bool | None = None
    notes: Notes = deferred(lambda: Notes())
    qos_policy: str | None = None
    """Empty is none."""
    mtu: int | None = None
    up: bool | None = None


class DeleteNetwork(InProject["NetworkDetails", "NetworkWorkJson"], action="network.delete"):
    """Delete an unused network, with its subnets."""


class CreateSubnet(InProject["SubnetDetails", "OneSubnetJson"], action="subnet.create"):
    """A subnet on one of the project's own networks."""

    network: str
    wanted: NewSubnet
    notes: Notes = deferred(lambda: Notes())
    any_name: bool = False
    id: str = field(default="", kw_only=True)


class ListSubnets(Request["tuple[SubnetDetails, ...]", "SubnetListJson"], action="subnet.list"):
    """The subnets of the networks that `ListNetworks` has."""

    project: str = ""
    id: str = ""
    keys: Keys = ()
    with_use: bool = True


class UpdateSubnet(InProject["SubnetRecord"], action="subnet.update"):
    """Anything but its network and its block of addresses."""

    new_name: str | None = None
    change: subnets.SubnetChange = deferred(lambda: subnets.SubnetChange())
    notes: Notes = deferred(lambda: Notes())


class DeleteSubnet(InProject["SubnetRecord"], action="subnet.delete"):
    """Delete an unused subnet."""


class AddCard(InProject["NicWork", "NicWorkJson"], action="server.nic-add"):
    """Another NIC for a server, running or stopped. `card` says whether it joins the default group."""

    card: ports.NewNic
    security_groups: tuple[str, ...] = ()
    id: str = field(default="", kw_only=True)


class RemoveCard(InProject["NicWork", "NicWorkJson"], action="server.nic-remove"):
    """Remove the NIC with this MAC, address, network or port id, and free its addresses unless the port is standalone."""

    card: str


class CreateSubnetPool(InProject["SubnetPoolRecord"], action="subnet-pool.create"):
    """All projects can take subnets from a `shared` one."""

    wanted: PoolSettings = deferred(lambda: PoolSettings())
    shared: bool = False
    notes: Notes = deferred(lambda: Notes())
    id: str = field(default="", kw_only=True)


class ListSubnetPools(Request["tuple[SubnetPoolRecord, ...]"], action="subnet-pool.list"):
    """All subnet pools, or those that a project can use."""

    project: str = ""
    id: str = ""
    keys: Keys = ()


class UpdateSubnetPool(InProject["SubnetPoolRecord"], action="subnet-pool.update"):
    """Change a subnet pool. None stays as it is. Its subnets keep their blocks."""

    new_name: str | None = None
    change: PoolSettings = deferred(lambda: PoolSettings())
    notes: Notes = deferred(lambda: Notes())


class DeleteSubnetPool(InProject["SubnetPoolRecord"], action="subnet-pool.delete"):
    """Delete a subnet pool that has no subnets."""


class CheckWiring(Request["tuple[Finding, ...]"], action="network.check-wiring", reads=True):
    """Find why these changes of networks would be refused if they were made together. It books nothing."""

    project: str
    wiring: Wiring
