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
    given,
    owner_option,
    project_option,
    say,
    short,
    show_list,
    show_pairs,
)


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


def _rule_text(rule: dict[str, Any]) -> str:
    remote = rule["remote_cidr"] or f"group {rule['remote_group']}"
    if not rule["port_min"]:
        return f"{rule['protocol']} from and to {remote}"
    ports = rule["port_min"] if rule["port_min"] == rule["port_max"] else f"{rule['port_min']}-{rule['port_max']}"
    return (
        f"{rule['direction']} {rule['protocol']} {ports} {'from' if rule['direction'] == 'ingress' else 'to'} {remote}"
    )


@click.group(name="security-group")
def security_group() -> None:
    """Packet filters that XCP-ng hosts enforce."""


@security_group.command()
@click.argument("name")
@owner_option
@cloud_command
def create(data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Create a security group."""
    from scheduler.service.security_groups import CreateSecurityGroup

    answer = Controller(data, config).send(CreateSecurityGroup(**wanted))
    say(answer, f"security group {wanted['name']} is created; it allows nothing yet", as_json=as_json)


@security_group.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List security groups."""
    from scheduler.service.security_groups import ListSecurityGroups

    show_list(
        Controller(data, config).send(ListSecurityGroups(**given(project=project)))["security_groups"],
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
    from scheduler.service.security_groups import ShowSecurityGroup

    found = Controller(data, config).send(ShowSecurityGroup(**given(**which)))["security_group"]
    if as_json:
        click.echo(json.dumps(found))
        return
    rules = [(f"rule {short(each['id'])}", _rule_text(each)) for each in found["rules"]]
    show_pairs(
        [*((key, found[key]) for key in ("id", "name", "project")), ("servers", ", ".join(found["servers"])), *rules]
    )


@security_group.command()
@click.argument("name")
@click.argument("protocol", type=click.Choice(["tcp", "udp", "icmp", "any"], case_sensitive=False))
@click.argument("ports", required=False, callback=_ports)
@click.option(
    "--remote", "remote_cidr", callback=_not_empty, metavar="CIDR", help="Only these remote addresses.  [all]"
)
@click.option(
    "--remote-group", callback=_not_empty, metavar="NAME", help="Only this group's servers on the same network."
)
@click.option("--egress", is_flag=True, help="For connections that the server opens; PORTS are the remote end's.")
@owner_option
@cloud_command
def allow(name: str, project: str, egress: bool, data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Add a rule. PORTS is 22 or 8000-8010; icmp and any have none and apply in both directions."""
    from scheduler.lifecycle.networking.security_groups import NewRule
    from scheduler.records.networks import Direction
    from scheduler.service.security_groups import AddRule

    rule = NewRule(Direction.EGRESS if egress else Direction.INGRESS, **given(**wanted))
    answer = Controller(data, config).send(AddRule(name, project, rule))
    say(answer, f"rule {short(answer['rule']['id'])}: {_rule_text(answer['rule'])}", as_json=as_json)
    if egress:
        click.echo(
            "note: the filter is stateless, so those addresses can reach every port of the server by sending from this port;"
            " keep --remote narrow",
            err=True,
        )


@security_group.command()
@click.argument("name")
@click.argument("rule")
@owner_option
@cloud_command
def revoke(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Remove a rule, by the id that `show` prints."""
    from scheduler.service.security_groups import RemoveRule

    answer = Controller(data, config).send(RemoveRule(**which))
    say(answer, f"revoked: {_rule_text(answer['rule'])}", as_json=as_json)


@security_group.command()
@click.argument("name")
@click.argument("server")
@owner_option
@cloud_command
def attach(name: str, server: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Put a server into a security group."""
    from scheduler.service.security_groups import ChangeServerGroups

    answer = Controller(data, config).send(ChangeServerGroups(server, project, add=(name,)))
    say(answer, f"server {server} is in security group {name}", as_json=as_json)


@security_group.command()
@click.argument("name")
@click.argument("server")
@owner_option
@cloud_command
def detach(name: str, server: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Take a server out of a security group."""
    from scheduler.service.security_groups import ChangeServerGroups

    answer = Controller(data, config).send(ChangeServerGroups(server, project, remove=(name,)))
    say(answer, f"server {server} has left security group {name}", as_json=as_json)


@security_group.command()
@click.argument("name")
@owner_option
@cloud_command
def delete(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Delete an unused security group."""
    from scheduler.service.security_groups import DeleteSecurityGroup

    answer = Controller(data, config).send(DeleteSecurityGroup(**which))
    say(answer, f"security group {which['name']} is deleted", as_json=as_json)
