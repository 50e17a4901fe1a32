"""`ringstead network` and `ringstead subnet`."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.client import (
    Controller,
    cloud_command,
    filled,
    finish,
    given,
    owner_option,
    project_option,
    say,
    short,
    show_pairs,
    table,
)
from ringstead.commands.cloud.narrow_table import narrow_table, wrapped
from ringstead.commands.cloud.node_ports import node_ports
from ringstead.commands.cloud.trace import trace
from ringstead.commands.groups import Group
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from scheduler.lifecycle.networking.subnets import NewSubnet


def _range(context: click.Context, parameter: click.Parameter, value: str | None) -> list[str] | None:
    ends = None if value is None else [each.strip() for each in value.split("-")]
    if ends is not None and (len(ends) != 2 or not all(ends)):
        raise click.BadParameter("write it like 10.0.0.100-10.0.0.200")
    return ends


def _gateway(context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    return "" if value is not None and value.lower() == "none" else value


def _routes(context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    if any(value.count("=") != 1 for value in values):
        raise click.BadParameter("write it like 192.168.0.0/16=10.0.0.9")
    return tuple((value.partition("=")[0], value.partition("=")[2]) for value in values)


def _free(block: Mapping[str, Any]) -> str:
    """The count of free addresses. An IPv6 subnet's has 20 digits or more, so it is rounded to a power of two."""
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


def _subnet_options(function: Any) -> Any:
    for option in (
        click.option(
            "--ipv6-mode",
            type=click.Choice(["dhcpv6-stateful", "dhcpv6-stateless", "slaac"]),
            metavar="MODE",
            help="dhcpv6-stateful, dhcpv6-stateless or slaac.  [dhcpv6-stateful]",
        ),
        click.option("--dhcp/--no-dhcp", default=None, help="Serve DHCP, DNS and metadata.  [on overlays]"),
        _route_option,
        _dns_option,
        click.option("--range", callback=_range, metavar="FIRST-LAST", help="Allocate only these addresses.  [all]"),
        click.option(
            "--gateway",
            callback=_gateway,
            metavar="ADDRESS",
            help="The gateway's address, or `none`.  [the first address]",
        ),
    ):
        function = option(function)
    return function


def _new_subnet(cidr: str, options: Mapping[str, Any]) -> NewSubnet:
    """The subnet that `_subnet_options` describe."""
    from scheduler.lifecycle.networking.subnets import NewSubnet

    start, end = options["range"] or ("", "")
    dhcp, mode = options["dhcp"], options["ipv6_mode"] or ""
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


_wait_option = click.option("--wait/--no-wait", default=True, help="Wait until the task is done.  [wait]")


@click.group(cls=Group)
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
@_subnet_options
@click.option(
    "--protection",
    type=click.Choice(["anti-spoofing", "security-groups", "none"], case_sensitive=False),
    help="What the hosts enforce.  [security-groups if all hosts are libvirt hosts, else anti-spoofing]",
)
@click.option("--shared", is_flag=True, help="All projects may put servers on it.")
@click.option("--external", is_flag=True, help="Routers and floating addresses may use it.")
@owner_option
@_wait_option
@cloud_command
def create(
    name: str,
    project: str,
    cidr: str | None,
    protection: str | None,
    data: Path,
    config: Path | None,
    as_json: bool,
    wait: bool,
    **wanted: Any,
) -> None:
    """Create a network."""
    from scheduler.lifecycle.networking.subnets import NewNetwork
    from scheduler.records.networks import Protection
    from scheduler.requests.networks import CreateNetwork

    if cidr is None and (wanted["gateway"] is not None or wanted["range"] or wanted["dns"]):
        raise UsageError("--gateway, --range and --dns describe a subnet: give --subnet too")
    if cidr is None and (wanted["dhcp"] is not None or wanted["routes"] or wanted["ipv6_mode"]):
        raise UsageError("--dhcp, --route and --ipv6-mode describe a subnet: give --subnet too")
    fields = {
        option: wanted[option] for option in ("pool_network", "vlan", "device", "shared", "external", "overlay", "mtu")
    }
    new = NewNetwork(**given(**fields, protection=protection and Protection(protection)))
    request = CreateNetwork(name, project, new, None if cidr is None else _new_subnet(cidr, wanted))
    controller = Controller(data, config)
    answer = controller.send(replace(request, usual_on_libvirt=protection is None))
    finish(controller, answer, "network", wait=wait, as_json=as_json)


@network.command()
@click.argument("name")
@owner_option
@_wait_option
@cloud_command
def extend(data: Path, config: Path | None, as_json: bool, wait: bool, **which: Any) -> None:
    """Create a network's VLAN in pools that were added later."""
    from scheduler.requests.networks import ExtendNetwork

    controller = Controller(data, config)
    finish(controller, controller.send(ExtendNetwork(**which)), "network", wait=wait, as_json=as_json)


def _scope(found: dict[str, Any]) -> str:
    return ", ".join(word for word in ("shared", "external") if found[word]) or "private"


network.add_command(trace)
network.add_command(node_ports)


