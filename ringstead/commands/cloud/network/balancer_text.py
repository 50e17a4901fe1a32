"""How `ringstead load-balancer` shows load balancers to people."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.printing import Columns, show_pairs, table
from ringstead.commands.cloud.resources import Fields
from ringstead.commands.output import count_text
from ringstead.settings.sizes import decimal_size_text

if TYPE_CHECKING:
    from scheduler.answers.networks import BalancerDetails
    from scheduler.records.network.balancers import (
        Common,
        ListenerRecord,
        MemberPoolRecord,
        MemberRecord,
        MonitorRecord,
    )

WIDTH: Final = 80
PORTS_LISTED_MAX: Final = 3
_STATES: Final = {"ONLINE": "up", "ERROR": "down", "NO_MONITOR": "not checked", "DRAINING": "draining"}


def _lower(word: str) -> str:
    return word.lower().replace("_", "-")


def _state(problem: str, provisioning: str, operating: str) -> str:
    if problem:
        return f"{'error' if provisioning == 'ERROR' else 'pending'} ({problem})"
    return {"ONLINE": "active", "OFFLINE": "disabled", "ERROR": "no member up"}.get(operating, operating.lower())


def _state_of(found: Fields) -> str:
    return _state(found["problem"], found["provisioning"], found["states"][found["id"]])


def summary(found: Fields) -> str:
    addresses = " and ".join(filter(None, (found["address"], found["floating"])))
    return f"load balancer {found['name']} at {addresses}: {_state_of(found)}"


def _ports(found: Fields) -> str:
    ports = [f"{each['port']}{'/udp' * (each['protocol'] == 'UDP')}" for each in found["listeners"]]
    return ",".join(ports) if len(ports) <= PORTS_LISTED_MAX else f"{len(ports)} ports"


def _members_up(found: Fields) -> str:
    states = [found["states"][each["id"]] for each in found["members"]]
    return f"{states.count('ONLINE')} of {len(states)} up" if {"ONLINE", "ERROR"} & {*states} else str(len(states))


COLUMNS: Final[Columns] = {
    "NAME": "name",
    "PROJECT": "project",
    "ADDRESS": lambda each: each["floating"] or each["address"],
    "PORTS": _ports,
    "MEMBERS": _members_up,
    "STATE": lambda each: _state_of(each).partition(" (")[0],
}


def print_one(details: BalancerDetails) -> None:
    """Its own properties, then each listener with its members."""
    record, configuration = details.record, details.configuration
    show_pairs(
        [
            ("name", record.name),
            ("id", record.id),
            ("project", record.project),
            ("description", record.description),
            ("state", _state(details.problem, details.provisioning.value, details.states[record.id].value)),
            ("address", f"{record.address} in subnet {details.subnet}"),
            ("floating", details.floating),
            ("filter", (details.group_ids and count_text(len(details.group_ids), "security group")) or ""),
            ("host", details.host),
        ]
    )
    for listener in configuration.listeners:
        _heading(f"port {listener.port}, {_lower(listener.protocol)}", listener)
        _print_facts(_listener_facts(details, listener))
        if pool := configuration.pool_of(listener):
            _print_pool(details, pool)
    for pool in configuration.pools:
        if not configuration.listeners_of(pool.id):
            _heading(f"pool {pool.name or pool.id}, which no listener uses", pool)
            _print_pool(details, pool)


def _heading(text: str, part: Common) -> None:
    click.echo(f"\n{text}{'' if part.enabled else ' (disabled)'}")


def _print_facts(facts: Iterator[tuple[str, str]]) -> None:
    for label, text in facts:
        if text:
            first = f"  {label:<13}"
            click.echo(textwrap.fill(text, WIDTH, initial_indent=first, subsequent_indent=" " * len(first)))


def _listener_facts(details: BalancerDetails, listener: ListenerRecord) -> Iterator[tuple[str, str]]:
    yield "certificates", ", ".join(written.rpartition("/")[2] for _, written in listener.certificates)
    yield "clients", ", ".join(listener.allowed_cidrs)
    yield "headers", ", ".join(listener.headers)
    yield "limit", count_text(listener.connections_max, "connection") if listener.connections_max > 0 else ""
    if (counters := details.counters[listener.id])["total_connections"]:
        received, sent = (decimal_size_text(counters[name]) for name in ("bytes_in", "bytes_out"))
        connections = count_text(counters["total_connections"], "connection")
        yield "traffic", f"{connections}, {counters['active_connections']} open; {received} in, {sent} out"


def _check_text(monitor: MonitorRecord | None) -> str:
    if monitor is None or not monitor.enabled:
        return "none"
    request = f" {monitor.method} {monitor.domain}{monitor.path} for {monitor.codes}" * monitor.kind.startswith("HTTP")
    return f"{monitor.kind.lower()}{request}, every {monitor.delay_s} s"


def _print_pool(details: BalancerDetails, pool: MemberPoolRecord) -> None:
    from scheduler.networks.balancers.configuration import member_text

    def weight(member: MemberRecord) -> str:
        return f"{member.weight}{' (backup)' * member.backup}"

    def state(member: MemberRecord) -> str:
        if reason := details.reasons.get(member.id):
            return f"down: {reason}"
        return _STATES.get(details.states[member.id].value, "unknown") if member.enabled else "disabled"

    facts = {
        "algorithm": _lower(pool.algorithm) if pool.enabled else "none: the pool is disabled",
        "persistence": f"{_lower(pool.persistence)} {pool.cookie}".strip(),
        "protocol": pool.protocol.lower() if pool.protocol.startswith("PROXY") else "",
        "check": _check_text(details.configuration.monitor_of(pool.id)),
    }
    _print_facts(iter(facts.items()))
    members = details.configuration.members_of(pool.id)
    rows = [(f"  {each.name or '-'}", member_text(each), weight(each), state(each)) for each in members]
    if rows:
        table(("  MEMBER", "ADDRESS", "WEIGHT", "STATE"), rows)
    else:
        click.echo("  no members")
