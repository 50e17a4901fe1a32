"""How `ringstead load-balancer` shows load balancers to people."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.cloud.printing import ColumnsOf, show_pairs
from ringstead.commands.output import count_text, print_table
from ringstead.settings.sizes import decimal_size_text

if TYPE_CHECKING:
    from scheduler.answers.as_json.balancers import BalancerPartsJson, BalancerRecordJson, BalancerStateJson
    from scheduler.answers.networks import BalancerDetails
    from scheduler.records.network.balancers import (
        Common,
        ListenerRecord,
        MemberPoolRecord,
        MemberRecord,
        MonitorRecord,
    )

    class FlatBalancer(BalancerRecordJson, BalancerStateJson, BalancerPartsJson):
        """A load balancer as `--json` prints it: its record's fields, its state and its parts side by side."""


WIDTH: Final = 80
PORTS_LISTED_MAX: Final = 3
_STATES: Final = {"ONLINE": "up", "ERROR": "down", "NO_MONITOR": "not checked", "DRAINING": "draining"}


def _lower(word: str) -> str:
    """Return a word of the API as commands write it: `ROUND_ROBIN` is `round-robin`."""
    return word.lower().replace("_", "-")


def _state(provisioning: str, operating: str, *, problem: str = "") -> str:
    """Return a load balancer's state for people, from its two states in the API and its problem."""
    if problem:
        return f"{_unready_state(provisioning)} ({problem})"
    return {"ONLINE": "active", "OFFLINE": "disabled", "ERROR": "no member up"}.get(operating, operating.lower())


def _unready_state(provisioning: str) -> str:
    return "error" if provisioning == "ERROR" else "pending"


def _state_cell(found: FlatBalancer) -> str:
    """Return a load balancer's state without its problem."""
    if found["problem"]:
        return _unready_state(found["provisioning"])
    return _state(found["provisioning"], found["states"][found["id"]])


def summary(found: FlatBalancer) -> str:
    """Return one line with a load balancer's name, addresses and state."""
    addresses = " and ".join(filter(None, (found["address"], found["floating"])))
    state = _state(found["provisioning"], found["states"][found["id"]], problem=found["problem"])
    return f"load balancer {found['name']} at {addresses}: {state}"


def _ports(found: FlatBalancer) -> str:
    """Return the ports of a load balancer's listeners, or their count if there are many."""
    ports = []
    for listener in found["listeners"]:
        suffix = "/udp" if listener["protocol"] == "UDP" else ""
        ports.append(f"{listener['port']}{suffix}")
    return ",".join(ports) if len(ports) <= PORTS_LISTED_MAX else f"{len(ports)} ports"


def _members_up(found: FlatBalancer) -> str:
    """Return how many members are up, such as `2 of 3 up`, or only their count if none is checked."""
    states = [found["states"][each["id"]] for each in found["members"]]
    if "ONLINE" in states or "ERROR" in states:
        return f"{states.count('ONLINE')} of {len(states)} up"
    return str(len(states))


COLUMNS: Final[ColumnsOf[FlatBalancer]] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "ADDRESS": lambda each: each["floating"] or each["address"],
    "PORTS": _ports,
    "MEMBERS": _members_up,
    "STATE": _state_cell,
}


def print_one(details: BalancerDetails) -> None:
    """Print a load balancer's own properties, then each listener with its members."""
    record = details.record
    configuration = details.configuration
    show_pairs(
        [
            ("name", record.name),
            ("id", record.id),
            ("project", record.project),
            ("description", record.description),
            ("state", _state(details.provisioning.value, details.states[record.id].value, problem=details.problem)),
            ("address", f"{record.address} in subnet {details.subnet}"),
            ("floating", details.floating),
            ("filter", count_text(len(details.group_ids), "security group") if details.group_ids else ""),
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
    """Print the heading of a listener or pool, and say there if it is disabled."""
    click.echo(f"\n{text}{'' if part.enabled else ' (disabled)'}")


def _print_facts(facts: Iterator[tuple[str, str]]) -> None:
    """Print indented labels with their wrapped texts. Empty ones are left out."""
    for label, text in facts:
        if text:
            first = f"  {label:<13}"
            click.echo(textwrap.fill(text, WIDTH, initial_indent=first, subsequent_indent=" " * len(first)))


def _listener_facts(details: BalancerDetails, listener: ListenerRecord) -> Iterator[tuple[str, str]]:
    yield "certificates", ", ".join(written.rpartition("/")[2] for _, written in listener.certificates)
    yield "clients", ", ".join(listener.allowed_cidrs)
    yield "headers", ", ".join(listener.headers)
    yield "limit", count_text(listener.connections_max, "connection") if listener.connections_max > 0 else ""
    counters = details.counters[listener.id]
    if counters["total_connections"]:
        received = decimal_size_text(counters["bytes_in"])
        sent = decimal_size_text(counters["bytes_out"])
        connections = count_text(counters["total_connections"], "connection")
        yield "traffic", f"{connections}, {counters['active_connections']} open; {received} in, {sent} out"


def _check_text(monitor: MonitorRecord | None) -> str:
    """Return a health check in words, or `none`."""
    if monitor is None or not monitor.enabled:
        return "none"
    text = monitor.kind.lower()
    if monitor.kind.startswith("HTTP"):
        text += f" {monitor.method} {monitor.domain}{monitor.path} for {monitor.codes}"
    return f"{text}, every {monitor.delay_s} s"


def _print_pool(details: BalancerDetails, pool: MemberPoolRecord) -> None:
    """Print a member pool's settings, and the table of its members."""
    from scheduler.networks.balancers.configuration import member_text

    def weight(member: MemberRecord) -> str:
        return f"{member.weight} (backup)" if member.backup else str(member.weight)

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
        print_table(("  MEMBER", "ADDRESS", "WEIGHT", "STATE"), rows, right=())
    else:
        click.echo("  no members")
