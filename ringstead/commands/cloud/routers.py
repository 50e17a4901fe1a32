"""`ringstead router` and `ringstead floating-ip`."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ring.messages import short
from ringstead.commands.cloud.client import (
    Controller,
    cloud_command,
    filled,
    finish,
    given,
    owner_option,
    project_option,
    say,
    show_list,
    show_pairs,
    wait_option,
)
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError

if TYPE_CHECKING:
    from scheduler.requests.base import Request


def _state_text(thing: dict[str, Any]) -> str:
    if thing["problem"]:
        return f"{thing['state']} ({thing['problem']})"
    return f"{thing['state']} on {thing['host']}" if thing.get("host") else str(thing["state"])


def _range_text(first: int, last: int) -> str:
    return str(first) if first == last else f"{first}-{last}"


def _port_range(_context: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[int, int] | None:
    if text is None:
        return None
    if not (found := re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)):
        raise click.BadParameter("write a port like 22, or a range like 8000-8010")
    return int(found[1]), int(found[2] or found[1])


def _work(
    request: Callable[..., Request[Any]], data: Path, config: Path | None, as_json: bool, wait: bool, **arguments: Any
) -> None:
    """Ask for work on a router, and print the router as it is afterwards."""

    controller = Controller(data, config)
    answer = controller.send(request(**given(**arguments)))

    def again() -> dict[str, Any]:
        for each in controller.send_fields("ListRouters")["routers"]:
            if each["id"] == answer["router"]["id"]:
                return {"router": each if as_json else {**each, "state": _state_text(each)}}
        return {"router": {**answer["router"], "state": "deleted"}}

    if answer["task"] is None:  # the hosts have acted already
        answer |= again()
    finish(controller, answer, "router", wait=wait, as_json=as_json, again=again)


@click.group(
    cls=Group,
    sections={
        "Routers": "create list show set delete",
        "Interfaces": "add-subnet remove-subnet add-port remove-port",
        "Static routes": "add-route remove-route",
    },
)
def router() -> None:
    """Routers between subnets and an external network."""


@router.command()
@click.argument("name")
@click.option("--external", metavar="NETWORK", help="The external network.  [none]")
@click.option("--subnet", "subnets", multiple=True, metavar="NAME", help="Be this subnet's gateway; may be repeated.")
@click.option("--address", metavar="ADDRESS", help="Its external address.  [any]")
@click.option("--snat/--no-snat", default=True, help="Apply source NAT to outgoing traffic.  [yes]")
@click.option(
    "--on-hosts/--vm", default=None, help="Run it on the libvirt hosts, or as a VM.  [a VM where one can work]"
)
@click.option("--image", metavar="NAME", help="For a VM: Linux with cloud-init, nftables and Xen guest tools.")
@click.option("--flavor", metavar="NAME", help="For a VM: its size.")
@click.option("--zone", metavar="ZONE", help="For a VM: availability zone, z2.  [any]")
@owner_option
@wait_option
@cloud_command
def create(external: str | None, image: str | None, flavor: str | None, **arguments: Any) -> None:
    """Create a router. A router VM is also a server of the same name."""
    from scheduler.requests.routers import CreateRouter

    _work(CreateRouter, external=external or "", image=image or "", flavor=flavor or "", **arguments)


@router.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List routers, and whether each has applied its configuration."""

    show_list(
        Controller(data, config).send_fields("ListRouters", **filled(project=project))["routers"],
        {
            "NAME": "name",
            "PROJECT": "project",
            "EXTERNAL": "network",
            "ADDRESS": "address",
            "SUBNETS": lambda each: ", ".join(subnet["name"] for subnet in each["subnets"]),
            "STATE": _state_text,
        },
        as_json=as_json,
    )


