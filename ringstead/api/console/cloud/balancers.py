"""The list of load balancers, and the page of one. `balancer_actions` changes them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.networks import TABS
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.cloud.things import key_of
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.tables import natural
from ringstead.api.console.frame.view import Badge, Block, Button, Cell, Code, Facts, Link, Notice, Page, Table
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.sizes import size_text
from ringstead_common.counts import count_text
from scheduler.answers.networks import BalancerDetails
from scheduler.networks.balancers.configuration import Configuration, member_text
from scheduler.networks.balancers.rules import HTTP_CHECKS
from scheduler.networks.balancers.status import Operating, Provisioning
from scheduler.records.network.balancers import Common, ListenerRecord, MemberPoolRecord, MemberRecord, MonitorRecord
from scheduler.requests.balancers import ListBalancers, ShowBalancer
from scheduler.requests.certificates import ListCertificates
from scheduler.requests.ports import ListPorts
from scheduler.requests.security_groups import ListSecurityGroups
from scheduler.transactions.display_names import displayed

routes = Routes()

PATH: Final = "/networks/load-balancers"
ALGORITHMS: Final = {
    "ROUND_ROBIN": "Round robin",
    "LEAST_CONNECTIONS": "Least connections",
    "SOURCE_IP": "By client address",
    "SOURCE_IP_PORT": "By client address and port",
}
PERSISTENCES: Final = {
    "": "None",
    "SOURCE_IP": "By client address",
    "HTTP_COOKIE": "By the load balancer's cookie",
    "APP_COOKIE": "By the application's cookie",
}
_ACTIONS: Final = tuple(f"{PATH}/{verb}" for verb in ("listener/add", "floating-ip", "edit", "delete"))
_STATES: Final = {
    Operating.ONLINE: Badge("active", "good"),
    Operating.DEGRADED: Badge("degraded", "warn"),
    Operating.ERROR: Badge("down", "bad"),
    Operating.OFFLINE: Badge("offline"),
}
_MEMBER_STATES: Final = _STATES | {
    Operating.ONLINE: Badge("up", "good"),
    Operating.DRAINING: Badge("draining", "warn"),
    Operating.NO_MONITOR: Badge("not checked"),
}


def _state(balancer: BalancerDetails, part: Common, words: Mapping[Operating, Badge] = _STATES) -> Badge:
    return words[balancer.states[part.id]] if part.enabled else Badge("disabled")


def balancer_state(balancer: BalancerDetails) -> Badge:
    """Whether a host runs it, and then whether its members are up."""
    if balancer.provisioning is Provisioning.ACTIVE:
        return _state(balancer, balancer.record)
    return Badge("error", "bad") if balancer.provisioning is Provisioning.ERROR else Badge("pending", "busy")


def _listener_text(listener: ListenerRecord) -> str:
    names = {"TERMINATED_HTTPS": "HTTPS", "HTTPS": "TLS"}
    return f"{names.get(listener.protocol, listener.protocol)} {listener.port}"


def listeners_text(balancer: BalancerDetails) -> str:
    """Such as `HTTP 80, HTTPS 443`."""
    return ", ".join(map(_listener_text, balancer.configuration.listeners))


def members_text(balancer: BalancerDetails, members: Sequence[MemberRecord]) -> str:
    """How many there are, and how many are up if any is checked."""
    states = [balancer.states[each.id] for each in members]
    count = count_text(len(states), "member")
    is_checked = Operating.ONLINE in states or Operating.ERROR in states
    return f"{states.count(Operating.ONLINE)} of {count} up" if is_checked else count


def pool_names(configuration: Configuration) -> dict[str, str]:
    """The names by id. A pool without a name is called after its listeners."""
    return {
        pool.id: pool.name or ", ".join(map(_listener_text, configuration.listeners_of(pool.id))) or pool.id[:8]
        for pool in configuration.pools
    }


def _offers(balancer: BalancerDetails, path: str) -> bool:
    return not (balancer.floating and path.endswith("/floating-ip"))


@routes.page(PATH, "Load balancers", cloud("load-balancer.list"))
async def all_balancers(visit: Visit) -> Page:
    advice = (
        "A load balancer spreads connections over several servers."
        if things.has_libvirt(visit)
        else "They need libvirt hosts."
    )
    table = Table(
        await visit.ask(ListBalancers(things.scope(visit))),
        {
            "Name": lambda one: things.link(one.record, f"{PATH}/show"),
            **things.project_column(visit),
            "State": balancer_state,
            "Addresses": lambda one: tuple(Code(each) for each in (one.record.address, one.floating) if each),
            "Listeners": listeners_text,
            "Members": lambda one: members_text(one, one.configuration.members),
        },
        empty=f"No load balancers. {advice}",
        key=lambda one: key_of(one.record),
        actions=_ACTIONS,
        offers=_offers,
    )
    buttons = things.list_buttons(visit, f"{PATH}/create") if things.has_libvirt(visit) else []
    blocks = await with_hint(visit, table, ListBalancers, "load balancers")
    return Page("Networks", blocks, buttons=buttons, tabs=TABS)


@routes.page(f"{PATH}/show", "Load balancer", cloud("load-balancer.show"))
async def show(visit: Visit) -> Page:
    balancer = await visit.ask(ShowBalancer(*things.shown(visit)))
    state = balancer_state(balancer)
    notices = (
        [Notice("It does not run as it is configured", state.tone, [balancer.problem])] if balancer.problem else []
    )
    parts = [await _listeners(visit, balancer), _pools(balancer), await _members(visit, balancer)]
    return balancer_page(balancer, [*notices, await _facts(visit, balancer), *parts])


def balancer_page(balancer: BalancerDetails, blocks: list[Block]) -> Page:
    """One of the load balancer's tabs."""
    record = balancer.record
    return Page(
        displayed(record),
        blocks,
        tabs=[Link("Overview", f"{PATH}/show", key_of(record)), Link("Metrics", f"{PATH}/metrics", key_of(record))],
        subtitle=(balancer_state(balancer), record.description),
        buttons=[Button(path, key_of(record)) for path in _ACTIONS[1:] if _offers(balancer, path)],
        crumbs=[Link("Load balancers", PATH)],
    )


