"""Whether a new network would work, or many changes of networks together. Nothing is written."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.hypervisor import HypervisorError
from scheduler.errors import RequestError
from scheduler.networks.addresses import parse_address
from scheduler.networks.operations.fabric import cluster_fabric, is_libvirt_only
from scheduler.networks.trial.addresses import AddressTrial
from scheduler.networks.trial.drafts import Finding, Wiring
from scheduler.networks.trial.present import Present, read_present
from scheduler.networks.trial.routing import RoutingTrial
from scheduler.requests.networks import CheckNetwork, CheckWiring, CreateNetwork, CreateProjectNetwork
from scheduler.service.network.networks import prepare_network, prepare_project_network
from scheduler.service.service import Context, handles
from scheduler.stacks.hot.pacing import pace
from scheduler.transactions.operations import check_name

DRAFTS_MAX: Final = 100_000
"""More than the largest stack has, with seven NICs for each server."""


@handles(CheckNetwork)
async def check_network(request: CheckNetwork, context: Context) -> None:
    project = check_name("project", request.project)
    if not context.pools.links:
        raise RequestError("this cloud has no hosts yet; an administrator adds them with `ringstead pool add`")
    with suppress(HypervisorError):  # a pool that does not answer now may do so in time
        if request.provided:
            provided = CreateNetwork("planned", project, request.provided, usual_protection=request.protected)
            await prepare_network(provided, context)
        else:
            settings = {name: getattr(request, name) for name in ("protected", "kind", "mtu", "shared", "external")}
            await prepare_project_network(CreateProjectNetwork("planned", project, **settings), context)


@handles(CheckWiring)
async def check_wiring(request: CheckWiring, context: Context) -> tuple[Finding, ...]:
    project, wiring = check_name("project", request.project), request.wiring
    if wiring.draft_count > DRAFTS_MAX:
        raise RequestError(f"one check takes at most {DRAFTS_MAX:,} changes of networks")

    def read(connection: Connection) -> tuple[Present, list[Finding]]:
        present = read_present(connection, project, wiring)
        return present, _not_offered(context, connection, present, wiring)

    present, findings = await context.read(read)
    on_hosts = None
    if cluster_fabric(context.pools) is None:
        on_hosts = False
    elif is_libvirt_only(context.pools):
        on_hosts = True
    compute = context.service.stacks.scopes.computing.of(project)
    findings += await compute(partial(_tried, present, wiring, on_hosts=on_hosts))
    return tuple(findings)


def _not_offered(context: Context, connection: Connection, present: Present, wiring: Wiring) -> list[Finding]:
    """Find the addresses that the owner of a shared or external network keeps for itself."""
    findings = []
    for draft in wiring.ports:
        named = [str(parse_address(each.address)) for each in draft.addresses if each.address]
        network = present.networks.get(draft.network)
        if network is None or network.project == present.project or not draft.is_certain:
            continue
        new = [each for each in named if each not in present.holders[network.id]]
        try:
            context.check_addresses(connection, network.id, present.project, *new)
        except RequestError as error:
            findings.append(Finding(draft.label, str(error)))
    return findings


def _tried(present: Present, wiring: Wiring, *, on_hosts: bool | None) -> list[Finding]:
    addresses = AddressTrial(present, wiring, pace)
    addresses.run()
    RoutingTrial(addresses, on_hosts=on_hosts).run()
    return addresses.findings
