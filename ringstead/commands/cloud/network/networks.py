"""`ringstead network`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.network.node_ports import node_ports
from ringstead.commands.cloud.network.subnets import free_text, new_subnet, subnet_options
from ringstead.commands.cloud.network.trace import trace
from ringstead.commands.cloud.options import given, owner_option
from ringstead.commands.cloud.printing import ColumnsOf, short
from ringstead.commands.cloud.resources import Pairs, list_command, show_command
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.groups import Group
from ringstead.commands.output import print_table, wrapped
from ringstead.errors import UsageError
from scheduler.requests.networks import CreateNetwork, DeleteNetwork, ExtendNetwork, ListNetworks, ShowNetwork

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import NetworkJson

_wait_option = click.option("--wait/--no-wait", default=True, help="Wait until the task is done.  [wait]")


@click.group(cls=Group, commands=[trace, node_ports])
def network() -> None:
    """Networks that span pools."""


@network.command()
@click.argument("name")
@click.option("--overlay", is_flag=True, help="Tunnel it between libvirt hosts. The default if all hosts use libvirt.")
@click.option("--pool-network", metavar="NAME", help="Use this existing network or bridge of the hosts.  [else NAME]")
@click.option("--vlan", type=int, metavar="TAG", help="Create this VLAN in all pools instead.")
@click.option("--device", metavar="NAME", help="The hosts' interface for the VLAN.  [eth0]")
@click.option("--mtu", type=int, metavar="BYTES", help="The MTU on libvirt hosts.  [the largest that all support]")
@click.option("--subnet", "cidr", metavar="CIDR", help="Also create a subnet called NAME.")
@subnet_options
@click.option(
    "--protection",
    type=click.Choice(["anti-spoofing", "security-groups", "none"], case_sensitive=False),
    help="What the hosts enforce.  [security-groups if all hosts are libvirt hosts, else anti-spoofing]",
)
@click.option("--shared", is_flag=True, help="All projects may put servers on it.")
@click.option("--external", is_flag=True, help="Routers and floating addresses may use it.")
@owner_option
@_wait_option
@pass_session
def create(session: Session, name: str, project: str, cidr: str | None, protection: str | None, **wanted: Any) -> None:
    """Create a network."""
    from scheduler.networks.operations.subnets import NewNetwork
    from scheduler.records.network.networks import Protection

    if cidr is None and (wanted["gateway"] is not None or wanted["range"] or wanted["dns"]):
        raise UsageError("--gateway, --range and --dns describe a subnet: give --subnet too")
    if cidr is None and (wanted["dhcp"] is not None or wanted["routes"] or wanted["ipv6_mode"]):
        raise UsageError("--dhcp, --route and --ipv6-mode describe a subnet: give --subnet too")
    fields = {
        option: wanted[option] for option in ("pool_network", "vlan", "device", "shared", "external", "overlay", "mtu")
    }
    new = NewNetwork(**given(**fields, protection=protection and Protection(protection)))
    subnet = None if cidr is None else new_subnet(cidr, wanted)
    session.run(CreateNetwork(name, project, new, subnet, usual_on_libvirt=protection is None), "network")


@network.command()
@click.argument("name")
@owner_option
@_wait_option
@pass_session
def extend(session: Session, **which: Any) -> None:
    """Create a network's VLAN in pools that were added later."""
    session.run(ExtendNetwork(**which), "network")


def _scope(found: NetworkJson) -> str:
    words = []
    if found["shared"]:
        words.append("shared")
    if found["external"]:
        words.append("external")
    return ", ".join(words) or "private"


def _print_problems(found: list[NetworkJson]) -> None:
    for each in found:
        for problem in each.get("problems", ()):
            click.echo(wrapped(f"Problem with network {each['name']}: {problem}"))


_COLUMNS: ColumnsOf[NetworkJson] = {
    "ID": lambda each: short(each["id"]),
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "STATE": lambda each: each["state"],
    "SCOPE": _scope,
    "PROTECTION": lambda each: each["protection"],
    "SUBNETS": lambda each: ", ".join(block["cidr"] for block in each["subnets"]),
    "KIND": lambda each: each.get("kind", ""),
    "MTU": lambda each: each.get("mtu") or "",
}
list_ = list_command(
    network,
    ListNetworks,
    "List networks.",
    lambda answer: answer["networks"],
    _COLUMNS,
    optional=["MTU", "KIND", "PROTECTION", "SCOPE", "SUBNETS"],
    footer=_print_problems,
)


def _print_users(found: NetworkJson) -> None:
    """Print the table of a network's addresses that are in use, if there are any."""
    if found["users"]:
        click.echo()
        rows = [
            [each["address"], each["server"] or "(floating)", each["project"], each["mac"]] for each in found["users"]
        ]
        print_table(["ADDRESS", "SERVER", "PROJECT", "MAC"], rows, right=())


@show_command(network, ShowNetwork, lambda answer: answer["network"], footer=_print_users)
def show(found: NetworkJson) -> Pairs:
    """Show a network and the addresses in use. It also lists the hosts that cannot use the network."""
    service_addresses = []
    routes = []
    for subnet in found["subnets"]:
        if subnet.get("service_address"):
            service_addresses.append(subnet["service_address"])
        routes += subnet.get("routes", [])
    return [
        ("id", found["id"]),
        ("name", found["name"]),
        ("project", found["project"]),
        ("state", found["state"]),
        ("protection", found["protection"]),
        ("scope", _scope(found)),
        ("kind", f"overlay, VNI {found['vni']}" if found.get("vni") else found.get("kind", "")),
        ("MTU", str(found.get("mtu") or "")),
        ("in pools", found["pool_network"]),
        ("device", found["device"]),
        *(("subnet", f"{each['name']}: {each['cidr']}, {free_text(each)} free") for each in found["subnets"]),
        ("DHCP, DNS", ", ".join(service_addresses)),
        *(("route", f"{destination} via {hop}") for destination, hop in routes),
        *(("unavailable", each) for each in found["obstacles"]),
        *(("problem", each) for each in found.get("problems", ())),
    ]


@network.command()
@click.argument("name")
@owner_option
@_wait_option
@pass_session
def delete(session: Session, **which: Any) -> None:
    """Delete an unused network with its subnets. Its VLAN is deleted too, if Ringstead created it."""
    answer = session.send(DeleteNetwork(**which))
    answer["network"]["state"] = "deleted" if session.wait or answer["task"] is None else "deleting"
    session.finish(answer, "network", again=dict)