async def _facts(visit: Visit, balancer: BalancerDetails) -> Block:
    record = balancer.record
    wanted = (ListSecurityGroups(record.project, with_servers=False, id=key) for key in balancer.group_ids)
    groups = [each.record for request in wanted for each in await visit.ask(request)]
    own = (things.link(each, "/networks/security-groups/show") for each in sorted(groups, key=lambda each: each.name))
    detach = Button("/networks/floating-ips/detach", {"name": balancer.floating, "project": record.project})
    facts: dict[str, Cell] = {
        "Address": (Code(record.address, copy=True),),
        "Floating IP": balancer.floating and (Code(balancer.floating, copy=True), detach),
        "Network": Link(balancer.network, "/networks/show", {"name": record.network_id}),
        "Security groups": tuple(own),
        **({"Active host": balancer.host} if visit.admin else {}),
        "ID": Code(record.id),
    }
    return Facts("", facts)


async def _listeners(visit: Visit, balancer: BalancerDetails) -> Block:
    key, pools = key_of(balancer.record), pool_names(balancer.configuration)
    used = {each for listener in balancer.configuration.listeners for each, _ in listener.certificates}
    wanted = (ListCertificates(key["project"], each, with_balancers=False) for each in used)
    certificates = {one.record.id: displayed(one.record) for request in wanted for one in await visit.ask(request)}

    def traffic(listener: ListenerRecord) -> str:
        counted = balancer.counters[listener.id]
        sizes = f"{size_text(counted['bytes_in'])} in, {size_text(counted['bytes_out'])} out"
        return f"{counted['active_connections']:,} open of {counted['total_connections']:,}; {sizes}"

    return Table(
        balancer.configuration.listeners,
        {
            "Listener": _listener_text,
            "State": lambda one: _state(balancer, one),
            "Pool": lambda one: pools.get(one.pool_id, "none"),
            "Clients": lambda one: tuple(map(Code, one.allowed_cidrs)) or "anywhere",
            "Certificates": lambda one: ", ".join(certificates.get(each, each) for each, _ in one.certificates),
            "Connections": traffic,
        },
        title="Listeners",
        empty="No listeners.",
        key=lambda one: {**key, "listener": one.id},
        actions=[f"{PATH}/listener/edit", f"{PATH}/listener/remove"],
        buttons=[Button(f"{PATH}/listener/add", key)],
        name="listener-",
    )


def _check_text(monitor: MonitorRecord | None) -> str:
    if monitor is None or not monitor.enabled:
        return "None"
    request = (
        f" {monitor.method} {monitor.domain}{monitor.path} for {monitor.codes}" if monitor.kind in HTTP_CHECKS else ""
    )
    return f"{monitor.kind}{request}, every {monitor.delay_s} s"


def _pools(balancer: BalancerDetails) -> Block:
    configuration, names = balancer.configuration, pool_names(balancer.configuration)

    def offers(pool: MemberPoolRecord, path: str) -> bool:
        return not (path.endswith("/remove") and configuration.listeners_of(pool.id))

    return Table(
        configuration.pools,
        {
            "Pool": lambda one: names[one.id],
            "State": lambda one: (_state(balancer, one), members_text(balancer, configuration.members_of(one.id))),
            "Algorithm": lambda one: ALGORITHMS[one.algorithm],
            "Session persistence": lambda one: f"{PERSISTENCES[one.persistence]} {one.cookie}".strip(),
            "Health check": lambda one: _check_text(configuration.monitor_of(one.id)),
        },
        title="Pools",
        empty="No pools. A new listener comes with one.",
        key=lambda one: {**key_of(balancer.record), "pool": one.id},
        actions=[f"{PATH}/pool/{verb}" for verb in ("check", "edit", "remove")],
        offers=offers,
        name="pool-",
    )


async def _members(visit: Visit, balancer: BalancerDetails) -> Block:
    key, pools = key_of(balancer.record), pool_names(balancer.configuration)
    servers = {
        each.address: Link(port.owner, "/servers/show", {**key, "name": port.record.server_id})
        for port in await visit.ask(ListPorts(key["project"], network_id=balancer.record.network_id))
        if port.owner and not (port.router or port.is_vip)
        for each in port.addresses
    }
    return Table(
        sorted(balancer.configuration.members, key=lambda one: (pools[one.pool_id], natural(one.name or one.address))),
        {
            "Member": lambda one: servers.get(one.address, one.name or one.address),
            "State": lambda one: (_state(balancer, one, _MEMBER_STATES), *filter(None, [balancer.reasons.get(one.id)])),
            "Address": lambda one: Code(member_text(one)),
            "Pool": lambda one: pools[one.pool_id],
            "Weight": lambda one: (one.weight, *([Badge("backup")] if one.backup else [])),
        },
        title="Members",
        empty="No members, so connections lead nowhere.",
        key=lambda one: {**key, "member": one.id},
        actions=[f"{PATH}/member/edit", f"{PATH}/member/remove"],
        buttons=[Button(f"{PATH}/member/add", key)] if pools else [],
        name="member-",
    )
