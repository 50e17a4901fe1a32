"""`ringstead floating-ip`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.network.routers import routing_state_text
from ringstead.commands.cloud.options import given, project_option
from ringstead.commands.cloud.printing import ColumnsOf, show_pairs
from ringstead.commands.cloud.resources import list_command
from ringstead.commands.cloud.session import Session, owner_command, pass_session
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
from ringstead_common.messages import short
from scheduler.requests.routers import (
    AddPortForwarding,
    AttachFloatingIp,
    CreateFloatingIp,
    DeleteFloatingIp,
    DetachFloatingIp,
    ListFloatingIps,
    RemovePortForwarding,
    UpdateFloatingIp,
)

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import FloatingIpJson, ForwardingJson


def _range_text(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def _port_range(_context: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[int, int] | None:
    """Parse `22` or `8000-8010` into the first and last port."""
    if text is None:
        return None
    if not (found := re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)):
        raise click.BadParameter("write a port like 22, or a range like 8000-8010")
    return int(found[1]), int(found[2] or found[1])


@click.group(name="floating-ip", cls=Group)
def floating_ip() -> None:
    """External addresses that routers forward to servers."""


@floating_ip.command(name="create")
@click.argument("network")
@click.option("--address", metavar="ADDRESS", help="The address to reserve.  [any]")
@owner_command
def floating_create(session: Session, network: str, address: str | None, project: str) -> None:
    """Reserve an address of an external network, and print it."""
    answer = session.send(CreateFloatingIp(address or "", project, network))
    session.say(answer, answer["floating_ip"]["name"])


def _servers_text(address: FloatingIpJson) -> str:
    """Return the server that has a floating address, or else those to which its ports are forwarded."""
    forwarded_to = {each["server"] for each in address.get("forwardings", ())}
    return address["server"] or ", ".join(sorted(forwarded_to))


_COLUMNS: ColumnsOf[FloatingIpJson] = {
    "ADDRESS": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "NETWORK": lambda each: each["network"],
    "SERVER": _servers_text,
    "FIXED": lambda each: each["fixed_address"],
    "ROUTER": lambda each: each["router"],
    "STATE": lambda each: each["state"],
}
floating_list = list_command(
    floating_ip,
    ListFloatingIps,
    "List floating addresses.",
    lambda answer: answer["floating_ips"],
    _COLUMNS,
)


def _find_floating(controller: Controller, address: str, project: str | None) -> FloatingIpJson:
    """Fetch a floating address by the address or its id. Raises RingsteadError."""
    for each in controller.send(ListFloatingIps(project or ""))["floating_ips"]:
        if address in (each["name"], each["id"]):
            return each
    raise RingsteadError(f"there is no floating address {short(address)!r}; `ringstead floating-ip list` shows them")


def _forwarding_text(details: ForwardingJson) -> str:
    """Return a forwarding in words, such as `tcp 2222 to 10.0.0.5:22 (web)`."""
    record = details["record"]
    external = _range_text(record["external_min"], record["external_max"])
    internal = _range_text(record["internal_min"], record["internal_max"])
    return f"{record['protocol']} {external} to {details['fixed_address']}:{internal} ({details['server']})"


@floating_ip.command(name="show")
@click.argument("address")
@project_option
@pass_session
def floating_show(session: Session, address: str, project: str | None) -> None:
    """Show where an address and its forwarded ports lead."""
    found = _find_floating(session, address, project)
    if session.as_json:
        session.say({"floating_ip": found}, "")
        return
    show_pairs(
        [
            ("address", found["name"]),
            ("id", found["id"]),
            ("project", found["project"]),
            ("description", found["description"]),
            ("network", found["network"]),
            ("router", found["router"]),
            ("state", routing_state_text(found)),
            ("leads to", found["server"] and f"{found['fixed_address']} ({found['server']})"),
            *(("forwards", _forwarding_text(each)) for each in found.get("forwardings", ())),
        ]
    )


@floating_ip.command()
@click.argument("address")
@click.argument("protocol", type=click.Choice(["tcp", "udp"]))
@click.argument("external", metavar="PORTS", callback=_port_range)
@click.argument("server", required=False)
@click.option("--port", metavar="PORT", help="To this network port, instead of a server.")
@click.option(
    "--to",
    "internal",
    metavar="PORTS",
    callback=_port_range,
    help="The server's port, or a range of equal length.  [the same]",
)
@click.option("--fixed-address", metavar="ADDRESS", help="To this address of the server.  [the first behind a router]")
@owner_command
def forward(session: Session, address: str, project: str, **wanted: Any) -> None:
    """Forward ports of an address to a server. PORTS is one port, or a range like 8000-8010."""
    from scheduler.networks.operations.port_forwarding import Forwarding

    made = session.send(AddPortForwarding(address, project, Forwarding(**given(**wanted))))["answer"]
    found = _find_floating(session, address.strip(), project)
    text = "".join(_forwarding_text(each) for each in found["forwardings"] if each["record"]["id"] == made)
    session.say({"floating_ip": found, "forwarding": made}, f"{found['name']} forwards {text}")


@floating_ip.command()
@click.argument("address")
@click.argument("protocol", type=click.Choice(["tcp", "udp"]))
@click.argument("ports", callback=_port_range)
@owner_command
def unforward(session: Session, address: str, protocol: str, ports: tuple[int, int], project: str) -> None:
    """Stop forwarding a port or a range. Its connections end."""
    named = f"{protocol} {_range_text(*ports)}"
    found = _find_floating(session, address, project)
    for forwarding in found.get("forwardings", ()):
        record = forwarding["record"]
        if (record["protocol"], record["external_min"], record["external_max"]) == (protocol, *ports):
            session.send(RemovePortForwarding(found["id"], project, record["id"]))
            session.say({"forwarding": record}, f"{address} no longer forwards {named}")
            return
    raise RingsteadError(f"{address} has no forwarding of {named}; `ringstead floating-ip show` lists them")


@floating_ip.command()
@click.argument("address")
@click.argument("server", required=False)
@click.option("--port", metavar="PORT", help="To this network port, instead of a server.")
@click.option("--fixed-address", metavar="ADDRESS", help="To this address of the server.  [the first behind a router]")
@owner_command
def attach(session: Session, address: str, server: str | None, port: str | None, **wanted: Any) -> None:
    """Forward an address to a server. This takes it from the server that has it."""
    if (server is None) == (not port):
        raise UsageError("name a server, or a port with --port")
    request = UpdateFloatingIp if port else AttachFloatingIp
    answer = session.send(request(address, **given(server=server, port=port or None, **wanted)))
    text = f"{address} is attached to {server or port}; `ringstead floating-ip list` shows when it is active"
    session.say(answer, text)


@floating_ip.command()
@click.argument("address")
@owner_command
def detach(session: Session, address: str, project: str) -> None:
    """Stop forwarding an address or its ports. The project keeps it."""
    session.say(session.send(DetachFloatingIp(address, project)), f"{address} is detached")


@floating_ip.command(name="delete")
@click.argument("address")
@owner_command
def floating_delete(session: Session, address: str, project: str) -> None:
    """Release an address."""
    session.say(session.send(DeleteFloatingIp(address, project)), f"{address} is released")
