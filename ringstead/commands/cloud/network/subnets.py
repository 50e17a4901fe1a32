"""`ringstead subnet`, and the options that describe a subnet."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.options import combined
from ringstead.commands.cloud.printing import ColumnsOf
from ringstead.commands.cloud.resources import delete_command, list_command, no_footer
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.groups import Group
from ringstead.errors import UsageError
from scheduler.requests.networks import CreateSubnet, DeleteSubnet, ListSubnets, UpdateSubnet

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import SubnetJson
    from scheduler.networks.operations.subnets import NewSubnet


def _range(context: click.Context, parameter: click.Parameter, value: str | None) -> list[str] | None:
    """Parse `FIRST-LAST` into its two addresses."""
    if value is None:
        return None
    ends = [each.strip() for each in value.split("-")]
    if len(ends) != 2 or not all(ends):
        raise click.BadParameter("write it like 10.0.0.100-10.0.0.200")
    return ends


def _gateway(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """Turn `none` into the empty address, which means no gateway."""
    return "" if value is not None and value.lower() == "none" else value


def _routes(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    """Parse each `CIDR=NEXT_HOP` into a pair."""
    if any(value.count("=") != 1 for value in values):
        raise click.BadParameter("write it like 192.168.0.0/16=10.0.0.9")
    return tuple((value.partition("=")[0], value.partition("=")[2]) for value in values)


def free_text(block: SubnetJson) -> str:
    """Return a subnet's count of free addresses. For IPv6 it has 20 digits or more, so it is rounded to a power of two."""
    count = block["free_count"]
    return f"{count:,}" if count < 1 << 32 else f"2^{round(math.log2(count))}"


_dns_option = click.option("--dns", multiple=True, metavar="ADDRESS", help="DNS server; may be repeated.")
_route_option = click.option(
    "--route",
    "routes",
    multiple=True,
    callback=_routes,
    metavar="CIDR=NEXT_HOP",
    help="A static route for guests; may be repeated.",
)
subnet_options = combined(
    click.option(
        "--gateway",
        callback=_gateway,
        metavar="ADDRESS",
        help="The gateway's address, or `none`.  [the first address]",
    ),
    click.option("--range", callback=_range, metavar="FIRST-LAST", help="Allocate only these addresses.  [all]"),
    _dns_option,
    _route_option,
    click.option("--dhcp/--no-dhcp", default=None, help="Serve DHCP, DNS and metadata.  [on overlays]"),
    click.option(
        "--ipv6-mode",
        type=click.Choice(["dhcpv6-stateful", "dhcpv6-stateless", "slaac"]),
        metavar="MODE",
        help="dhcpv6-stateful, dhcpv6-stateless or slaac.  [dhcpv6-stateful]",
    ),
)


def new_subnet(cidr: str, options: Mapping[str, Any]) -> NewSubnet:
    """Return the subnet that a CIDR and the values of `subnet_options` describe."""
    from scheduler.networks.operations.subnets import NewSubnet

    start, end = options["range"] or ("", "")
    dhcp = options["dhcp"]
    mode = options["ipv6_mode"] or ""
    return NewSubnet(
        cidr,
        options["gateway"],
        start,
        end,
        options["dns"],
        dhcp,
        dhcp_required=bool(dhcp),
        routes=options["routes"],
        ipv6_address_mode=mode,
        ipv6_ra_mode=mode,
    )


@click.group(cls=Group)
def subnet() -> None:
    """Blocks of addresses on networks."""


@subnet.command(name="create")
@click.argument("name")
@click.argument("cidr")
@click.option("--network", required=True, metavar="NAME", help="The network that it is on.")
@subnet_options
@owner_command
def subnet_create(session: Session, name: str, project: str, network: str, cidr: str, **wanted: Any) -> None:
    """Create an IPv4 or IPv6 subnet, such as 10.0.0.0/24."""
    answer = session.send(CreateSubnet(name, project, network, new_subnet(cidr, wanted)))
    made = answer["subnet"]
    session.say(answer, f"subnet {made['name']}: {made['cidr']}, {free_text(made)} free")


@subnet.command(name="set")
@click.argument("name")
@click.option("--dhcp/--no-dhcp", default=None, help="Serve DHCP, DNS and metadata.")
@_dns_option
@click.option("--no-dns", is_flag=True, help="Remove its DNS servers.")
@_route_option
@click.option("--no-routes", is_flag=True, help="Remove its routes.")
@owner_command
def subnet_set(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Switch DHCP on or off, or replace a subnet's DNS servers or routes."""
    from scheduler.networks.operations.subnets import SubnetChange

    if any(wanted[key] and wanted[f"no_{key}"] for key in ("dns", "routes")):
        raise UsageError("--no-dns cannot be combined with --dns, nor --no-routes with --route")
    dns = () if wanted["no_dns"] else (wanted["dns"] or None)
    routes = () if wanted["no_routes"] else (wanted["routes"] or None)
    change = SubnetChange(dns=dns, dhcp_asked=wanted["dhcp"], dhcp_required=bool(wanted["dhcp"]), routes=routes)
    if change == SubnetChange():
        raise UsageError("say what to change: --dhcp, --no-dhcp, --dns, --no-dns, --route or --no-routes")
    answer = session.send(UpdateSubnet(name, project, change=change))
    session.say(answer, f"subnet {name} is changed")


_COLUMNS: ColumnsOf[SubnetJson] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "NETWORK": lambda each: each["network"],
    "CIDR": lambda each: each["cidr"],
    "GATEWAY": lambda each: each["gateway"],
    "DHCP": lambda each: each.get("service_address", ""),
    "DNS": lambda each: ", ".join(each["dns"]),
    "USED": lambda each: each["used_count"],
    "FREE": lambda each: free_text(each).replace(",", ""),
}
subnet_list = list_command(
    subnet,
    ListSubnets,
    "List subnets.",
    lambda answer: answer["subnets"],
    _COLUMNS,
    right=["USED", "FREE"],
    optional=["DHCP", "DNS", "GATEWAY", "USED", "FREE", "NETWORK"],
    footer=no_footer,
)


subnet_delete = delete_command(subnet, DeleteSubnet, "Delete an unused subnet.")
