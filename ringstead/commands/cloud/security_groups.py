"""`ringstead security-group`."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import click

from ringstead.commands.cloud.client import (
    Controller,
    cloud_command,
    filled,
    given,
    owner_option,
    project_option,
    say,
    short,
    show_list,
    show_pairs,
)
from ringstead.commands.groups import Group


def _ports(context: click.Context, parameter: click.Parameter, value: str | None) -> tuple[int, int] | None:
    if value is None:
        return None
    match = re.fullmatch(r"([0-9]{1,5})(?:[-:]([0-9]{1,5}))?", value.strip())
    if match is None:
        raise click.BadParameter("write one port, 22, or a range, 8000-8010")
    return int(match[1]), int(match[2] or match[1])


def _not_empty(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """An unset shell variable must not open a port to everybody."""
    if value == "":
        raise click.BadParameter("it is empty; leave the option out to allow every address")
    return value


def _protocol(context: click.Context, parameter: click.Parameter, value: str) -> str:
    from scheduler.errors import RequestError
    from scheduler.networks.rules import parse_protocol

    try:
        parse_protocol(value.lower())
    except RequestError as error:
        raise click.BadParameter(str(error)) from None
    return value.lower()


def _rule_text(rule: dict[str, Any]) -> str:
    from scheduler.networks.rules import traffic_text
    from scheduler.records.networks import RuleRecord

    record = RuleRecord(**{key: value for key, value in rule.items() if key in RuleRecord.__dataclass_fields__})
    remote = rule["remote_cidr"] or f"group {rule['remote_group']}"
    # A rule without ports from a cluster that had only XCP-ng pools, which apply it in both directions.
    if not (record.port_min or record.any_network or rule.get("stateful")):
        return f"{traffic_text(record)} from and to {remote}"
    return f"{rule['direction']} {traffic_text(record)} {'from' if rule['direction'] == 'ingress' else 'to'} {remote}"


@click.group(name="security-group", cls=Group)
def security_group() -> None:
    """Packet filters that hosts enforce."""


@security_group.command()
@click.argument("name")
@owner_option
@cloud_command
def create(data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Create a security group."""
    from scheduler.requests.security_groups import CreateSecurityGroup, ShowSecurityGroup

    controller = Controller(data, config)
    answer = controller.send(CreateSecurityGroup(**wanted))
    has_rules = controller.send(ShowSecurityGroup(**wanted))["security_group"]["rules"]
    allows = "all outgoing connections" if has_rules else "nothing yet"
    say(answer, f"security group {wanted['name']} is created; it allows {allows}", as_json=as_json)


@security_group.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List security groups."""

    show_list(
        Controller(data, config).send_fields("ListSecurityGroups", **filled(project=project))["security_groups"],
        {
            "ID": lambda each: short(each["id"]),
            "NAME": "name",
            "PROJECT": "project",
            "RULES": lambda each: len(each["rules"]),
            "SERVERS": lambda each: ", ".join(each["servers"]),
        },
        right=["RULES"],
        as_json=as_json,
    )


@security_group.command()
@click.argument("name")
@project_option
@cloud_command
def show(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Show a security group with its rules."""

    found = Controller(data, config).send_fields("ShowSecurityGroup", **given(**which))["security_group"]
    if as_json:
        click.echo(json.dumps(found))
        return
    rules = [(f"rule {short(each['id'])}", _rule_text(each)) for each in found["rules"]]
    show_pairs(
        [*((key, found[key]) for key in ("id", "name", "project")), ("servers", ", ".join(found["servers"])), *rules]
    )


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
@owner_option
@cloud_command
def allow(name: str, project: str, egress: bool, data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Add a rule. PROTOCOL is any, a name such as tcp, or a number. PORTS is 22 or 8000-8010; without it, all."""
    from scheduler.networks.rules import NewRule
    from scheduler.records.networks import Direction
    from scheduler.requests.security_groups import AddRule

    rule = NewRule(Direction.EGRESS if egress else Direction.INGRESS, **given(**wanted))
    answer = Controller(data, config).send(AddRule(name, project, rule))
    say(answer, f"rule {short(answer['rule']['id'])}: {_rule_text(answer['rule'])}", as_json=as_json)
    if egress and rule.ports and not answer["rule"].get("stateful"):
        click.echo(
            "note: XCP-ng's filter is stateless, so there those addresses can reach every port of the server by sending"
            " from this port; keep --remote narrow",
            err=True,
        )


@security_group.command()
@click.argument("name")
@click.argument("rule")
@owner_option
@cloud_command
def revoke(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Remove a rule, by the id that `show` prints."""
    from scheduler.requests.security_groups import RemoveRule

    answer = Controller(data, config).send(RemoveRule(**which))
    say(answer, f"revoked: {_rule_text(answer['rule'])}", as_json=as_json)


@security_group.command()
@click.argument("name")
@click.argument("server")
@owner_option
@cloud_command
def attach(name: str, server: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Put a server into a security group."""
    from scheduler.requests.security_groups import ChangeServerGroups

    answer = Controller(data, config).send(ChangeServerGroups(server, project, add=(name,)))
    say(answer, f"server {server} is in security group {name}", as_json=as_json)


@security_group.command()
@click.argument("name")
@click.argument("server")
@owner_option
@cloud_command
def detach(name: str, server: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Take a server out of a security group."""
    from scheduler.requests.security_groups import ChangeServerGroups

    answer = Controller(data, config).send(ChangeServerGroups(server, project, remove=(name,)))
    say(answer, f"server {server} has left security group {name}", as_json=as_json)


@security_group.command()
@click.argument("name")
@owner_option
@cloud_command
def delete(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Delete an unused security group."""
    from scheduler.requests.security_groups import DeleteSecurityGroup

    answer = Controller(data, config).send(DeleteSecurityGroup(**which))
    say(answer, f"security group {which['name']} is deleted", as_json=as_json)
