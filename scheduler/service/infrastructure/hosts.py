"""Hosts: their state and claimed capacity, and whether they take servers."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import Final

from sqlalchemy import select

from scheduler.answers.hosts import (
    HostDetails,
    HostState,
    SwitchedHost,
)
from scheduler.drivers.hypervisor import HostFacts, HypervisorError
from scheduler.errors import RequestError
from scheduler.placement.resources import OVERCOMMIT_MAX, Host, zone_name
from scheduler.pools.links import PoolLink
from scheduler.records import store
from scheduler.records.infrastructure.host_failures import HostFailuresRecord
from scheduler.records.tables import SERVERS
from scheduler.records.types import HostRecord
from scheduler.requests.hosts import (
    DisableHost,
    EnableHost,
    ListHosts,
    ListHostStates,
    SetHost,
)
from scheduler.service.server_details import down_state
from scheduler.service.service import Context, handles
from scheduler.tasks import tasks
from scheduler.transactions.operations import TransactionContext, known_zone

VCPU_RATIO_MIN: Final = 0.1


@handles(ListHosts)
async def list_hosts(request: ListHosts, context: Context) -> tuple[HostDetails, ...]:
    zone = await context.read(lambda connection: known_zone(connection, request.zone))
    return context.visible("host", [host for host in await all_hosts(context) if zone in ("", host.zone)])


@handles(ListHostStates)
async def list_host_states(request: ListHostStates, context: Context) -> tuple[HostState, ...]:
    links = context.pools.links
    facts = {host.uuid: host for pool in context.inventories() for host in pool.hosts}
    states = (
        HostState(host.name, _state(host, links[host.pool_id], facts.get(host.host_id)))
        for host in context.controller.chooser.hosts()
        if host.pool_id in links
    )
    return context.visible("host", states)


async def all_hosts(context: Context) -> list[HostDetails]:
    """Every host, whoever asks."""
    controller = context.controller
    usage, _ = await controller.tools.database.block(controller.tools.claims.usage)
    used = {each.limit.host_id: each for each in usage}
    records = await controller.read(lambda c: {host.id: host for host in store.all_of(c, HostRecord)})
    servers = await controller.read(lambda c: Counter(c.scalars(select(SERVERS.c.host_id))))
    found = []
    for host in controller.chooser.hosts():
        record, taken = records.get(host.host_id), used.get(host.host_id)
        link = controller.tools.pools.links.get(host.pool_id)
        if record is None or link is None:
            continue
        seen = link.inventory.hosts if link.inventory else ()
        facts = next((each for each in seen if each.uuid == host.host_id), None)
        traits = link.traits.on(facts.hypervisor if facts else "")
        found.append(
            HostDetails(
                host.host_id,
                host.name,
                link.record.name,
                zone_name(host.zone),
                record.node,
                record.device_id,
                _state(host, link, facts),
                servers[host.host_id],
                memory_mib=taken.memory_mib if taken else 0,
                memory_limit_mib=host.memory_limit_mib,
                vcpus=taken.vcpus if taken else 0,
                vcpu_limit=host.vcpus_limit,
                tags=tuple(sorted(host.tags)),
                processors=host.pcpus,
                version=link.inventory.version if link.inventory else "",
                problem=link.problem or (facts.problem if facts else ""),
                hypervisor=traits.hypervisor,
                kind=traits.kind,
                disk_prefix=traits.disk_prefix,
                booted_s=facts.booted_s if facts else 0.0,
                cpu=facts.cpu.text if facts and facts.cpu else "",
                silent_since_s=0.0 if host.live else link.heard_s.get(host.host_id, record.booted_s),
            )
        )
    return sorted(found, key=lambda host: (host.zone, host.pool, host.name))


def _state(host: Host, link: PoolLink, facts: HostFacts | None) -> str:
    if link.problem:
        return "pool down"
    if not host.live:
        return "dead" if facts is None else down_state(link, facts)
    if host.maintenance:
        return "maintenance"
    return "up" if host.enabled else "disabled"


@handles(DisableHost)
async def disable_host(request: DisableHost, context: Context) -> SwitchedHost:
    return await switch_host(context, request.name, enabled=False)


@handles(EnableHost)
async def enable_host(request: EnableHost, context: Context) -> SwitchedHost:
    return await switch_host(context, request.name, enabled=True)


async def switch_host(context: Context, name: str, *, enabled: bool) -> SwitchedHost:
    def work(transaction: TransactionContext) -> HostRecord:
        host = store.named(transaction.connection, HostRecord, name, lock=True)
        changed = replace(host, enabled=enabled, maintenance=host.maintenance and not enabled)
        if enabled:
            tasks.cancel_open(transaction.connection, host.id)
            store.change(transaction.connection, HostRecord, host.id, keeps_copies=False)
            store.remove(transaction.connection, HostFailuresRecord, host.id)
        store.change(
            transaction.connection, HostRecord, host.id, enabled=changed.enabled, maintenance=changed.maintenance
        )
        return changed

    host = await context.controller.request(work)
    warning = ""
    try:
        await context.pools.hypervisor(host.pool_id).set_host_enabled(host.id, enabled)
    except HypervisorError as error:
        warning = f"recorded here, but its pool was not told: {error}"
    await context.controller.refresher.poll()
    return SwitchedHost(host, warning)


@handles(SetHost)
async def set_host(request: SetHost, context: Context) -> HostRecord:
    ratio = request.vcpu_ratio
    if ratio and not VCPU_RATIO_MIN <= ratio <= OVERCOMMIT_MAX:
        raise RequestError(f"a vCPU ratio of {ratio:g} is outside {VCPU_RATIO_MIN:g}..{OVERCOMMIT_MAX:g}")

    def work(transaction: TransactionContext) -> HostRecord:
        host = store.named(transaction.connection, HostRecord, request.name, lock=True)
        store.change(transaction.connection, HostRecord, host.id, vcpu_ratio=ratio)
        return replace(host, vcpu_ratio=ratio)

    host = await context.controller.request(work)
    await context.controller.refresher.settle()
    return host