@router.command()
@click.argument("name")
@project_option
@cloud_command
def show(name: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Show a router's addresses and routes, and where it runs."""
    from scheduler.requests.routers import ShowRouter

    answer = Controller(data, config).send(ShowRouter(name, project or ""))
    if as_json:
        say(answer, "", as_json=True)
        return
    found = answer["router"]
    outside = ", ".join(each["address"] for each in found["outside"])
    inside = zip(found["subnets"], found["inside"], strict=True)
    show_pairs(
        [
            *((key, found[key]) for key in ("name", "id", "project", "description")),
            ("kind", "on the libvirt hosts" if found["on_hosts"] else "VM"),
            ("state", _state_text(found)),
            ("external", outside and f"{found['network']}: {outside}"),
            ("source NAT", outside and ("yes" if found["snat"] else "no")),
            *(("subnet", f"{s['name']}: {at['address']} in {s['cidr']}, port {at['port_id'][:8]}") for s, at in inside),
            *(("route", f"{destination} via {hop}") for destination, hop in found["routes"]),
        ]
    )


@router.command(name="set")
@click.argument("name")
@click.option("--name", "new_name", metavar="NAME", help="Rename it.")
@click.option("--external", metavar="NETWORK", help="Move it to this external network.")
@click.option("--no-external", is_flag=True, help="Disconnect it from its external network.")
@click.option(
    "--address", "addresses", multiple=True, metavar="ADDRESS", help="With --external; one of each IP version."
)
@click.option("--snat/--no-snat", default=None, help="Apply source NAT to outgoing traffic, or only route it.")
@owner_option
@cloud_command
def set_(
    name: str,
    external: str | None,
    no_external: bool,
    addresses: tuple[str, ...],
    project: str,
    data: Path,
    config: Path | None,
    as_json: bool,
    **changes: Any,
) -> None:
    """Rename a router, or change its external gateway."""
    from scheduler.networks.ports import WantedAddress
    from scheduler.requests.answers.networks import Gateway
    from scheduler.requests.routers import ShowRouter, UpdateRouter

    if external and no_external:
        raise UsageError("give --external or --no-external, not both")
    if len(addresses) > (2 if external else 0):
        raise UsageError("--address needs --external, and is given at most once for each IP version")
    gateway = Gateway(external or "", *(WantedAddress(address=each) for each in addresses))
    controller = Controller(data, config)
    router_id = controller.send(ShowRouter(name, project))["router"]["id"]
    update = UpdateRouter(router_id, project, gateway=gateway if external or no_external else None, **changes)
    for task in controller.call(update):
        controller.follow(task, quiet=as_json)
    answer = controller.send(ShowRouter(router_id, project))
    say(answer, f"router {answer['router']['name']}: {_state_text(answer['router'])}", as_json=as_json)


@router.command(name="add-subnet")
@click.argument("name")
@click.argument("subnet")
@owner_option
@wait_option
@cloud_command
def add_subnet(**arguments: Any) -> None:
    """Make a router the gateway of another subnet."""
    from scheduler.requests.routers import AddRouterSubnet

    _work(AddRouterSubnet, **arguments)


@router.command(name="remove-subnet")
@click.argument("name")
@click.argument("subnet")
@owner_option
@wait_option
@cloud_command
def remove_subnet(**arguments: Any) -> None:
    """Disconnect a router from a subnet."""
    from scheduler.requests.routers import RemoveRouterSubnet

    _work(RemoveRouterSubnet, **arguments)


@router.command(name="add-port")
@click.argument("name")
@click.argument("port")
@owner_option
@cloud_command
def add_port(**arguments: Any) -> None:
    """Connect a router through a port that has no server."""
    from scheduler.requests.routers import AddRouterPort

    _work(AddRouterPort, wait=False, **arguments)


@router.command(name="remove-port")
@click.argument("name")
@click.argument("port")
@owner_option
@cloud_command
def remove_port(**arguments: Any) -> None:
    """Delete one of a router's ports."""
    from scheduler.requests.routers import RemoveRouterPort

    _work(RemoveRouterPort, wait=False, **arguments)


@router.command(name="add-route")
@click.argument("name")
@click.argument("destination")
@click.argument("next_hop")
@owner_option
@cloud_command
def add_route(destination: str, next_hop: str, **arguments: Any) -> None:
    """Add a static route. Packets for the CIDR DESTINATION go to NEXT_HOP, a machine on one of the router's subnets."""
    from scheduler.requests.routers import ChangeRoutes

    _work(ChangeRoutes, wait=False, added=((destination, next_hop),), **arguments)


@router.command(name="remove-route")
@click.argument("name")
@click.argument("destination")
@owner_option
@cloud_command
def remove_route(destination: str, **arguments: Any) -> None:
    """Remove the static route to a CIDR."""
    from scheduler.networks.addresses import parse_cidr
    from scheduler.requests.routers import ChangeRoutes, ShowRouter

    controller = Controller(arguments["data"], arguments["config"])
    router = controller.call(ShowRouter(arguments["name"], arguments["project"])).record
    routes = tuple(each for each in router.routes if each[0] == str(parse_cidr(destination)))
    if not routes:
        raise RingsteadError(f"router {router.name} has no route to {destination}; `ringstead router show` lists them")
    _work(ChangeRoutes, wait=False, removed=routes, **arguments)


@router.command()
@click.argument("name")
@owner_option
@wait_option
@cloud_command
def delete(**arguments: Any) -> None:
    """Delete a router with its ports. A router VM's server is deleted too."""
    from scheduler.requests.routers import DeleteRouter

    _work(DeleteRouter, **arguments)


@click.group(name="floating-ip", cls=Group)
def floating_ip() -> None:
    """External addresses that routers forward to servers."""


@floating_ip.command(name="create")
@click.argument("network")
@click.option("--address", metavar="ADDRESS", help="The address to reserve.  [any]")
@owner_option
@cloud_command
def floating_create(
    network: str, address: str | None, project: str, data: Path, config: Path | None, as_json: bool
) -> None:
    """Reserve an address of an external network, and print it."""
    from scheduler.requests.routers import CreateFloatingIp

    answer = Controller(data, config).send(CreateFloatingIp(address or "", project, network))
    say(answer, answer["floating_ip"]["name"], as_json=as_json)


@floating_ip.command(name="list")
@project_option
@cloud_command
def floating_list(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List floating addresses."""

    show_list(
        Controller(data, config).send_fields("ListFloatingIps", **filled(project=project))["floating_ips"],
        {
            "ADDRESS": "name",
            "PROJECT": "project",
            "NETWORK": "network",
            "SERVER": lambda each: (
                each["server"] or ", ".join(sorted({f["server"] for f in each.get("forwardings", ())}))
            ),
            "FIXED": "fixed_address",
            "ROUTER": "router",
            "STATE": "state",
        },
        as_json=as_json,
    )


def _find_floating(controller: Controller, address: str, project: str | None) -> dict[str, Any]:
    from scheduler.requests.routers import ListFloatingIps

    for each in controller.send(ListFloatingIps(project or ""))["floating_ips"]:
        if address in (each["name"], each["id"]):
            return dict(each)
    raise RingsteadError(f"there is no floating address {short(address)!r}; `ringstead floating-ip list` shows them")


def _forwarding_text(details: dict[str, Any]) -> str:
    record = details["record"]
    outer, inner = (_range_text(record[f"{side}_min"], record[f"{side}_max"]) for side in ("external", "internal"))
    return f"{record['protocol']} {outer} to {details['fixed_address']}:{inner} ({details['server']})"


@floating_ip.command(name="show")
@click.argument("address")
@project_option
@cloud_command
def floating_show(address: str, project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """Show where an address and its forwarded ports lead."""
    found = _find_floating(Controller(data, config), address, project)
    if as_json:
        say({"floating_ip": found}, "", as_json=True)
        return
    show_pairs(
        [
            ("address", found["name"]),
            *((key, found[key]) for key in ("id", "project", "description", "network", "router")),
            ("state", _state_text(found)),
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
@owner_option
@cloud_command
def forward(address: str, project: str, data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Forward ports of an address to a server. PORTS is one port, or a range like 8000-8010."""
    from scheduler.lifecycle.networking.port_forwarding import Forwarding
    from scheduler.requests.routers import AddPortForwarding

    controller = Controller(data, config)
    made = controller.call(AddPortForwarding(address, project, Forwarding(**given(**wanted))))
    found = _find_floating(controller, address.strip(), project)
    text = "".join(_forwarding_text(each) for each in found["forwardings"] if each["record"]["id"] == made)
    say({"floating_ip": found, "forwarding": made}, f"{found['name']} forwards {text}", as_json=as_json)


@floating_ip.command()
@click.argument("address")
@click.argument("protocol", type=click.Choice(["tcp", "udp"]))
@click.argument("ports", callback=_port_range)
@owner_option
@cloud_command
def unforward(
    address: str, protocol: str, ports: tuple[int, int], project: str, data: Path, config: Path | None, as_json: bool
) -> None:
    """Stop forwarding a port or a range. Its connections end."""
    from scheduler.requests.routers import RemovePortForwarding

    controller, named = Controller(data, config), f"{protocol} {_range_text(*ports)}"
    found = _find_floating(controller, address, project)
    for record in (each["record"] for each in found.get("forwardings", ())):
        if (record["protocol"], record["external_min"], record["external_max"]) == (protocol, *ports):
            controller.call(RemovePortForwarding(found["id"], project, record["id"]))
            say({"forwarding": record}, f"{address} no longer forwards {named}", as_json=as_json)
            return
    raise RingsteadError(f"{address} has no forwarding of {named}; `ringstead floating-ip show` lists them")


@floating_ip.command()
@click.argument("address")
@click.argument("server", required=False)
@click.option("--port", metavar="PORT", help="To this network port, instead of a server.")
@click.option("--fixed-address", metavar="ADDRESS", help="To this address of the server.  [the first behind a router]")
@owner_option
@cloud_command
def attach(
    address: str, server: str | None, port: str | None, data: Path, config: Path | None, as_json: bool, **wanted: Any
) -> None:
    """Forward an address to a server. This takes it from the server that has it."""
    from scheduler.requests.routers import AttachFloatingIp, UpdateFloatingIp

    if (server is None) == (not port):
        raise UsageError("name a server, or a port with --port")
    request = UpdateFloatingIp if port else AttachFloatingIp
    answer = Controller(data, config).send(request(address, **given(server=server, port=port or None, **wanted)))
    text = f"{address} is attached to {server or port}; `ringstead floating-ip list` shows when it is active"
    say(answer, text, as_json=as_json)


@floating_ip.command()
@click.argument("address")
@owner_option
@cloud_command
def detach(address: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Stop forwarding an address or its ports. The project keeps it."""
    from scheduler.requests.routers import DetachFloatingIp

    say(Controller(data, config).send(DetachFloatingIp(address, project)), f"{address} is detached", as_json=as_json)


@floating_ip.command(name="delete")
@click.argument("address")
@owner_option
@cloud_command
def floating_delete(address: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Release an address."""
    from scheduler.requests.routers import DeleteFloatingIp

    say(Controller(data, config).send(DeleteFloatingIp(address, project)), f"{address} is released", as_json=as_json)
