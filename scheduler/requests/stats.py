"""Requests about load and health."""

from __future__ import annotations

from typing import TYPE_CHECKING

from scheduler.requests.base import Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.hosts import HostStats, ResourceStats, ServerStats, StorageUsage
    from scheduler.drivers.metrics import BalancerLoad, DatabaseLoad, Load
    from scheduler.lifecycle.health.report import CloudHealth, CloudLoss
    from scheduler.lifecycle.metrics.history import Period, Series


class ListServerStats(Request["tuple[ServerStats, ...]"], action="server.stats-list"):
    """The statistics of all servers, or of a project's. Operators may name a `host` by its id."""

    project: str = ""
    host: str = ""


class ShowServerStats(Request["tuple[ServerStats, Series[Load]]"], action="server.stats-show"):
    """The statistics of one server, with its history."""

    name: str
    project: str = ""
    period: Period = deferred(lambda: Period.HOUR)


class ListHostStats(Request["tuple[HostStats, ...]"], action="host.stats-list"):
    """List the statistics of all hosts."""


class ShowHostStats(Request["tuple[HostStats, Series[Load]]"], action="host.stats-show"):
    """The statistics of one host, with its history."""

    name: str
    period: Period = deferred(lambda: Period.HOUR)


class ListVolumeStats(Request["tuple[ResourceStats[Load], ...]"], action="volume.stats-list"):
    """The statistics of all volumes, or of a project's."""

    project: str = ""


class ShowVolumeStats(Request["tuple[ResourceStats[Load], Series[Load]]"], action="volume.stats-show"):
    """The statistics of one volume, with its history."""

    name: str
    project: str = ""
    period: Period = deferred(lambda: Period.HOUR)


class ListBalancerStats(Request["tuple[ResourceStats[BalancerLoad], ...]"], action="load-balancer.stats-list"):
    """The statistics of all load balancers, or of a project's."""

    project: str = ""


class ShowBalancerStats(
    Request["tuple[ResourceStats[BalancerLoad], Series[BalancerLoad]]"], action="load-balancer.stats-show"
):
    """The statistics of one load balancer, with its history."""

    name: str
    project: str = ""
    period: Period = deferred(lambda: Period.HOUR)


class ShowDatabaseStats(
    Request["tuple[ResourceStats[DatabaseLoad], Series[DatabaseLoad]]"], action="database.stats-show"
):
    """The statistics of one database instance, with its history."""

    name: str
    project: str = ""
    period: Period = deferred(lambda: Period.HOUR)


class ListStorageUsage(Request["tuple[StorageUsage, ...]"], action="storage.usage-list"):
    """The usage of the SRs of all pools."""


class ShowCloudHealth(Request["CloudHealth | None"], action="cloud.health-show"):
    """The health of all projects; None in a cluster without pools."""


class ShowCloudLoss(Request["CloudLoss | None"], action="cloud.loss-show"):
    """Show what it would cost if the machines at these addresses lost power; None in a cluster without pools."""

    addresses: tuple[str, ...] = ()
