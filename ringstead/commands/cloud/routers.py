"""`ringstead router` and `ringstead floating-ip`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringstead.commands.cloud.client import (
    Controller,
    cloud_command,
    finish,
    given,
    owner_option,
    project_option,
    say,
    show_list,
    wait_option,
)

if TYPE_CHECKING:
    from scheduler.service.service import Request


def _state_text(thing: dict[str, Any]) -> str:
    return f"{thing['state']} ({thing['problem']})" if thing["problem"] else str(thing["state"])


def _work(
    request: Callable[..., Request[Any]], data: Path, config: Path | None, as_json: bool, wait: bool, **arguments: Any
) -> None:
    """Ask for work on a router, and print the router as it is afterwards."""
    from scheduler.service.routers import ListRouters

    controller = Controller(data, config)
    answer = controller.send(request(**given(**arguments)))

    def again() -> dict[str, Any]:
        for each in controller.send(ListRouters())["routers"]:
            if each["id"] == answer["router"]["id"]:
                return {"router": each if as_json else {**each, "state": _state_text(each)}}
        return {"router": {**answer["router"], "state": "deleted"}}

    finish(controller, answer, "router", wait=wait, as_json=as_json, again=again)


@click.group()
def router() -> None:
    """Routers between subnets and an external network."""


@router.command()
@click.argument("name")
@click.option("--external", required=True, metavar="NETWORK", help="The external network.")
@click.option("--subnet", "subnets", multiple=True, metavar="NAME", help="Be this subnet's gateway; may be repeated.")
@click.option("--image", required=True, metavar="NAME", help="Linux with cloud-init, nftables and Xen guest tools.")
@click.option("--flavor", required=True, metavar="NAME", help="The size of its server.")
@click.option("--address", metavar="ADDRESS", help="Its external address.  [any]")
@click.option("--zone", metavar="ZONE", help="Availability zone, z2.  [any]")
@owner_option
@wait_option
@cloud_command
def create(**arguments: Any) -> None:
    """Create a router, and a server of the same name that runs it."""
    from scheduler.service.routers import CreateRouter

    _work(CreateRouter, **arguments)


@router.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List routers, and whether each has applied its configuration."""
    from scheduler.service.routers import ListRouters

    show_list(
        Controller(data, config).send(ListRouters(**given(project=project)))["routers"],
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


@router.command(name="add-subnet")
@click.argument("name")
@click.argument("subnet")
@owner_option
@wait_option
@cloud_command
def add_subnet(**arguments: Any) -> None:
    """Make a router the gateway of another subnet."""
    from scheduler.service.routers import AddRouterSubnet

    _work(AddRouterSubnet, **arguments)


@router.command(name="remove-subnet")
@click.argument("name")
@click.argument("subnet")
@owner_option
@wait_option
@cloud_command
def remove_subnet(**arguments: Any) -> None:
    """Take a router off a subnet."""
    from scheduler.service.routers import RemoveRouterSubnet

    _work(RemoveRouterSubnet, **arguments)


@router.command()
@click.argument("name")
@owner_option
@wait_option
@cloud_command
def delete(**arguments: Any) -> None:
    """Delete a router with its server."""
    from scheduler.service.routers import DeleteRouter

    _work(DeleteRouter, **arguments)


@click.group(name="floating-ip")
def floating_ip() -> None:
    """External addresses that routers forward to servers."""


@floating_ip.command(name="create")
@click.argument("network")
@click.option("--address", metavar="ADDRESS", help="This one.  [any]")
@owner_option
@cloud_command
def floating_create(
    network: str, address: str | None, project: str, data: Path, config: Path | None, as_json: bool
) -> None:
    """Reserve an address of an external network, and print it."""
    from scheduler.service.routers import CreateFloatingIp

    answer = Controller(data, config).send(CreateFloatingIp(address or "", project, network))
    say(answer, answer["floating_ip"]["name"], as_json=as_json)


@floating_ip.command(name="list")
@project_option
@cloud_command
def floating_list(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List floating addresses."""
    from scheduler.service.routers import ListFloatingIps

    show_list(
        Controller(data, config).send(ListFloatingIps(**given(project=project)))["floating_ips"],
        {
            "ADDRESS": "name",
            "PROJECT": "project",
            "NETWORK": "network",
            "SERVER": "server",
            "FIXED": "fixed_address",
            "ROUTER": "router",
            "STATE": "state",
        },
        as_json=as_json,
    )


@floating_ip.command()
@click.argument("address")
@click.argument("server")
@click.option("--fixed-address", metavar="ADDRESS", help="To this address of the server.  [the first behind a router]")
@owner_option
@cloud_command
def attach(address: str, data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Forward an address to a server. This takes it from the server that has it."""
    from scheduler.service.routers import AttachFloatingIp

    answer = Controller(data, config).send(AttachFloatingIp(address, **given(**wanted)))
    text = "{address} is attached to {server}; `ringstead floating-ip list` shows when it is active"
    say(answer, text.format(address=address, **wanted), as_json=as_json)


@floating_ip.command()
@click.argument("address")
@owner_option
@cloud_command
def detach(address: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Stop forwarding an address. The project keeps it."""
    from scheduler.service.routers import DetachFloatingIp

    say(Controller(data, config).send(DetachFloatingIp(address, project)), f"{address} is detached", as_json=as_json)


@floating_ip.command(name="delete")
@click.argument("address")
@owner_option
@cloud_command
def floating_delete(address: str, project: str, data: Path, config: Path | None, as_json: bool) -> None:
    """Give back an address."""
    from scheduler.service.routers import DeleteFloatingIp

    say(Controller(data, config).send(DeleteFloatingIp(address, project)), f"{address} is released", as_json=as_json)