@network.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List networks."""

    found = Controller(data, config).send_fields("ListNetworks", **filled(project=project))["networks"]
    if as_json:
        click.echo(json.dumps(found))
        return
    columns = {
        "ID": [short(each["id"]) for each in found],
        **{key.upper(): [each[key] for each in found] for key in ("name", "project", "state")},
        "SCOPE": [_scope(each) for each in found],
        "PROTECTION": [each["protection"] for each in found],
        "SUBNETS": [", ".join(block["cidr"] for block in each["subnets"]) for each in found],
        "KIND": [each.get("kind", "") for each in found],
        "MTU": [str(each.get("mtu") or "") for each in found],
    }
    narrow_table(columns, optional=("MTU", "KIND", "PROTECTION", "SCOPE", "SUBNETS"))
    for each in found:
        for problem in each.get("problems", ()):
            click.echo(wrapped(f"Problem with network {each['name']}: {problem}"))


@network.command()
@click.argument("name")
@project_option
@cloud_command
def show(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Show a network and the addresses in use. It also lists the hosts that cannot use the network."""

    found = Controller(data, config).send_fields("ShowNetwork", **given(**which))["network"]
    if as_json:
        click.echo(json.dumps(found))
        return
    show_pairs(
        [
            *((key, found[key]) for key in ("id", "name", "project", "state", "protection")),
            ("scope", _scope(found)),
            ("kind", f"overlay, VNI {found['vni']}" if found.get("vni") else found.get("kind", "")),
            ("MTU", str(found.get("mtu") or "")),
            ("in pools", found["pool_network"]),
            ("device", found["device"]),
            *(("subnet", f"{each['name']}: {each['cidr']}, {_free(each)} free") for each in found["subnets"]),
            ("DHCP, DNS", ", ".join(filter(None, (each.get("service_address") for each in found["subnets"])))),
            *(("route", f"{to} via {by}") for each in found["subnets"] for to, by in each.get("routes", ())),
            *(("unavailable", each) for each in found["obstacles"]),
            *(("problem", each) for each in found.get("problems", ())),
        ]
    )
    if found["users"]:
        click.echo()
        rows = [
            [each["address"], each["server"] or "(floating)", each["project"], each["mac"]] for each in found["users"]
        ]
        table(["ADDRESS", "SERVER", "PROJECT", "MAC"], rows)


@network.command()
@click.argument("name")
@owner_option
@_wait_option
@cloud_command
def delete(data: Path, config: Path | None, as_json: bool, wait: bool, **which: Any) -> None:
    """Delete an unused network with its subnets. Its VLAN is deleted too, if Ringstead created it."""
    from scheduler.requests.networks import DeleteNetwork

    controller = Controller(data, config)
    answer = controller.send(DeleteNetwork(**which))
    answer["network"]["state"] = "deleted" if wait or answer["task"] is None else "deleting"
    finish(controller, answer, "network", wait=wait, as_json=as_json, again=dict)


@click.group(cls=Group)
def subnet() -> None:
    """Blocks of addresses on networks."""


@subnet.command(name="create")
@click.argument("name")
@click.argument("cidr")
@click.option("--network", required=True, metavar="NAME", help="The network that it is on.")
@_subnet_options
@owner_option
@cloud_command
def subnet_create(
    name: str, project: str, network: str, cidr: str, data: Path, config: Path | None, as_json: bool, **wanted: Any
) -> None:
    """Create an IPv4 or IPv6 subnet, such as 10.0.0.0/24."""
    from scheduler.requests.networks import CreateSubnet

    answer = Controller(data, config).send(CreateSubnet(name, project, network, _new_subnet(cidr, wanted)))
    made = answer["subnet"]
    say(answer, f"subnet {made['name']}: {made['cidr']}, {_free(made)} free", as_json=as_json)


@subnet.command(name="set")
@click.argument("name")
@click.option("--dhcp/--no-dhcp", default=None, help="Serve DHCP, DNS and metadata.")
@_dns_option
@click.option("--no-dns", is_flag=True, help="Remove its DNS servers.")
@_route_option
@click.option("--no-routes", is_flag=True, help="Remove its routes.")
@owner_option
@cloud_command
def subnet_set(name: str, project: str, data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Switch DHCP on or off, or replace a subnet's DNS servers or routes."""
    from scheduler.lifecycle.networking.subnets import SubnetChange
    from scheduler.requests.networks import UpdateSubnet

    if any(wanted[key] and wanted[f"no_{key}"] for key in ("dns", "routes")):
        raise UsageError("--no-dns cannot be combined with --dns, nor --no-routes with --route")
    dns, routes = (() if wanted[f"no_{key}"] else wanted[key] or None for key in ("dns", "routes"))
    change = SubnetChange(dns=dns, dhcp_asked=wanted["dhcp"], dhcp_required=bool(wanted["dhcp"]), routes=routes)
    if change == SubnetChange():
        raise UsageError("say what to change: --dhcp, --no-dhcp, --dns, --no-dns, --route or --no-routes")
    answer = Controller(data, config).send(UpdateSubnet(name, project, change=change))
    say(answer, f"subnet {name} is changed", as_json=as_json)


@subnet.command(name="list")
@project_option
@cloud_command
def subnet_list(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List subnets."""

    found = Controller(data, config).send_fields("ListSubnets", **filled(project=project))["subnets"]
    if as_json:
        click.echo(json.dumps(found))
        return
    columns = {
        **{key.upper(): [each[key] for each in found] for key in ("name", "project", "network", "cidr", "gateway")},
        "DHCP": [each.get("service_address", "") for each in found],
        "DNS": [", ".join(each["dns"]) for each in found],
        "USED": [str(each["used_count"]) for each in found],
        "FREE": [_free(each).replace(",", "") for each in found],
    }
    narrow_table(columns, optional=("DHCP", "DNS", "GATEWAY", "USED", "FREE", "NETWORK"), right=("USED", "FREE"))


@subnet.command(name="delete")
@click.argument("name")
@owner_option
@cloud_command
def subnet_delete(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Delete an unused subnet."""
    from scheduler.requests.networks import DeleteSubnet

    say(Controller(data, config).send(DeleteSubnet(**which)), f"subnet {which['name']} is deleted", as_json=as_json)
