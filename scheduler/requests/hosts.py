"""Requests about hosts, zones and aggregates."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.hosts import (
        DrainJson,
        EnabledZoneJson,
        HostListJson,
        MaintenanceEndJson,
        MaintenanceJson,
        OneHostJson,
        RebalanceJson,
        SwitchedHostJson,
        ZoneContentsJson,
        ZoneListJson,
    )
    from scheduler.answers.hosts import (
        AggregateDetails,
        Drain,
        HostDetails,
        HostFencing,
        HostMaintenance,
        HostState,
        Levelling,
        Returns,
        SwitchedHost,
        ZoneDetails,
        ZoneSummary,
    )
    from scheduler.answers.servers import ServerWork
    from scheduler.lifecycle.servers.labels import Labels
    from scheduler.records.infrastructure.aggregates import AggregateRecord
    from scheduler.records.types import HostRecord


class ListHosts(Request["tuple[HostDetails, ...]", "HostListJson"], action="host.list"):
    """List all hosts, or those in a zone."""

    zone: str = ""


class ListHostStates(Request["tuple[HostState, ...]"], action="host.state-list"):
    """The states of all hosts. Unlike `ListHosts` it reads no records, so it can be asked for each answer about a server."""


class DisableHost(Request["SwitchedHost", "SwitchedHostJson"], action="host.disable"):
    """Nothing new comes to it, and its servers stay. A libvirt host hands its routers and load balancers to others."""

    name: str


class EnableHost(Request["SwitchedHost", "SwitchedHostJson"], action="host.enable"):
    """Let a host take servers again. If it is being emptied, that is called off; moves that have begun go on."""

    name: str


class SetHost(Request["HostRecord", "OneHostJson"], action="host.set"):
    """Give it a ratio of vCPUs to processors of its own, or with 0 that of the settings. What runs there stays."""

    name: str
    vcpu_ratio: float


class EvacuateHost(Request["Drain", "DrainJson"], action="host.evacuate"):
    """Empty it: servers of a live host move, those of a dead one are started elsewhere."""

    name: str


class PreviewHost(Request[tuple[str, ...]], action="host.preview"):
    """Say what it would mean for the servers if a host with this hypervisor and `Cpu` joined."""

    host_name: str
    hypervisor: str
    cpu_vendor: str
    cpu_model: str
    cpu_features: str


class DrainZone(Request["Drain", "DrainJson"], action="zone.drain"):
    """Empty all hosts of a zone; servers that were asked to be there leave it, too."""

    name: str


class Rebalance(Request["Levelling", "RebalanceJson"], action="host.rebalance"):
    """Level the load of all hosts, or of those of a zone among themselves. With `dry_run` the plan alone."""

    zone: str = ""
    dry_run: bool = False


class ListZones(Request["tuple[ZoneSummary, ...]", "ZoneListJson"], action="zone.list"):
    """All that a host or a pool is in."""


class ShowZone(Request["ZoneDetails", "ZoneContentsJson"], action="zone.show"):
    name: str


class EnableZone(Request[tuple[str, ...], "EnabledZoneJson"], action="zone.enable"):
    """Its hosts, which are the answer, take servers again. If the zone is being emptied, that is called off; moves that have
    begun go on."""

    name: str


class CreateAggregate(Request["AggregateDetails"], action="aggregate.create"):
    """Create an empty aggregate."""

    name: str
    zone: str = ""
    id: str = field(default="", kw_only=True)


class ListAggregates(Request["tuple[AggregateDetails, ...]"], action="aggregate.list"):
    """List all host aggregates."""


class SetAggregate(Request["AggregateDetails"], action="aggregate.set"):
    """Change what is named. An empty `zone` removes it."""

    name: str
    new_name: str = ""
    zone: str | None = None
    add_host: str = ""
    remove_host: str = ""
    labels: Labels = deferred(lambda: Labels())


class DeleteAggregate(Request["AggregateRecord"], action="aggregate.delete"):
    """Delete an aggregate that has no hosts."""

    name: str


class ShowHostFencing(Request["HostFencing"], action="host.show-fencing", reads=True):
    """A host's BMC, and what its failure has left. The BMC is not asked."""

    name: str


class SetHostBmc(Request["HostFencing"], action="host.set-bmc"):
    """Record a host's BMC, after a login to it has worked. None leaves a setting as it is; an empty `url` removes the BMC.

    Any change of the login needs the password again, so that the stored one is never sent to another address.
    """

    name: str
    url: str | None = None
    user: str | None = None
    password: str | None = field(default=None, repr=False)
    verify: str | None = None
    fence_after_s: float | None = None


class FenceHost(Request["Drain", "DrainJson"], action="host.fence"):
    """Cut the power of a silent host and restart its servers elsewhere. `is_off`: the operator's word replaces the BMC's."""

    name: str
    is_off: bool = False


class ForceHostDown(Request["HostRecord"], action="host.force-down"):
    """Take the operator's word that a silent host is off. Its servers stay until they are evacuated."""

    name: str


class EvacuateServer(InProject["ServerWork"], action="server.evacuate"):
    """Restart one server of a dead host on `host`, or wherever there is room."""

    host: str = ""


class ShowMaintenance(Request["HostMaintenance", AnswerJson["MaintenanceJson"]], action="host.maintenance-show"):
    """What runs on a host, and what has left it."""

    name: str


class CheckMaintenance(Request[tuple[str, ...], AnswerJson[list[str]]], action="host.maintenance-check"):
    """What could not leave a host now, each with a remedy. It changes nothing."""

    name: str


class BeginMaintenance(Request[int, AnswerJson[int]], action="host.maintenance-begin"):
    """Close a host, and answer with the task that moves its servers. A host that was evacuated stays so afterwards."""

    name: str


class EndMaintenance(Request["Returns", AnswerJson["MaintenanceEndJson"]], action="host.maintenance-end"):
    """Open a host again, unless it is disabled or evacuated too, and bring its servers back now."""

    name: str
