"""Requests about projects' quotas and usage."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from scheduler.requests.base import Request, Resource

if TYPE_CHECKING:
    from scheduler.answers.as_json.projects import NetworkQuotaJson, QuotaJson, UsageJson
    from scheduler.answers.projects import NetworkQuota, QuotaDetails, Statistics, UsageHistory
    from scheduler.records.network.networks import NetworkQuotaRecord


class ClearProject(Request[None], action="project.clear"):
    """Delete the project's default security group, which nobody asked for. Refused while it has anything else."""

    project: str

    @property
    def resource(self) -> Resource:
        return Resource("project", self.project)


class ShowQuota(Request["QuotaDetails", "QuotaJson"], action="quota.show"):
    project: str


class SetQuota(Request["QuotaDetails", "QuotaJson"], action="quota.set"):
    """Set what is named; None stays as it is, and -1 is no limit."""

    project: str
    servers: int | None = None
    vcpus: int | None = None
    memory_mib: int | None = None
    volumes: int | None = None
    disk_bytes: int | None = None


class ShowStatistics(Request["Statistics"], action="cloud.statistics", reads=True):
    """The figures for `ringstead status`."""


class ShowNetworkQuota(Request["NetworkQuota", "NetworkQuotaJson"], action="quota.network-show"):
    project: str


class ListNetworkQuotas(Request["tuple[NetworkQuotaRecord, ...]"], action="quota.network-list"):
    """The quotas of the projects that have a limit."""


class SetNetworkQuota(Request["NetworkQuota", "NetworkQuotaJson"], action="quota.network-set"):
    """Set the limits that are named; -1 is no limit. With `check_use`, none may be below what the project has."""

    project: str
    limits: Mapping[str, int]
    check_use: bool = False


class ShowUsage(Request["UsageHistory", "UsageJson"], action="usage.show"):
    """The usage of one project, or of all."""

    start_s: float
    end_s: float
    project: str = ""
