"""Quotas of networking: what can be asked for. The kinds are those of `scheduler.networks.quotas`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import ClassVar

from sqlalchemy import Connection

from scheduler.errors import RequestError
from scheduler.lifecycle.operations import TransactionContext, check_name
from scheduler.networks import ports, quotas
from scheduler.records import store
from scheduler.records.networks import NetworkQuotaRecord
from scheduler.service.service import Context, Request


@dataclass(frozen=True, slots=True)
class NetworkQuota:
    """By kind. A kind without a limit is missing in `limits`."""

    limits: Mapping[str, int]
    used: Mapping[str, int]


def _quota(connection: Connection, project: str) -> NetworkQuota:
    limits = quotas.limits_of(connection, check_name("project", project))
    return NetworkQuota(limits, {kind: quotas.count(connection, project, kind) for kind in quotas.KINDS})


@dataclass(frozen=True)
class ShowNetworkQuota(Request[NetworkQuota]):
    """What a project may have and does have."""

    action: ClassVar[str] = "quota.network-show"
    project: str

    async def perform(self, context: Context) -> NetworkQuota:
        return await context.controller.read(lambda c: _quota(c, self.project))


@dataclass(frozen=True)
class ListNetworkQuotas(Request[tuple[NetworkQuotaRecord, ...]]):
    """Of the projects that have a limit."""

    action: ClassVar[str] = "quota.network-list"

    async def perform(self, context: Context) -> tuple[NetworkQuotaRecord, ...]:
        found = await context.controller.read(lambda c: store.all_of(c, NetworkQuotaRecord))
        return tuple(each for each in found if each.limits and context.sees("quota", "", each.id))


@dataclass(frozen=True)
class SetNetworkQuota(Request[NetworkQuota]):
    """Set the limits that are named; -1 is no limit. With `check_use`, none may be below what the project has."""

    action: ClassVar[str] = "quota.network-set"
    project: str
    limits: Mapping[str, int]
    check_use: bool = False

    async def perform(self, context: Context) -> NetworkQuota:
        context.require_operator("set quotas")

        def work(transaction: TransactionContext) -> NetworkQuota:
            ports.lock(transaction.connection)
            before = _quota(transaction.connection, self.project)
            for kind, limit in self.limits.items():
                if kind not in quotas.KINDS or limit < -1:
                    raise RequestError(f"a quota is a number of {', '.join(quotas.KINDS)}, or -1 for none")
                if self.check_use and 0 <= limit < before.used[kind]:
                    raise RequestError(f"project {self.project} has {before.used[kind]} {kind}, more than {limit}")
            limits = {kind: limit for kind, limit in {**before.limits, **self.limits}.items() if limit >= 0}
            store.remove(transaction.connection, NetworkQuotaRecord, self.project)
            store.add(transaction.connection, NetworkQuotaRecord(self.project, limits))
            return NetworkQuota(limits, before.used)

        return await context.controller.request(work)
