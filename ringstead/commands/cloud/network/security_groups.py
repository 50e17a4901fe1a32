"""`ringstead security-group`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.options import given
from ringstead.commands.cloud.printing import ColumnsOf, short
from ringstead.commands.cloud.resources import Pairs, delete_command, list_command, show_command
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.groups import Group
from scheduler.errors import RequestError
from scheduler.requests.security_groups import (
    AddRule,
    ChangeServerGroups,
    CreateSecurityGroup,
    DeleteSecurityGroup,
    ListSecurityGroups,
    RemoveRule,
    ShowSecurityGroup,
)

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import RuleJson, SecurityGroupJson


def _ports(context: click.Context, parameter: click.Parameter, value: str | None) -> tuple[int, int] | None:
    """Parse `22` or `8000-8010` into the first and last port."""
    if value is None:
        return None
    match = re.fullmatch(r"([0-9]{1,5})(?:[-:]([0-9]{1,5}))?", value.strip())
    if match is None:
        raise click.BadParameter("write one port, 22, or a range, 8000-8010")
    return int(match[1]), int(match[2] or match[1])


def _not_empty(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """Refuse an empty option: an unset shell variable must not open a port to everybody."""
    if value == "":
        raise click.BadParameter("it is empty; leave the option out to allow every address")
    return value


def _protocol(context: click.Context, parameter: click.Parameter, value: str) -> str:
    """Check a protocol's name or number, and return it in lower case."""
    from scheduler.networks.rules import parse_protocol

    try:
        parse_protocol(value.lower())
    except RequestError as error:
        raise click.BadParameter(str(error)) from None
    return value.lower()


def _rule_text(rule: RuleJson) -> str:
    """Return a rule in words, such as `ingress tcp 22 from 10.0.0.0/8`."""
    from scheduler.networks.rules import traffic_text
    from scheduler.records.network.networks import RuleRecord

    fields: dict[str, Any] = {key: value for key, value in rule.items() if key in RuleRecord.__dataclass_fields__}
    traffic = traffic_text(RuleRecord(**fields))
    remote = rule["remote_cidr"] or f"group {rule['remote_group']}"
    # A rule without ports from a cluster that had only XCP-ng pools, which apply it in both directions.
    if not (rule["port_min"] or rule.get("any_network") or rule.get("stateful")):
        return f"{traffic} from and to {remote}"
    preposition = "from" if rule["direction"] == "ingress" else "to"
    return f"{rule['direction']} {traffic} {preposition} {remote}"


@click.group(name="security-group", cls=Group)
def security_group() -> None:
    """Packet filters that hosts enforce."""


@security_group.command()
@click.argument("name")
@owner_command
def create(session: Session, **wanted: Any) -> None:
    """Create a security group."""
    answer = session.send(CreateSecurityGroup(**wanted))
    has_rules = session.send(ShowSecurityGroup(**wanted))["security_group"]["rules"]
    allows = "all outgoing connections" if has_rules else "nothing yet"
    session.say(answer, f"security group {wanted['name']} is created; it allows {allows}")


_COLUMNS: ColumnsOf[SecurityGroupJson] = {
    "ID": lambda each: short(each["id"]),
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "RULES": lambda each: len(each["rules"]),
    "SERVERS": lambda each: ", ".join(each["servers"]),
}
list_ = list_command(
    security_group,
    ListSecurityGroups,
    "List security groups.",
    lambda answer: answer["security_groups"],
    _COLUMNS,
    right=["RULES"],
)


@show_command(security_group, ShowSecurityGroup, lambda answer: answer["security_group"])
def show(found: SecurityGroupJson) -> Pairs:
    """Show a security group with its rules."""
    rules = [(f"rule {short(each['id'])}", _rule_text(each)) for each in found["rules"]]
    return [
        ("id", found["id"]),
        ("name", found["name"]),
        ("project", found["project"]),
        ("servers", ", ".join(found["servers"])),
        *rules,
    ]


@security_group.command()
@click.argument("name")
@click.argument("protocol", callback=_protocol)
@click.argument("ports", required=False, callback=_ports)
@click.option(
    "--remote", "remote_cidr", callback=_not_empty, metavar="CIDR", help="Only these remote addresses.  [all]"
)
@click.option("--remote-group", callback=_not_empty, metavar="NAME", help="Only this group's servers.")
@click.option("--ipv6", "ip_version", flag_value=6, default=None, type=int, help="For IPv6.  [as --remote, else IPv4]")
@click.option("--icmp-type", type=click.IntRange(0, 255), metavar="NUMBER", help="Only this ICMP type.  [all]")
@click.option("--icmp-code", type=click.IntRange(0, 255), metavar="NUMBER", help="Only this code of the type.  [all]")
@click.option("--egress", is_flag=True, help="For connections that the server opens; PORTS are the remote end's.")
@owner_command
def allow(session: Session, name: str, project: str, egress: bool, **wanted: Any) -> None:
    """Add a rule. PROTOCOL is any, a name such as tcp, or a number. PORTS is 22 or 8000-8010; without it, all."""
    from scheduler.networks.rules import NewRule
    from scheduler.records.network.networks import Direction

    rule = NewRule(Direction.EGRESS if egress else Direction.INGRESS, **given(**wanted))
    answer = session.send(AddRule(name, project, rule))
    session.say(answer, f"rule {short(answer['rule']['id'])}: {_rule_text(answer['rule'])}")
    if egress and rule.ports and not answer["rule"].get("stateful"):
        click.echo(
            "note: XCP-ng's filter is stateless, so there those addresses can reach every port of the server by sending"
            " from this port; keep --remote narrow",
            err=True,
        )


@security_group.command()
@click.argument("name")
@click.argument("rule")
@owner_command
def revoke(session: Session, **which: Any) -> None:
    """Remove a rule, by the id that `show` prints."""
    answer = session.send(RemoveRule(**which))
    session.say(answer, f"revoked: {_rule_text(answer['rule'])}")


@security_group.command()
@click.argument("name")
@click.argument("server")
@owner_command
def attach(session: Session, name: str, server: str, project: str) -> None:
    """Put a server into a security group."""
    answer = session.send(ChangeServerGroups(server, project, add=(name,)))
    session.say(answer, f"server {server} is in security group {name}")


@security_group.command()
@click.argument("name")
@click.argument("server")
@owner_command
def detach(session: Session, name: str, server: str, project: str) -> None:
    """Take a server out of a security group."""
    answer = session.send(ChangeServerGroups(server, project, remove=(name,)))
    session.say(answer, f"server {server} has left security group {name}")


delete = delete_command(security_group, DeleteSecurityGroup, "Delete an unused security group.")
