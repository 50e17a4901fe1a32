"""`ringstead router`."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.options import given
from ringstead.commands.cloud.printing import ColumnsOf
from ringstead.commands.cloud.resources import Pairs, list_command, show_command
from ringstead.commands.cloud.session import Session, WorkJson, owner_command, task_command
from ringstead.commands.groups import Group
from ringstead.errors import RingsteadError, UsageError
from scheduler.requests.base import Request
from scheduler.requests.routers import (
    AddRouterPort,
    AddRouterSubnet,
    ChangeRoutes,
    CreateRouter,
    DeleteRouter,
    ListRouters,
    RemoveRouterPort,
    RemoveRouterSubnet,
    ShowRouter,
    UpdateRouter,
)

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import FloatingIpJson, RouterJson, RouterWorkJson


def routing_state_text(thing: RouterJson | FloatingIpJson) -> str:
    """Return the state of a router or floating address, with its problem or else a router's host."""
    if thing["problem"]:
        return f"{thing['state']} ({thing['problem']})"
    if host := thing.get("host"):
        return f"{thing['state']} on {host}"
    return thing["state"]


def _change(session: Session, request: Callable[..., Request[Any, RouterWorkJson]], **arguments: Any) -> None:
    """Send a request that changes a router, and print the router as it is afterwards."""
    answer = session.send(request(**given(**arguments)))

    def fetch_router() -> WorkJson:
        for each in session.send(ListRouters())["routers"]:
            if each["id"] == answer["router"]["id"]:
                if not session.as_json:
                    each["state"] = routing_state_text(each)
                return {"router": each}
        return {"router": {**answer["router"], "state": "deleted"}}

    if answer["task"] is None:  # the hosts have acted already
        session.finish({**answer, **fetch_router()}, "router")
    else:
        session.finish(answer, "router", again=fetch_router)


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
@task_command
def create(session: Session, external: str | None, image: str | None, flavor: str | None, **arguments: Any) -> None:
    """Create a router. A router VM is also a server of the same name."""
    _change(session, CreateRouter, external=external or "", image=image or "", flavor=flavor or "", **arguments)


_COLUMNS: ColumnsOf[RouterJson] = {
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "EXTERNAL": lambda each: each["network"],
    "ADDRESS": lambda each: each["address"],
    "SUBNETS": lambda each: ", ".join(subnet["name"] for subnet in each["subnets"]),
    "STATE": routing_state_text,
}
list_ = list_command(
    router,
    ListRouters,
    "List routers, and whether each has applied its configuration.",
    lambda answer: answer["routers"],
    _COLUMNS,
)


@show_command(router, ShowRouter, lambda answer: answer["router"], whole_answer=True)
def show(found: RouterJson) -> Pairs:
    """Show a router's addresses and routes, and where it runs."""
    outside = ", ".join(each["address"] for each in found["outside"])
    snat = "yes" if found["snat"] else "no"
    subnets = [
        f"{subnet['name']}: {own['address']} in {subnet['cidr']}, port {own['port_id'][:8]}"
        for subnet, own in zip(found["subnets"], found["inside"], strict=True)
    ]
    return [
        ("name", found["name"]),
        ("id", found["id"]),
        ("project", found["project"]),
        ("description", found["description"]),
        ("kind", "on the libvirt hosts" if found["on_hosts"] else "VM"),
        ("state", routing_state_text(found)),
        ("external", f"{found['network']}: {outside}" if outside else ""),
        ("source NAT", snat if outside else ""),
        *(("subnet", text) for text in subnets),
        *(("route", f"{destination} via {hop}") for destination, hop in found["routes"]),
    ]


@router.command(name="set")
@click.argument("name")
@click.option("--name", "new_name", metavar="NAME", help="Rename it.")
@click.option("--external", metavar="NETWORK", help="Move it to this external network.")
@click.option("--no-external", is_flag=True, help="Disconnect it from its external network.")
@click.option(
    "--address", "addresses", multiple=True, metavar="ADDRESS", help="With --external; one of each IP version."
)
@click.option("--snat/--no-snat", default=None, help="Apply source NAT to outgoing traffic, or only route it.")
@owner_command
def set_(
    session: Session,
    name: str,
    external: str | None,
    no_external: bool,
    addresses: tuple[str, ...],
    project: str,
    **changes: Any,
) -> None:
    """Rename a router, or change its external gateway."""
    from scheduler.answers.networks import Gateway
    from scheduler.networks.ports import WantedAddress

    if external and no_external:
        raise UsageError("give --external or --no-external, not both")
    if len(addresses) > 2 or (addresses and not external):
        raise UsageError("--address needs --external, and is given at most once for each IP version")
    gateway = None
    if external or no_external:
        gateway = Gateway(external or "", *(WantedAddress(address=each) for each in addresses))
    router_id = session.send(ShowRouter(name, project))["router"]["id"]
    update = UpdateRouter(router_id, project, gateway=gateway, **changes)
    for task in session.send(update)["answer"]:
        session.wait_for(task)
    answer = session.send(ShowRouter(router_id, project))
    session.say(answer, f"router {answer['router']['name']}: {routing_state_text(answer['router'])}")


@router.command(name="add-subnet")
@click.argument("name")
@click.argument("subnet")
@task_command
def add_subnet(session: Session, **arguments: Any) -> None:
    """Make a router the gateway of another subnet."""
    _change(session, AddRouterSubnet, **arguments)


@router.command(name="remove-subnet")
@click.argument("name")
@click.argument("subnet")
@task_command
def remove_subnet(session: Session, **arguments: Any) -> None:
    """Disconnect a router from a subnet."""
    _change(session, RemoveRouterSubnet, **arguments)


@router.command(name="add-port")
@click.argument("name")
@click.argument("port")
@owner_command
def add_port(session: Session, **arguments: Any) -> None:
    """Connect a router through a port that has no server."""
    _change(session, AddRouterPort, **arguments)


@router.command(name="remove-port")
@click.argument("name")
@click.argument("port")
@owner_command
def remove_port(session: Session, **arguments: Any) -> None:
    """Delete one of a router's ports."""
    _change(session, RemoveRouterPort, **arguments)


@router.command(name="add-route")
@click.argument("name")
@click.argument("destination")
@click.argument("next_hop")
@owner_command
def add_route(session: Session, destination: str, next_hop: str, **arguments: Any) -> None:
    """Add a static route. Packets for the CIDR DESTINATION go to NEXT_HOP, a machine on one of the router's subnets."""
    _change(session, ChangeRoutes, added=((destination, next_hop),), **arguments)


@router.command(name="remove-route")
@click.argument("name")
@click.argument("destination")
@owner_command
def remove_route(session: Session, destination: str, **arguments: Any) -> None:
    """Remove the static route to a CIDR."""
    from scheduler.networks.addresses import parse_cidr

    router = session.send(ShowRouter(arguments["name"], arguments["project"]), typed=True).record
    routes = tuple(each for each in router.routes if each[0] == str(parse_cidr(destination)))
    if not routes:
        raise RingsteadError(f"router {router.name} has no route to {destination}; `ringstead router show` lists them")
    _change(session, ChangeRoutes, removed=routes, **arguments)


@router.command()
@click.argument("name")
@task_command
def delete(session: Session, **arguments: Any) -> None:
    """Delete a router with its ports. A router VM's server is deleted too."""
    _change(session, DeleteRouter, **arguments)
