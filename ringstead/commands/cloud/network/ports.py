"""`ringstead port`."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.database_parts import note_parts
from ringstead.commands.cloud.options import filled, given, project_option
from ringstead.commands.cloud.printing import ColumnsOf, short, show_list, show_pairs
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.groups import Group
from ringstead.errors import UsageError
from ringstead_common import messages
from scheduler.requests.ports import ListPorts, UpdatePort

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import PortRecordJson

    class FlatPort(PortRecordJson):
        """A port as `--json` prints it."""

        network: str
        owner: str
        addresses: list[str]
        protection: str


def _fetch_ports(controller: Controller, project: str | None) -> list[FlatPort]:
    """Return the ports of a project, or of all projects."""
    ports = controller.send(ListPorts(**filled(project=project)))["answer"]
    return [
        {
            **each["record"],
            "network": each["network"]["name"],
            "owner": each["owner"],
            "addresses": [address["address"] for address in each["addresses"]],
            "protection": each["protection"],
        }
        for each in ports
    ]


@click.group(cls=Group)
def port() -> None:
    """Network ports, their filters and allowed addresses."""


@port.command(name="list")
@click.option("--server", metavar="NAME", help="Only this server's.")
@project_option
@pass_session
def list_(session: Session, server: str | None, project: str | None) -> None:
    """List ports."""
    found = [each for each in _fetch_ports(session, project) if server in (None, each["owner"], each["server_id"])]
    columns: ColumnsOf[FlatPort] = {
        "ID": lambda each: short(each["id"]),
        "PROJECT": lambda each: each["project"],
        "SERVER": lambda each: each["owner"],
        "NETWORK": lambda each: each["network"],
        "ADDRESSES": lambda each: ", ".join(each["addresses"]),
        "PROTECTION": lambda each: each["protection"],
    }
    show_list(
        found,
        columns,
        as_json=session.as_json,
    )
    note_parts(session, found)


@port.command()
@click.argument("name", metavar="PORT")
@project_option
@pass_session
def show(session: Session, name: str, project: str | None) -> None:
    """Show a port, by its name or the id that `list` prints."""
    known = _fetch_ports(session, project)
    found = [each for each in known if name and name in (each["name"], each["id"], short(each["id"]))]
    if len(found) != 1:
        raise UsageError(
            f"{len(found) or 'no'} ports are called {messages.short(name)!r}; `ringstead port list` shows their ids"
        )
    [one] = found
    if session.as_json:
        click.echo(json.dumps(one))
        return
    note_parts(session, found)
    allowed = [block if mac == one["mac"] else f"{block}={mac}" for mac, block in one["address_pairs"]]
    show_pairs(
        [
            ("id", one["id"]),
            ("name", one["name"]),
            ("project", one["project"]),
            ("network", one["network"]),
            ("mac", one["mac"]),
            ("protection", one["protection"]),
            ("server", one["owner"]),
            ("addresses", ", ".join(one["addresses"])),
            *(("may also use", each) for each in allowed),
            ("security groups", ", ".join(map(short, one["group_ids"]))),
            ("QoS policy", short(one["qos_policy_id"])),
        ]
    )


def _replacement(values: tuple[str, ...], none: bool, option: str) -> tuple[str, ...] | None:
    """Return the new list that `--OPTION` or `--no-OPTION` gives, or None if neither was given."""
    if values and none:
        raise UsageError(f"give --{option} or --no-{option}, not both")
    return values if values or none else None


@port.command(name="set")
@click.argument("name", metavar="PORT")
@click.option(
    "--allowed-address",
    multiple=True,
    metavar="CIDR[=MAC]",
    help="It may also send from these addresses. Replaces the list; may be repeated.",
)
@click.option("--no-allowed-address", is_flag=True, help="It sends only from its own addresses.")
@click.option("--security-group", multiple=True, metavar="NAME", help="Replaces its groups; may be repeated.")
@click.option("--no-security-group", is_flag=True, help="Take it out of all groups.")
@click.option(
    "--port-security/--no-port-security",
    default=None,
    help="Without port security, the port has no filter and no groups.",
)
@owner_command
def set_(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Change a port's protection. PORT is its name or the id that `list` prints."""
    from scheduler.networks.operations.port_security import WantedPair

    addresses = _replacement(wanted["allowed_address"], wanted["no_allowed_address"], "allowed-address")
    pairs = []
    for each in addresses or ():
        block, _, mac = each.partition("=")
        pairs.append(WantedPair(block, mac))
    changes = given(
        address_pairs=None if addresses is None else tuple(pairs),
        security_groups=_replacement(wanted["security_group"], wanted["no_security_group"], "security-group"),
        protected=wanted["port_security"],
    )
    if not changes:
        raise UsageError("name what to change; `ringstead port set --help` lists the options")
    changed = session.send(UpdatePort(name, project, **changes))["answer"]
    session.say({"port": changed}, f"port {name} is changed")
