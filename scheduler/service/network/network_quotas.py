"""Shows and sets the counted quotas. The requests are named after networks, which had the first of them."""

from __future__ import annotations

from sqlalchemy import Connection

from scheduler.answers.projects import NetworkQuota
from scheduler.errors import RequestError
from scheduler.networks import ports
from scheduler.records import store
from scheduler.records.network.networks import NetworkQuotaRecord
from scheduler.records.quotas.quota_table import OF_RECORDS
from scheduler.requests.projects import ListNetworkQuotas, SetNetworkQuota, ShowNetworkQuota
from scheduler.service.service import Context, handles
from scheduler.transactions import quotas
from scheduler.transactions.operations import TransactionContext, check_name


def _quota(connection: Connection, project: str) -> NetworkQuota:
    limits = quotas.limits_of(connection, check_name("project", project))
    return NetworkQuota(limits, {kind: quotas.count(connection, project, kind) for kind in OF_RECORDS})


@handles(ShowNetworkQuota)
async def show_network_quota(request: ShowNetworkQuota, context: Context) -> NetworkQuota:
    return await context.read(lambda c: _quota(c, request.project))


@handles(ListNetworkQuotas)
async def list_network_quotas(request: ListNetworkQuotas, context: Context) -> tuple[NetworkQuotaRecord, ...]:
    found = await context.read(lambda c: store.all_of(c, NetworkQuotaRecord))
    return tuple(each for each in found if each.limits and context.sees("quota", "", each.id))


@handles(SetNetworkQuota)
async def set_network_quota(request: SetNetworkQuota, context: Context) -> NetworkQuota:
    context.require_operator("set quotas")

    def work(transaction: TransactionContext) -> NetworkQuota:
        ports.lock(transaction.connection)
        before = _quota(transaction.connection, request.project)
        for kind, limit in request.limits.items():
            if kind not in OF_RECORDS or limit < -1:
                raise RequestError(f"a quota is a number of {', '.join(OF_RECORDS)}, or -1 for the default")
            if request.check_use and 0 <= limit < before.used[kind]:
                raise RequestError(f"project {request.project} has {before.used[kind]} {kind}, more than {limit}")
        limits = {kind: limit for kind, limit in {**before.limits, **request.limits}.items() if limit >= 0}
        store.remove(transaction.connection, NetworkQuotaRecord, request.project)
        store.add(transaction.connection, NetworkQuotaRecord(request.project, limits))
        return NetworkQuota(limits, before.used)

    return await context.controller.request(work)
